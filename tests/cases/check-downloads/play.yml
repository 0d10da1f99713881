# A check of a host that already has its downloads and checkouts.
- hosts: localhost
  gather_facts: false
  vars:
    url: http://127.0.0.1:{{ web_port }}/release
    work: "{{ out }}/work"
  tasks:
    - shell: |
        set -e
        git init -q -b main {{ work }}/origin
        cd {{ work }}/origin
        git config user.name Ada
        git config user.email ada@example.com
        git commit -q --allow-empty -m one
        git tag -a -m one v1
        git clone -q file://{{ work }}/origin ../checkout
        git commit -q --allow-empty -m two
        touch -t 203701010000 ../new
        echo 0.9 >../old
        touch -t 197101010000 ../old
      check_mode: false
    - uri: {url: "{{ url }}"}
      register: request
    - get_url: {url: "{{ url }}", dest: "{{ work }}/{{ item }}"}
      loop: [new, old]
      register: downloads
    - git: {repo: "file://{{ work }}/origin", dest: "{{ work }}/checkout", version: "{{ item }}"}
      loop: [v1, main]
      register: checkouts
    - assert:
        that:
          - request is skipped
          - downloads.results | map(attribute='changed') == [false, true]
          - checkouts.results | map(attribute='changed') == [false, true]
          - checkouts.results[0].after == checkouts.results[1].before
    - file: {path: "{{ work }}", state: absent}
      check_mode: false
