# New directories in a tree that a group shares.
- hosts: all
  gather_facts: false
  tasks:
    - file: {path: "{{ out }}/team", state: directory, mode: "2775"}
    - file: {path: "{{ out }}/team/{{ item.0 }}/sub", state: directory, mode: "{{ item.1 or omit }}"}
      loop: [[default, ""], [added, g+w], [assigned, g=rx], [octal, "0750"]]
    - lineinfile: {path: "{{ out }}/team/edited/f", line: x, create: true}
    - shell: find team -type d -perm -2000 | sort > setgid
      args: {chdir: "{{ out }}"}
