# Files, trees, templates and fragments are installed with every option of the modules.
- hosts: all
  gather_facts: false
  vars:
    me: "{{ lookup('pipe', 'id -un') }}"
    my_group: "{{ lookup('pipe', 'id -gn') }}"
  tasks:
    - shell: >-
        mkdir -p source/sub site kept && echo one > source/a && echo two > source/sub/b && echo old > kept/a &&
        ln -s a source/link && ln -s nowhere source/dangling && ln -s .. source/sub/loop &&
        echo old > target && ln -s target alias && chmod 711 site
      args: {chdir: "{{ out }}"}
    - copy: {src: "{{ out }}/source/", dest: "{{ out }}/site", directory_mode: "0750", mode: "0640"}
      loop: [first, again]
      register: tree
    - copy: {src: "{{ out }}/source/sub/b", dest: "{{ out }}/kept/a", force: false}
    - file: {path: "{{ out }}/source/{{ item }}", state: absent}
      loop: [dangling, sub/loop]
    - copy: {src: "{{ out }}/source/", dest: "{{ out }}/kept", force: false}
    - copy: {src: "{{ out }}/source", dest: "{{ out }}/remote", remote_src: true, local_follow: true}
    - copy: {src: "{{ out }}/source/a", dest: "{{ out }}/wrong", remote_src: true, checksum: "00"}
      ignore_errors: true
    - copy:
        <<: &common
          owner: "{{ me }}"
          group: "{{ my_group }}"
          mode: "0600"
          backup: true
          validate: test -s %s
          unsafe_writes: true
        content: "new\n"
        dest: "{{ out }}/alias"
        follow: true
      register: copied
    - command: mv {{ copied.backup_file }} {{ out }}/backup
    - template:
        <<: *common
        src: page.j2
        dest: "{{ out }}/page"
        force: true
        follow: true
        output_encoding: windows-1252
        newline_sequence: "\r\n"
        trim_blocks: false
        lstrip_blocks: true
        variable_start_string: "<<"
        variable_end_string: ">>"
        block_start_string: "<%"
        block_end_string: "%>"
        comment_start_string: "<#"
        comment_end_string: "#>"
      register: page
    - assemble:
        <<: *common
        src: parts
        remote_src: false
        dest: "{{ out }}/local-parts"
        delimiter: '#\t--\n'
        ignore_hidden: true
    - assemble: {src: "{{ playbook_dir }}/parts", dest: "{{ out }}/parts", regexp: "conf$", delimiter: '#\n'}
      register: parts
    - copy:
        dest: "{{ out }}/report"
        content: |
          {{ tree.results | map(attribute='changed') | list }} {{ parts.md5sum }} {{ page.src is string }}
          {% for result in [copied, page] %}
          {{ result.dest }} {{ result.checksum }} {{ result.md5sum }} {{ result.mode }} {{ result.size }} {{ result.state }}
          {{ result.uid is number }} {{ result.gid is number }} {{ result.owner == me }} {{ result.group == my_group }}
          {% endfor %}
