# Gives the hosts what they need before a node starts or a repository is read. `restore` runs this play too.

- name: Prepare the hosts
  hosts: servers:agents
  any_errors_fatal: true
  tasks:
    # The node's directories precede its binary, so one that is there before them is the user's copy of this program.
    - name: Look for a program that has no node
      stat:
        path: "{{ item }}"
        get_checksum: false
      loop: ["{{ layout.binary }}", "{{ layout.config_dir }}/config.yaml.d"]
      register: k3sup_earlier
      when: distribution != 'k3s' and not k3sup_node.ready | default(false)
    - name: Keep that program through a reset
      command:
        argv: [sh, -c, 'mkdir -p "${0%/*}" && : >"$0"', "{{ ansible_facts.lab_root or '' }}/var/lib/k3sup-rs/own-program"]
      when: k3sup_earlier.results | map(attribute='stat.exists', default=none) | list == [true, false]
    - name: Look for needrestart
      stat:
        path: "{{ ansible_facts.lab_root or '' }}/etc/needrestart/conf.d"
        get_checksum: false
      register: k3sup_needrestart
    # On Ubuntu, it restarts services after unattended upgrades, and would do so on all servers at once.
    - name: Exempt the node from needrestart
      copy:
        content: |
          # Written by k3sup-rs. `k3sup-rs doctor` names the nodes that need a restart, which must keep the quorum.
          $nrconf{override_rc}{qr(^k3s(up)?[-.])} = 0;
          1;
        dest: "{{ k3sup_needrestart.stat.path }}/k3sup.conf"
        mode: "0644"
      when: k3sup_needrestart.stat.exists
    - name: Apply the inventory's packages and kernel settings
      import_tasks: host-settings.yml
      tags: [host_settings]
    - name: Prepare the access to the volume backups
      include_tasks: volumes/prepare.yml
      when: k3sup_volume_config is defined
    - name: Leave pending restarts to the later plays
      meta: end_host
  # The files notify this handler, which never runs.
  handlers:
    - name: Defer the restart
      listen: restart the node
      meta: noop
