# A release is unpacked without its top directory, and a second run changes nothing.
- hosts: localhost
  gather_facts: false
  tasks:
    - shell: mkdir tool-1.0 && echo tool > tool-1.0/tool && tar -czf tool.tar.gz tool-1.0
      args: {chdir: "{{ playbook_dir }}"}
    - &unpack
      unarchive: {src: "{{ playbook_dir }}/tool.tar.gz", dest: "{{ out }}", remote_src: true, extra_opts: [--strip-components=1]}
    - *unpack
