# Files, links and their timestamps are managed, and later tasks read the results.
- hosts: all
  gather_facts: false
  vars:
    me: "{{ lookup('pipe', 'id -un') }}"
    my_group: "{{ lookup('pipe', 'id -gn') }}"
  tasks:
    - shell: mkdir -p tree/sub outside && touch outside/target && ln -s ../../outside tree/sub/link && ln -s .. tree/sub/loop && ln -s nowhere tree/dangling
      args: {chdir: "{{ out }}"}
    - file: {path: "{{ out }}/tree", recurse: true, follow: false, mode: "u=rwX,g=rX,o="}
    - file: {path: "{{ out }}/tree/sub/loop", state: absent}
    - file: {path: "{{ out }}/tree", recurse: true, mode: "u=rwX,go="}
    - file:
        path: "{{ out }}/a"
        state: touch
        owner: "{{ me }}"
        group: "{{ my_group }}"
        unsafe_writes: true
        modification_time: "2020-07-01"
        modification_time_format: "%Y-%m-%d"
        access_time: "86400 1970-01-02 00:00"
        access_time_format: "86400 %Y-%m-%d %H:%M"
      register: touched
    - file: {src: "{{ out }}/a", dest: "{{ out }}/b", state: hard, mode: "0640"}
      register: linked
    - stat: {path: "{{ out }}/b", get_checksum: false}
      register: first
    - file: {path: "{{ out }}/a", mode: "0600"}
      diff: true
      register: narrowed
    - stat: {path: "{{ out }}/b", get_checksum: false, get_mime: false, get_attributes: false}
      register: second
    - copy: {dest: "{{ out }}/c", content: "hello\n"}
    - file: {src: "{{ out }}/c", dest: "{{ out }}/b", state: link, force: true}
    - stat: {path: "{{ out }}/b", follow: true, checksum_algorithm: sha256}
      register: followed
    - stat: {path: "{{ out }}/c"}
      register: text
    - slurp: {src: "{{ out }}/b"}
      register: slurped
    - tempfile: {path: "{{ out }}", state: directory, prefix: job., suffix: .X}
      register: temporary
    - file: {path: "{{ temporary.path }}", state: absent}
    - fetch: {src: "{{ out }}/c", dest: "{{ out }}/fetched/", flat: true, validate_checksum: false}
      register: fetched
    - fetch: {src: "{{ out }}/none", dest: "{{ out }}/fetched", fail_on_missing: false}
    - copy:
        dest: "{{ out }}/report"
        content: |
          {{ touched.dest }} {{ touched.uid == first.stat.uid }} {{ touched.size }} {{ touched.state }} {{ touched.owner == me }}
          {{ linked.state }} {{ linked.mode }} {{ first.stat.mode }} {{ first.stat.nlink }} {{ second.stat.mode }}
          {{ '%Y-%m-%d %H:%M' | strftime(first.stat.mtime) }} {{ '%Y-%m-%d %H:%M' | strftime(first.stat.atime) }}
          {{ narrowed.dest }} {{ narrowed.diff.before.mode }} {{ narrowed.diff.after.mode }}
          {{ first.stat.mimetype }} {{ 'mimetype' in second.stat }} {{ 'attributes' in second.stat }} {{ 'attributes' in first.stat }}
          {{ followed.stat.checksum }} {{ text.stat.mimetype }} {{ text.stat.charset }} {{ text.stat.block_size is number }}
          {{ slurped.content }} {{ slurped.encoding }} {{ slurped.source }}
          {{ temporary.path | basename is match('job[.].+[.]X$') }} {{ temporary.mode }} {{ fetched.md5sum }}
