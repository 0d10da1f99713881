# Releases are unpacked from tar and zip archives, in part and with other attributes.
- hosts: all
  gather_facts: false
  vars:
    me: "{{ lookup('pipe', 'id -un') }}"
    my_group: "{{ lookup('pipe', 'id -gn') }}"
  tasks:
    - shell: >-
        mkdir -p app/doc && echo run > app/bin && echo text > app/doc/grün && touch -d 2020-01-01 app/bin &&
        tar czf app.tgz app/bin app/doc/grün && python3 -m zipfile -c app.jar app/bin &&
        cd {{ out }} && mkdir all part rest zip && echo newer > zip/bin
    - unarchive:
        src: app.tgz
        dest: "{{ out }}/all"
        mode: "u=rwX,go="
        owner: "{{ me }}"
        group: "{{ my_group }}"
        list_files: true
        unsafe_writes: true
      register: all
    - unarchive: {src: app.tgz, dest: "{{ out }}/part", include: app/bin, extra_opts: [--strip-components=1], list_files: false}
      register: part
    - unarchive: {src: "{{ playbook_dir }}/app.tgz", dest: "{{ out }}/rest", exclude: app/doc/, copy: false}
    - unarchive: {src: app.tgz, dest: "{{ out }}/rest", creates: "{{ out }}/rest/app"}
    - unarchive: {src: app.jar, dest: "{{ out }}/zip", remote_src: true, keep_newer: true, validate_certs: false}
      changed_when: false
    - unarchive: {src: app.tgz, dest: "{{ out }}/all", owner: no-such-user}
      ignore_errors: true
    - copy:
        dest: "{{ out }}/report"
        content: |
          {{ all.dest }} {{ all.files }} {{ all.handler }} {{ all.state }} {{ all.mode }} {{ 'files' in part }}
          {{ all.uid is number }} {{ all.gid is number }} {{ all.size is number }} {{ all.src is string }} {{ all.owner == me }} {{ all.group == my_group }}
