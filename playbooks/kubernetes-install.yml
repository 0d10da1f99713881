# Puts the programs of `kubernetes_source` and the packages that pods need on the host. This disturbs no running node.
# `k3sup_keeps_settings` says that the run writes no settings, so the node starts with those that it has.

- name: Create the binary directory
  import_tasks: bin-directory.yml
- name: Install the packages for pods
  when: kubernetes_node.runs_pods
  block:
    # A package is not installed if its program is there, which may come from another package, such as containerd.io.
    - name: Look for missing programs
      k3sup_query:
        argv:
          - /bin/sh
          - -c
          - |
            PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
            has() { command -v "$1" >/dev/null; }
            has iptables || echo iptables
            has nft || echo nftables
            # BusyBox's ip does not show the protocol that marks the node's routes.
            ip -V >/dev/null 2>&1 || if has dnf; then echo iproute; else echo iproute2; fi
            if [ "$0" != own ]; then
                has containerd || echo containerd
                # With dnf, containerd's package requires runc, or includes it and conflicts with its package.
                has runc || { has dnf && ! has containerd; } || echo runc
                if has apk && [ "$1" != 0 ]; then has ctr || echo containerd-ctr; fi
            fi
            for directory in /usr/lib/cni /usr/libexec/cni /opt/cni/bin; do [ -x $directory/bridge ] && exit; done
            if has apt-get || has dnf; then echo containernetworking-plugins; else echo cni-plugins; fi
          - "{{ 'own' if 'container-runtime-endpoint' in config | default({}) else 'containerd' }}"
          - "{{ kubernetes_source.images | length | string }}"
      register: missing_packages
    # A host that cannot get nftables can still run everything but network policies, which `up` then refuses. Each run of
    # the package manager takes seconds, so this tries all packages at once.
    - name: Install the missing packages
      package:
        name: "{{ missing_packages.stdout_lines }}"
        state: present
      failed_when: false
      register: all_packages
      when: "'nftables' in missing_packages.stdout_lines and kubernetes_node.addons.network_policies"
    - name: Install the required packages
      package:
        name: "{{ missing_packages.stdout_lines | difference(['nftables']) }}"
        state: present
      when:
        - missing_packages.stdout_lines | difference(['nftables']) | length > 0
        - not (ansible_check_mode and all_packages is changed)
    # Debian's package starts a containerd that only Docker would use. A Docker that is installed later starts it again.
    - name: Stop the service of the new containerd package
      shell: command -v dockerd || [ ! -e /run/containerd/containerd.sock ] || systemctl disable --now containerd
      when: "'containerd' in missing_packages.stdout_lines and ansible_facts.service_mgr == 'systemd'"
    - name: Install the killall script
      template:
        src: killall.sh.j2
        dest: "{{ layout.bin_dir }}/k3sup-killall.sh"
        mode: "0755"
- name: Rotate the log
  when: ansible_facts.service_mgr == 'openrc'
  block:
    - name: Create the directory of logrotate
      file:
        path: /etc/logrotate.d
        state: directory
    - name: Configure log rotation
      template:
        src: k3s/logrotate.j2
        dest: "/etc/logrotate.d/{{ layout.service }}"
        mode: "0644"
- name: Create the directory of the release
  file:
    path: "{{ kubernetes_node.releases_dir }}/{{ kubernetes_source.version }}"
    state: directory
    mode: "0755"
- name: Copy the Kubernetes programs
  copy:
    src: "{{ item.path }}"
    dest: "{{ kubernetes_node.releases_dir }}/{{ kubernetes_source.version }}/{{ item.name }}"
    mode: "0755"
    # No restart follows a new copy of the running release, so nothing else would find a damaged program.
    validate: "{{ k3sup_validator if kubernetes_source.version == kubernetes_source.current else omit }}"
  vars:
    k3sup_validator: >-
      sh -c '"$0" --version | grep -qxF "Kubernetes $1" || { echo "$2 on the control node is damaged or another release"; exit 1; }'
      %s {{ kubernetes_source.version | quote }} {{ item.path | quote }}
  loop: "{{ kubernetes_source.programs }}"
  loop_control:
    label: "{{ item.name }}"
  when: not (ansible_facts.lab_root and item.is_executable)
- name: Install kubectl
  import_tasks: kubernetes-kubectl.yml
  when: kubernetes_source.kubectl | default(none) is not none
- name: Link the Kubernetes programs of a lab host
  file:
    src: "{{ item.path }}"
    path: "{{ kubernetes_node.releases_dir }}/{{ kubernetes_source.version }}/{{ item.name }}"
    state: link
  loop: "{{ kubernetes_source.programs }}"
  loop_control:
    label: "{{ item.name }}"
  when: ansible_facts.lab_root and item.is_executable
# The control node cannot run the programs of another architecture. Only the kubelet needs the host's C library.
- name: Check the version of the programs
  command:
    argv: ["{{ kubernetes_node.releases_dir }}/{{ kubernetes_source.version }}/{{ k3sup_program }}", --version]
  vars:
    k3sup_program: "{{ 'kubelet' if kubernetes_node.runs_pods else kubernetes_source.programs[0].name }}"
  changed_when: false
  register: program_version
  failed_when: program_version.stdout | trim != 'Kubernetes ' ~ kubernetes_source.version
  when: kubernetes_source.programs | length > 0 and kubernetes_source.version != kubernetes_source.current and not ansible_check_mode
- name: Read the arguments with which the node has started
  slurp:
    src: "{{ layout.data_dir }}/node-args.json"
  failed_when: false
  no_log: true
  register: k3sup_started_with
# With `--version`, a program parses its flags and exits. The release of an upgrade may have dropped a flag.
- name: Check the arguments of the programs
  k3sup_query:
    argv: "{{ ['/bin/sh', '-c', k3sup_probe, k3sup_program, k3sup_advice] + k3sup_flags + ['--version'] }}"
  vars:
    k3sup_program: "{{ kubernetes_node.releases_dir }}/{{ kubernetes_source.version }}/{{ item }}"
    k3sup_wanted: "{{ [(config | default({}, true))[item ~ '-arg'] | default([])] | flatten | map('string') | list }}"
    # The record is searched as text, because it may be damaged. An earlier release has none.
    k3sup_installed: >-
      {{ k3sup_started_with.content | default('') | b64decode(encoding='latin-1')
      | regex_findall('"--' ~ item ~ '-arg",("(?:[^"\\\x00-\x1f]|\\["\\nrt])*")') | map('from_json') | list }}
    k3sup_arguments: "{{ k3sup_installed if k3sup_keeps_settings is defined and k3sup_started_with.content is defined else k3sup_wanted }}"
    # The node also accepts `name`, `name+=value` and `name-=value`.
    k3sup_flags: >-
      {{ k3sup_arguments | map('regex_replace', '^([^=]*)$', '\1=true') | map('regex_replace', '^-*([^=]*?)[+-]*=', '--\1=') | list }}
    k3sup_advice: >-
      correct it in the variable config{% if k3sup_keeps_settings is defined %}, run `k3sup-rs up --limit {{ inventory_hostname }}` while that
      host has `kubernetes_version: {{ kubernetes_source.current }}` and any `kubernetes_bin_dir` of that release, and upgrade again. If it is in a
      drop-in on the host, correct it there and run `k3sup-rs restart {{ inventory_hostname }}` instead of `up`{% endif %}
    # With --check, the release may not be on the host yet.
    k3sup_probe: |
      [ -x "$0" ] || exit 0
      advice=$1; shift
      output=$("$0" "$@" 2>&1) && exit
      printf '%s\n' "$output" | grep -E '^(Error|E[0-9])' >&2
      echo "${0##*/}-arg is not valid for this release: $advice. No node was reconfigured or restarted" >&2
      exit 1
  loop: "{{ kubernetes_source.programs | map(attribute='name') | list }}"
  when:
    - k3sup_arguments | length > 0
    - kubernetes_source.version != kubernetes_source.current or k3sup_arguments | difference(k3sup_installed) | length > 0
