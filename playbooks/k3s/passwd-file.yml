# Keeps a server able to start after its agent token has changed.
#
# At each start, K3s compares server/cred/passwd with the datastore's copy, and exits if the file differs and is newer
# (k3s pkg/cluster/bootstrap.go, `ReconcileBootstrapData`). It then writes its configured tokens into the file, but not
# into the datastore (pkg/daemons/control/deps/deps.go, `genUsers`). So the second start after a change fails. The file
# holds nothing but those tokens, so the service backdates it before each start: K3s then takes the datastore's copy and
# applies its settings again.
#
# `passwd_will_change` says that the caller is about to change a token.

- name: Look at the password file
  stat:
    path: "{{ item }}"
  loop:
    - "{{ layout.data_dir }}/server/cred/passwd"
    - "{{ layout.data_dir }}/server/cred/ipsec.psk"
    - "{{ layout.config_dir }}/agent-token"
  register: passwd_files
- name: Let K3s start with a changed password file
  vars:
    passwd_path: "{{ layout.data_dir }}/server/cred/passwd"
    passwd_stats: "{{ passwd_files.results | map(attribute='stat') | list }}"
  when: >-
    passwd_will_change | default(false)
    or agent_token is defined
    or k3s_env | default({}) | list | select('match', 'K3S_AGENT_TOKEN') | list | length > 0
    or (passwd_stats[2].exists and not k3s_has_agent_token | default(false))
    or passwd_stats[0] | k3sup.is_passwd_modified(ipsec_psk=passwd_stats[1])
  block:
    - name: Extend the systemd service
      when: ansible_facts.service_mgr != 'openrc'
      block:
        - name: Create the service's drop-in directory
          file:
            path: "{{ layout.unit_file }}.d"
            state: directory
        - name: Backdate the password file before each start
          copy:
            content: |
              # Written by k3sup-rs: K3s does not start if this file differs from the datastore's copy and is newer.
              [Service]
              ExecStartPre=-/bin/touch -c -t 197001020000 {{ passwd_path | quote_systemd_argument }}
            dest: "{{ layout.unit_file }}.d/k3sup-passwd.conf"
            mode: "0644"
          register: passwd_drop_in
        - name: Reload the service manager
          service:
            daemon_reload: true
          when: passwd_drop_in.changed
    # OpenRC sources this file for every command of the service.
    - name: Backdate the password file before each start by OpenRC
      lineinfile:
        path: "/etc/conf.d/{{ layout.service }}"
        regexp: "# k3sup-rs$"
        line: "touch -c -t 197001020000 {{ passwd_path | quote }} 2>/dev/null || true # k3sup-rs"
        create: true
      when: ansible_facts.service_mgr == 'openrc'
