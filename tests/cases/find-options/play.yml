# Files are selected by name, depth, age, size, mode and content.
- hosts: all
  gather_facts: false
  tasks:
    - shell: >-
        mkdir -p logs/deep/deeper linked && printf 'one\ntwo\n' > logs/a.log && printf 'caf\351\n' > logs/b.txt &&
        touch logs/.c.log logs/deep/d.log logs/deep/deeper/e.log linked/f.log && ln -s ../linked logs/link &&
        touch -d 2020-01-01 logs/a.log && chmod 600 logs/b.txt
    - find:
        paths: logs
        patterns: "{{ item.patterns | default('*') }}"
        excludes: "{{ item.excludes | default(omit) }}"
        use_regex: "{{ item.use_regex | default(omit) }}"
        recurse: "{{ item.recurse | default(omit) }}"
        depth: "{{ item.depth | default(omit) }}"
        follow: "{{ item.follow | default(omit) }}"
        hidden: "{{ item.hidden | default(omit) }}"
        file_type: "{{ item.file_type | default(omit) }}"
      loop:
        - {recurse: true, depth: 2, hidden: true, excludes: "*.txt"}
        - {recurse: true, follow: true, patterns: "[ef][.]log", use_regex: true}
        - {follow: true, file_type: link}
      register: by_name
    - find: {paths: logs, age: 1w, age_stamp: mtime, size: 5, get_checksum: true, checksum_algorithm: md5, limit: 1}
      register: old
    - find: {paths: [logs, missing], mode: "0044", exact_mode: false}
      register: readable
    - find: {paths: logs, contains: café, encoding: latin-1}
      register: by_line
    - find: {paths: logs, patterns: "*.log", contains: "e\nt", read_whole_file: true}
      register: by_content
    - copy:
        dest: "{{ out }}/report"
        content: |
          {% for result in by_name.results + [old, readable, by_line, by_content] %}
          {{ result.files | map(attribute='path') | sort }} {{ result.matched }} {{ result.examined }} {{ result.skipped_paths }} {{ result.msg }}
          {% endfor %}
          {{ old.files[0].checksum }}
