# Checks that the files named in the programs' arguments will exist. A program reads them only when it starts, which is
# after its node was stopped. K3s is checked only if it runs, because it creates some such files at its first start.

- name: Check the files that the arguments name
  command:
    argv: "{{ ['/bin/sh', '-c', k3sup_probe, 'sh', layout.data_dir, ansible_facts.lab_root or ''] }}"
    # These are no arguments, because they count as secrets if any part of `config` is one.
    stdin: "{{ ([item, k3sup_running] + k3sup_paths) | join('\n') }}"
    expand_argument_vars: false
  vars:
    # The kubelet creates its lock file and kubeconfig, and the ID files are lists of alternatives.
    k3sup_paths: >-
      {{ ([config[item]] | flatten if item is search('-arg$') else ['config=' ~ config[item]])
      | select('match', '-*[a-z-]*(-file|config|config-dir)=/')
      | reject('match', '-*(lock-file|log-file|kubeconfig|[a-z]+-id-file)=') | map('regex_replace', '^[^=]*=(.+?)/*$', ' \1/')
      | reject('in', k3sup_written) | map('regex_replace', '^ (.*)/$', '\1') | list }}
    # Between a space and a slash, a path matches only itself and the files below it.
    k3sup_written: >-
      {{ k3sup_files | default([]) | map(attribute='dest') | map('regex_replace', '^(.+)$', ' \1/') | join }}
    # A path with which K3s runs already is no reason to refuse other changes.
    k3sup_running: "{{ layout.config_file if distribution == 'k3s' else '/dev/null' }}"
    k3sup_k3s_keys: >-
      {{ config | default({}, true) | select('match',
      '(kube.*-arg|flannel(-cni)?-conf|resolv-conf|vpn-auth-file|datastore-(ca|cert|key)file)$') | list }}
    # The node itself creates the files in its data directory.
    k3sup_probe: |
      data_dir=$1 lab_root=$2
      read -r setting
      IFS= read -r running
      while IFS= read -r path; do
        case $path in "$data_dir"/*) continue ;; esac
        [ -e "$path" ] && continue
        grep -qswF -e "$path" "$running" "$running".d/*.yaml && continue
        echo "$setting names $path, which is not on this host; correct the path or add the file to the variable files" >&2
        [ -z "$lab_root" ] || echo "a lab host gets its files below $lab_root" >&2
        exit 1
      done
  loop: >-
    {{ k3sup_k3s_keys if distribution == 'k3s' else kubernetes_source.programs | map(attribute='name') | map('regex_replace', '$', '-arg') | list }}
  changed_when: false
  check_mode: false
  when: item in config | default({}) and k3sup_paths | length > 0
# Without one of these files, containerd would fail every pull from that registry.
- name: Check the files that the registries name
  command:
    argv:
      - /bin/sh
      - -c
      - |
        IFS= read -r path
        [ -e "$path" ] && exit
        echo "k3s_registries names $path, which is not on this host; correct the path or add the file to the variable files" >&2
        exit 1
    stdin: "{{ item }}"
    expand_argument_vars: false
  vars:
    k3sup_registries: "{{ (k3s_registries | default({}) | from_yaml or {}).configs | default({}, true) }}"
  loop: >-
    {{ k3sup_registries.values() | select | map(attribute='tls', default={}) | select | map('dict2items') | flatten
    | map(attribute='value') | select('string') | difference(k3sup_files | default([]) | map(attribute='dest') | list) }}
  changed_when: false
  check_mode: false
  when: distribution != 'k3s' and kubernetes_node.runs_pods
