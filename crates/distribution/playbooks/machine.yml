# A host's packages, and its reboot, where there is something to do. A lab host shares this machine: its packages are left alone, and its node
# is restarted in the place of a reboot.

- name: Packages to upgrade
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
          echo 'no apt, dnf or apk is there' >&2
          exit 1
        fi
      - "{{ 'check' if ansible_check_mode else 'upgrade' }}"
  register: packages
  changed_when: false
  check_mode: false
  when: os_upgrade | default(false) and not ansible_facts.lab_root
- name: What waits
  set_fact:
    outdated: "{{ packages.stdout_lines | default([]) | select('match', 'package ') | list }}"
- name: Does it need a reboot
  command: &need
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
        # Of several kernels only those of the same flavour come after the one that runs.
        flavour() { case $1 in *.el*|*.fc*|*.amzn*) echo "${1##*.}";; *) echo "$1" | sed 's/^[0-9.+-]*//';; esac; }
        for kernel in $(ls -v /lib/modules 2>/dev/null); do
          kind=$(flavour "$kernel")
          [ "$kind" = "$(flavour "$now")" ] || continue
          if [ -e "/boot/vmlinuz-$kernel" ] || [ -e "/boot/vmlinuz-$kind" ]; then newest=$kernel; fi
        done
        [ "${newest:-$now}" = "$now" ] || echo yes
      - "{{ ansible_facts.lab_root | default('', true) }}"
  register: before
  changed_when: false
  check_mode: false
- name: What is due
  set_fact:
    reboots: "{{ not reboot_never | default(false) and (reboot_all | default(false) or before.stdout == 'yes') }}"
- name: Whether anything is
  set_fact:
    due: "{{ reboots or outdated | length > 0 }}"
- name: Wait for a running re-encryption
  import_tasks: k3s/reencryption-wait.yml
  when: distribution == 'k3s' and role == 'server' and due
- name: The others can do without it
  member:
    state: spare
    node: "{{ inventory_hostname }}"
    timeout: 300
  when: role == 'server' and due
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
- name: Does it need a reboot now
  command: *need
  register: after
  changed_when: false
  when: outdated | length > 0 and not reboots and not reboot_never | default(false)
- name: It does
  set_fact:
    reboots: true
  when: after.stdout | default('') == 'yes'
- name: Another leads
  member:
    state: follower
    node: "{{ inventory_hostname }}"
  when: role == 'server' and reboots
- name: Drain before the reboot
  when: distribution == 'k3s' and role == 'agent' and reboots and drain | default(true) | bool
  block:
    - name: Drain
      import_tasks: k3s/drain.yml
  rescue:
    - name: Undo the cordon
      import_tasks: k3s/uncordon.yml
    - name: The drain failed
      fail:
        msg: the step "{{ ansible_failed_task.name }}" failed on {{ inventory_hostname }}; the host was not rebooted
- name: Reboot
  reboot:
    reboot_timeout: "{{ reboot_timeout | default(900) }}"
  when: reboots and not ansible_facts.lab_root
- name: Restart in its place
  service:
    name: "{{ layout.service }}"
    state: restarted
  when: reboots and ansible_facts.lab_root and role != 'loadbalancer'
- name: Ready
  ready:
    timeout: 300
  when: role != 'loadbalancer' and due
- name: Votes, and has caught up
  member:
    state: caught_up
    node: "{{ inventory_hostname }}"
    timeout: 300
  when: role == 'server' and due
# Also when no reboot is due: a killed run may have rebooted the host already.
- name: Uncordon
  import_tasks: k3s/uncordon.yml
  when: distribution == 'k3s' and role == 'agent'
- name: Forget that it was needed
  file:
    path: "{{ ansible_facts.lab_root }}/run/reboot-required"
    state: absent
  when: reboots and ansible_facts.lab_root
