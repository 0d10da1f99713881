# Writes the files of the variable `files`. The run has rendered them into `k3sup_files`, which is secret as a whole if one
# file is. `k3sup_public_files` lacks the secret content, so the other files keep their diffs and may be readable by all users.

- name: Write the inventory's files
  when: k3sup_files is defined
  block:
    - name: Look for the directories of the files
      stat:
        path: "{{ item }}"
        follow: true
        get_checksum: false
      loop: "{{ k3sup_public_files | default([]) | map(attribute='dest') | map('dirname') | unique }}"
      register: file_directories
    - name: Create the directories of the files
      file:
        path: "{{ item }}"
        state: directory
        mode: "0755"
      loop: "{{ file_directories.results | rejectattr('stat.exists') | map(attribute='item') }}"
    - name: Write the files
      copy:
        src: "{{ item.src | default(omit) }}"
        content: "{{ k3sup_files[index].content if item.is_secret else item.content | default(omit) }}"
        dest: "{{ item.dest }}"
        force: "{{ not item.has_empty_source }}"
        mode: "{{ item.mode | default('0600', true) }}"
        owner: "{{ item.owner | default(omit, true) }}"
        group: "{{ item.group | default(omit, true) }}"
      loop: "{{ k3sup_public_files | default([]) }}"
      loop_control:
        index_var: index
        label: "{{ item.dest }}"
      notify: restart the node
