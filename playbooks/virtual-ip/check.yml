# A boot can rename an interface. keepalived then exits at every start, and would do so on the next server too.

- name: Check the virtual IP's service
  when: k3sup_vip is defined and not k3sup_vip.was_down and not ansible_check_mode
  block:
    - name: Wait for the virtual IP's service
      command:
        argv:
          - sh
          - -c
          - for _ in $(seq 5); do pid=$(cat "$0"); sleep 2; [ -n "$pid" ] && kill -0 "$pid" && exit; done; echo down
          - /run/keepalived-k3sup-vrrp.pid
        expand_argument_vars: false
      changed_when: false
      register: vip_state
    - name: Report the virtual IP's service
      fail:
        msg: >-
          the service k3sup-vip does not run since the reboot, so {{ inventory_hostname }} cannot hold the virtual IP. If the
          interface {{ k3sup_vip.interface }} has a new name, run `k3sup-rs up`; otherwise see the log of that service
      when: vip_state.stdout == 'down'
