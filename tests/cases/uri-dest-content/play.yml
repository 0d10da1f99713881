# A release description is saved, and its content is used at once.
- hosts: localhost
  gather_facts: false
  tasks:
    - uri: {url: "http://127.0.0.1:{{ web_port }}/release.json", dest: "{{ out }}", mode: "0644", return_content: true}
      register: release
    - copy:
        dest: "{{ out }}/answer"
        content: "{{ release.json.version | default('no version') }} in {{ release.content }}"
