# Is a program installed, which mirror answers first, and the mode of what a link leads to.
- hosts: all
  gather_facts: false
  tasks:
    - command: no-such-program --version
      register: version
      failed_when: false
    - command: test {{ item }} = second
      loop: [first, second, third]
      register: mirror
      when: mirror.rc | default(1) != 0
      failed_when: false
    - debug: {var: "{{ item }}"}
      loop: "{{ nowhere }}"
      when: nowhere is defined
      register: nothing
    - debug: {var: "{{ item }}"}
      loop: [version.rc]
    - copy: {content: "a\nb\na\n", dest: "{{ out }}/file"}
    - lineinfile: {path: "{{ out }}/file", line: a, state: absent}
      register: lines
    - file: {src: file, path: "{{ out }}/link", state: link, mode: "0600"}
    - file: {path: "{{ out }}/link", mode: "0600"}
    - copy:
        dest: "{{ out }}/said"
        content: |
          {{ version.rc }} {{ version.stdout_lines }} {{ lines.found }} {{ nothing.results is defined }}
          {{ mirror.results | select('skipped') | map(attribute='item') }}
