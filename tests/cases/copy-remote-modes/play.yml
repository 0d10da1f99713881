# Private files are backed up and restored, and an unpacked release is installed, on the host itself.
- hosts: localhost
  gather_facts: false
  tasks:
    - shell: |
        set -e
        mkdir -p release/bin existing/bin
        echo secret >private
        echo tool >release/bin/tool
        echo key | tee release/key >existing/key
        echo old | tee replaced symbolic-replaced kept >existing/bin/tool
        cp private same
        ln -s kept link
        chmod 600 private release/key
        chmod 750 release release/bin release/bin/tool
        chmod 640 existing/key
      args: {chdir: "{{ out }}"}
    - &files
      copy:
        remote_src: true
        src: "{{ out }}/private"
        dest: "{{ out }}/{{ item.dest }}"
        mode: "{{ item.mode | default(omit) }}"
        force: "{{ item.force | default(omit) }}"
      loop:
        - {dest: new}
        - {dest: replaced}
        - {dest: same}
        - {dest: link}
        - {dest: kept, force: false}
        - {dest: symbolic-new, mode: u+x}
        - {dest: symbolic-replaced, mode: u+x}
    - *files
    - &directories
      copy:
        remote_src: true
        src: "{{ out }}/{{ item.src }}"
        dest: "{{ out }}/{{ item.dest }}"
        mode: "{{ item.mode | default(omit) }}"
        directory_mode: "{{ item.directory_mode | default(omit) }}"
      loop:
        - {src: release/, dest: existing}
        - {src: release/, dest: contents}
        - {src: release/, dest: with-mode, mode: "0775"}
        - {src: release/, dest: with-slash/}
        - {src: release, dest: parent}
        - {src: release, dest: parent-with-slash/, mode: "0711", directory_mode: "0700"}
    - *directories
    - copy: {remote_src: true, src: "{{ out }}/release", dest: "{{ out }}/parent-with-mode", mode: "0711"}
