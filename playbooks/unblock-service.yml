# Clears the states in which the service manager refuses to start or stop the node: masked, frozen, over its start limit,
# or crashed. A command fails if its state does not apply, or if the service manager is too old to have it.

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
