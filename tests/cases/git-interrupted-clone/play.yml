# A clone was killed before its first commit arrived.
- hosts: localhost
  gather_facts: false
  tasks:
    - shell: |
        set -e
        cd {{ out }}
        git init -q -b main origin
        echo text >origin/file
        git -C origin add file
        git -C origin -c user.name=a -c user.email=a@example.com commit -qm one
        git init -q -b main half
        git -C half remote add origin {{ out }}/origin
    - git: {repo: "{{ out }}/origin", dest: "{{ out }}/half", version: main}
    - file: {path: "{{ out }}/{{ item }}", state: absent}
      loop: [origin, half/.git]
