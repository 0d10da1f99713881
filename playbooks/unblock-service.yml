# Clears the state that would keep a node from starting with correct files.

# The service manager refuses to start or stop a node that is masked, frozen, over its start limit, or crashed. A command
# fails if its state does not apply, or if the service manager is too old to have it.
- name: Clear the state of the service
  command:
    argv:
      - /bin/sh
      - -c
      - |
        if [ "$0" = openrc ]; then
          rc-service "$1" status || [ $? != 32 ] || rc-service "$1" zap
        else
          case $(systemctl is-enabled "$1") in masked*) systemctl unmask "$1"; systemctl unmask --runtime "$1" ;; esac
          systemctl thaw "$1"
          systemctl reset-failed "$1"
        fi
      - "{{ ansible_facts.service_mgr }}"
      - "{{ layout.service }}"
    expand_argument_vars: false
  changed_when: false
  failed_when: false
  when: not ansible_facts.lab_root
# K3s copies the files that `kubelet-arg` names at each start, and keeps the copies when the arguments are gone
# (`pkg/daemons/agent/agent.go`). A rejected file would outlast the rollback of its argument.
- name: Remove K3s's copies of the kubelet's configuration
  file:
    path: "{{ layout.data_dir }}/agent/etc/kubelet.conf.d/{{ item }}"
    state: absent
  loop: [10-cli-config.conf, 20-cli-config-dir]
  changed_when: false
  when: distribution == 'k3s'
