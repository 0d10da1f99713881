# Upgrades a host's packages and reboots it, if needed. A lab host shares the control node's operating system, so its
# packages are not upgraded and its node is restarted instead of rebooted.

- name: List the upgradable packages
  command:
    argv:
      - /bin/sh
      - -c
      - |
        if command -v apt-get; then
          [ "$0" = check ] || apt-get --quiet update || exit 1
          apt-get --simulate dist-upgrade | awk '/^Inst/ { print "package", $2 }'
        elif command -v dnf; then
          dnf --quiet check-update | awk 'NF == 3 { print "package", $1 }'
        elif command -v apk; then
          [ "$0" = check ] || apk update --quiet || exit 1
          apk upgrade --simulate | awk '/ (Upgrading|Installing) / { print "package", $3 }'
        else
          echo 'cannot upgrade packages: the host has none of apt, dnf and apk' >&2
          exit 1
        fi
      - "{{ 'check' if ansible_check_mode else 'upgrade' }}"
  register: packages
  changed_when: false
  check_mode: false
  when: os_upgrade | default(false) and not ansible_facts.lab_root
- name: Record the outdated packages
  set_fact:
    outdated: "{{ packages.stdout_lines | default([]) | select('match', 'package ') | list }}"
- name: Check whether a reboot is required
  command: &reboot_probe
    argv:
      - /bin/sh
      - -c
      - |
        [ -e "$0/run/reboot-required" ] && echo yes && exit
        [ -n "$0" ] && exit
        if command -v needs-restarting >/dev/null; then
          needs-restarting -r >/dev/null || echo yes
          exit
        fi
        # A container has no kernel of its own.
        command -v systemd-detect-virt >/dev/null && systemd-detect-virt --quiet --container && exit
        now=$(uname -r)
        # Only a kernel of the same flavour replaces the running one.
        flavour() { case $1 in *.el*|*.fc*|*.amzn*) echo "${1##*.}";; *) echo "$1" | sed 's/^[0-9.+-]*//';; esac; }
        # shellcheck disable=SC2045 # A glob does not sort by version.
        for kernel in $(ls -v /lib/modules 2>/dev/null); do
          kind=$(flavour "$kernel")
          [ "$kind" = "$(flavour "$now")" ] || continue
          if [ -e "/boot/vmlinuz-$kernel" ] || [ -e "/boot/vmlinuz-$kind" ]; then newest=$kernel; fi
        done
        [ "${newest:-$now}" = "$now" ] || echo yes
      - "{{ ansible_facts.lab_root | default('', true) }}"
  register: reboot_check
  changed_when: false
  check_mode: false
- name: Decide whether to reboot
  set_fact:
    reboots: "{{ not reboot_never | default(false) and (reboot_all | default(false) or reboot_check.stdout == 'yes') }}"
- name: Decide whether maintenance is due
  set_fact:
    due: "{{ reboots or outdated | length > 0 }}"
- name: Wait for a running re-encryption
  import_tasks: k3s/reencryption-wait.yml
  when: distribution == 'k3s' and role == 'server' and due
- name: Check quorum without this server
  member:
    state: spare
    node: "{{ inventory_hostname }}"
    timeout: 300
  when: role == 'server' and due
- name: Check the password file
  import_tasks: k3s/passwd-file.yml
  when: distribution == 'k3s' and role == 'server' and due
- name: "Upgrade {{ outdated | length }} packages"
  command:
    argv:
      - /bin/sh
      - -c
      - |
        if command -v apt-get >/dev/null; then
          export DEBIAN_FRONTEND=noninteractive NEEDRESTART_MODE=l
          apt-get --quiet --yes -o DPkg::Lock::Timeout=300 -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold dist-upgrade
        elif command -v dnf >/dev/null; then
          dnf --quiet --assumeyes upgrade
        else
          apk upgrade --quiet
        fi
    timeout: 3600
  when: outdated | length > 0
- name: Check whether the upgrade requires a reboot
  command: *reboot_probe
  register: reboot_recheck
  changed_when: false
  when: outdated | length > 0 and not reboots and not reboot_never | default(false)
- name: Schedule the reboot
  set_fact:
    reboots: true
  when: reboot_recheck.stdout | default('') == 'yes'
- name: Transfer leadership
  member:
    state: follower
    node: "{{ inventory_hostname }}"
  when: role == 'server' and reboots
- name: Prepare for the reboot
  when: role != 'loadbalancer' and reboots
  block:
    - name: Take the node out of service
      import_tasks: maintenance-start.yml
      vars: {maintenance_drains: true}
    # A drain takes time, in which another server may have failed.
    - name: Check quorum again
      member:
        state: spare
        node: "{{ inventory_hostname }}"
        timeout: 300
      when: role == 'server' and (k3sup_node.has_kubelet or hooks is defined)
  rescue:
    - name: Record the failed step
      set_fact:
        failed_step: "{{ ansible_failed_task.name }}"
    - name: Return the node to service
      import_tasks: maintenance-finish.yml
      vars: {maintenance_failed: true}
  always:
    - name: Report the failed drain
      fail:
        msg: the step "{{ failed_step }}" failed on {{ inventory_hostname }}; the host was not rebooted
      when: failed_step is defined
# systemd would signal K3s's containers only after the network is down, and then wait for 90 seconds. This transient unit
# acts only at a shutdown, after K3s has stopped. The built-in node stops its containers itself.
- name: Arrange for the containers to stop at the shutdown
  command:
    argv: [sh, -s, "{{ layout.service }}", "{{ drain_grace_period | default(30) }}"]
    stdin: |
      [ -d /run/systemd/system ] || exit 0
      cat >/run/k3sup-stop-containers.sh <<'END'
      [ "$(systemctl is-system-running)" = stopping ] || exit 0
      shims=$(for process in /proc/[0-9]*; do
          case $(readlink "$process/exe") in */containerd-shim*) ;; *) continue ;; esac
          tr '\0' '\n' <"$process/cmdline" | grep -qx /run/k3s/containerd/containerd.sock && basename "$process"
      done)
      containers() { for shim in $shims; do cat /proc/"$shim"/task/*/children; done 2>/dev/null; }
      kill -TERM $(containers) 2>/dev/null
      for _ in $(seq "$1"); do [ -n "$(containers)" ] || break; sleep 1; done
      kill -KILL $(containers) $shims 2>/dev/null
      exit 0
      END
      systemctl stop k3sup-stop-containers.service 2>/dev/null
      systemd-run --quiet --collect --unit k3sup-stop-containers --remain-after-exit -p "Before=$1.service" \
          -p 'After=network-online.target remote-fs.target' -p "TimeoutStopSec=$(($2 + 30))" \
          -p "ExecStop=/bin/sh /run/k3sup-stop-containers.sh $2" --description 'Containers of K3s' /bin/true
  when: distribution == 'k3s' and role != 'loadbalancer' and reboots and not ansible_facts.lab_root
- name: Reboot the host
  reboot:
    reboot_timeout: "{{ k3sup_setting('reboot_timeout') }}"
  when: reboots and not ansible_facts.lab_root
- name: Restart the lab node instead of rebooting
  service:
    name: "{{ layout.service }}"
    state: restarted
  when: reboots and ansible_facts.lab_root and role != 'loadbalancer'
- name: Wait until the node is ready
  ready:
    timeout: 300
  when: role != 'loadbalancer' and due
- name: Wait until the member has caught up
  member:
    state: caught_up
    node: "{{ inventory_hostname }}"
    timeout: 300
  when: role == 'server' and due
# This runs even if no reboot is due, because a killed run may already have rebooted the host.
- name: Return the node to service
  import_tasks: maintenance-finish.yml
  when: role != 'loadbalancer'
# A boot can rename an interface. keepalived then exits at every start, and would do so on the next server too.
- name: Check the virtual IP's service
  when: reboots and k3sup_vip is defined and not k3sup_vip.was_down and not ansible_check_mode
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
- name: Clear the reboot-required flag
  file:
    path: "{{ ansible_facts.lab_root }}/run/reboot-required"
    state: absent
  when: reboots and ansible_facts.lab_root
