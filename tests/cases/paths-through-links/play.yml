# A release is switched, and then configured through a second link.
- hosts: all
  gather_facts: false
  tasks:
    - shell: mkdir r1 r2 r2/tmp; echo one > r1/c; echo two > r2/c; touch r2/tmp/f; ln -s r1 cur; ln -s cur app
      args: {chdir: "{{ out }}"}
    - file: {src: r2, dest: "{{ out }}/cur", state: link}
    - lineinfile: {path: "{{ out }}/app/c", line: one}
    - file: {path: "{{ out }}/r2/tmp", state: absent}
    - file: {path: "{{ out }}/app/tmp/f", state: absent}
    - file: {path: "{{ out }}/r2/log/old", state: directory}
    - file: {path: "{{ out }}/app/log", state: directory}
