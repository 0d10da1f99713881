# Arguments and return values of the command, system and network modules that roles rely on.
- hosts: all
  gather_facts: false
  tasks:
    - setup:
        gather_subset: ["!all", network]
        fact_path: "{{ playbook_dir }}/facts"
      register: gathered
    - script: note.sh {{ out }}/note
      args: {creates: "{{ out }}/note"}
    - script: note.sh {{ out }}/note
      args: {creates: "{{ out }}/note"}
      register: second_script
    - command: echo plain
      args: {executable: /bin/false, removes: ""}
      register: with_executable
    - command: "false"
      args: {creates: "{{ out }}/note"}
      register: not_run
    - wait_for: {path: "{{ out }}/never", timeout: 1, sleep: 0}
      register: timed_out
      ignore_errors: true
    - wait_for:
        port: 1
        host: "::1"
        state: drained
        exclude_hosts: [localhost]
        active_connection_states: [ESTABLISHED]
    - get_url:
        url: http://127.0.0.1:{{ web_port }}/file.txt
        dest: "{{ out }}/file.txt"
        mode: "0640"
      register: download
    - name: Each item of a loop keeps the changes of the items before it
      ansible.posix.authorized_key:
        user: "{{ ansible_user_id }}"
        path: "{{ out }}/ssh/keys"
        key: "{{ item }}"
      loop: [ssh-rsa AAAA first, ssh-rsa BBBB second, ssh-rsa BBBB renamed]
    - ansible.posix.mount:
        path: /mnt/{{ item }}
        src: /dev/{{ item }}
        fstype: xfs
        state: present
        fstab: "{{ out }}/fstab"
      loop: [a, b]
    - copy:
        dest: "{{ out }}/results.json"
        content: "{{ results | to_json }}"
        mode: "0644"
      vars:
        results:
          local: "{{ ansible_local }}"
          subsets: "{{ ['ansible_interfaces', 'ansible_mounts', 'ansible_env'] | select('in', gathered.ansible_facts) }}"
          script_skipped: "{{ second_script is skipped }}"
          executable: "{{ [with_executable.stdout, with_executable.warnings | length] }}"
          not_run: "{{ [not_run.rc, not_run.start, not_run.changed] }}"
          timed_out: "{{ timed_out.msg | replace(out, 'OUT') }}"
          download: "{{ ['md5sum', 'checksum_src', 'checksum_dest', 'mode', 'size', 'state'] | map('extract', download) }}"
