# Asks the host's K3s whether it has the settings in `k3s_new_settings`, before they are written.
#
# An agent exits on a key that it does not have. So does a server before 1.22.4; later ones skip it (k3s
# pkg/configfilearg/defaultparser.go), which would hide a typo.

- name: Check the new settings against K3s
  when: k3s_new_settings | length > 0 and k3sup_setting('k3s_check_settings') | bool
  block:
    # `--help` omits hidden flags, so a name that it does not list is tried. With `--help` first, K3s never starts.
    - name: Ask K3s which settings it has
      command:
        argv: "{{ ['sh', '-c', probe, 'sh', layout.binary, role] + k3s_new_settings }}"
        timeout: 300
      vars:
        probe: |
          k3s=$1 role=$2
          shift 2
          # With --check, a new host has no K3s yet.
          [ -x "$k3s" ] || exit 0
          "$k3s" --version | head -n 1
          help=$("$k3s" "$role" --help 2>&1)
          for name; do
            case $help in *" --$name "* | *" --$name,"*) continue ;; esac
            case $("$k3s" "$role" --help "--$name=" 2>&1) in *"not defined: -$name"*) echo "$name" ;; esac
          done
      environment:
        K3S_CONFIG_FILE: /dev/null
        K3S_DATA_DIR: "{{ layout.data_dir }}"
      changed_when: false
      check_mode: false
      register: settings_probe
    - name: Report the settings that K3s lacks
      vars:
        k3s_probed: "{{ settings_probe.stdout_lines[0] }}"
        k3s_lacks: "{{ settings_probe.stdout_lines[1:] }}"
        # With --check, the binary on the host is not the one that would run if the run replaces it.
        k3s_is_replaced: "{{ ansible_check_mode and k3s_source is defined and k3s_source.version | default('', true) not in k3s_probed }}"
        k3s_skips_them: "{{ role == 'server' and k3s_probed | k3sup.k3s_supports('unknown_settings') and k3s_lacks | intersect(k3s_unknown_settings) | length == 0 }}"
      when: settings_probe.stdout_lines | length > 1 and not k3s_is_replaced
      block:
        - name: Warn of settings that K3s ignores
          debug:
            msg: "warning: {{ k3s_probed }} has no `{{ k3s_lacks | join('`, `') }}` and ignores it. A newer K3s has it."
          when: k3s_skips_them
        - name: Refuse settings that K3s lacks
          fail:
            msg: >-
              {{ k3s_probed }} on {{ inventory_hostname }} has no {{ role }} setting `{{ k3s_lacks | join('`, `') }}`.
              Its configuration was not changed and it was not restarted. Correct `config` in the
              inventory{{ ', set it for the servers only,' if role == 'agent' else '' }} or use a K3s that has the
              setting. `-e k3s_check_settings=false` skips this check.
          when: not k3s_skips_them
