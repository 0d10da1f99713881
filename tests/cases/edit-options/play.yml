# Configuration files are edited with every option of the modules.
- hosts: all
  gather_facts: false
  vars:
    me: "{{ lookup('pipe', 'id -un') }}"
    my_group: "{{ lookup('pipe', 'id -gn') }}"
  tasks:
    - shell: >-
        printf 'a=1\nb=1\nb=2\ngone\n' > lines && printf 'caf\351\n' | tee latin > mixed &&
        printf '[s]\nid = 1\n[s]\nid = 2\n;k = 0\nm=1\n' > real.ini && ln -s real.ini link.ini && ln -s real.ini replaced.ini
      args: {chdir: "{{ out }}"}
    - lineinfile:
        <<: &common
          owner: "{{ me }}"
          group: "{{ my_group }}"
          mode: "0640"
          backup: true
          unsafe_writes: true
        path: "{{ out }}/lines"
        regexp: ^b=(.)
        line: b=\g<1>0
        backrefs: true
        firstmatch: true
        validate: grep b=10 %s
    - lineinfile: {path: "{{ out }}/lines", search_string: gone, state: absent}
    - lineinfile: {path: "{{ out }}/lines", line: after, insertafter: ^a=}
    - lineinfile: {path: "{{ out }}/lines", line: before, insertbefore: ^a=}
    - lineinfile: {path: "{{ out }}/mixed", line: "grün"}
    - lineinfile: {path: ~/notes, line: "{{ item }}", create: true}
      loop: [one, two]
    - copy: {src: ~/notes, dest: "{{ out }}/notes", remote_src: true}
    - blockinfile:
        <<: *common
        path: "{{ out }}/lines"
        block: inside
        marker: "; {mark}"
        marker_begin: from
        marker_end: to
        insertafter: ^after
        append_newline: true
        prepend_newline: true
        validate: grep inside %s
    - blockinfile: {path: "{{ out }}/block", block: new, create: true, insertbefore: BOF, state: present}
    - replace:
        <<: *common
        path: "{{ out }}/latin"
        encoding: latin-1
        after: c
        before: "\n"
        regexp: é
        replace: ü
        validate: test -s %s
    - community.general.ini_file:
        <<: *common
        path: "{{ out }}/link.ini"
        follow: true
        section: s
        section_has_values: [{option: id, value: "2"}]
        option: k
        values: ["1", "2"]
        modify_inactive_option: false
        no_extra_spaces: true
    - community.general.ini_file: {path: "{{ out }}/real.ini", section: s, option: id, value: "3", exclusive: false, ignore_spaces: true, create: false}
    - community.general.ini_file: {path: "{{ out }}/replaced.ini", section: t, option: flag, allow_no_value: true, state: present}
    - known_hosts: {path: "{{ out }}/hosts", name: "{{ item.split()[-3] }}", key: "{{ item }}"}
      loop:
        - "@cert-authority *.lan ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEB"
        - "@cert-authority *.lan ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgIC"
        - &key "git.lan ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMD"
    - known_hosts: {path: "{{ out }}/hosts", name: git.lan, key: *key, hash_host: true, state: present}
    # The salts and the names of backups differ from run to run.
    - shell: sed -i 's/^|1|[^ ]*/hashed/' hosts && ls *~ | wc -l > backups && rm *~
      args: {chdir: "{{ out }}"}
