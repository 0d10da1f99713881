# Upgrades a host's packages and reboots it, if needed. A lab host shares the control node's operating system, so its
# packages are not upgraded and its node is restarted instead of rebooted.

- name: List the upgradable packages
  command:
    argv:
      - /bin/sh
      - -c
      - |
        # A pipe would lose the exit code of the package manager.
        if command -v apt-get; then
          [ "$0" = check ] || apt-get --quiet -o APT::Update::Error-Mode=any update || exit 1
          list=$(apt-get --simulate dist-upgrade) || exit 1
          # A failed upgrade leaves packages that are only configured.
          echo "$list" | awk '/^(Inst|Conf) / && !seen[$2]++ { print "package", $2 }'
        elif command -v dnf; then
          # 100 means that there are updates.
          list=$(dnf --quiet --setopt='*.skip_if_unavailable=False' check-update) || [ $? = 100 ] || exit 1
          echo "$list" | awk 'NF == 3 { print "package", $1 }'
        elif command -v apk; then
          [ "$0" = check ] || apk update --quiet || exit 1
          list=$(apk upgrade --simulate) || exit 1
          echo "$list" | awk '/ (Upgrading|Installing) / { print "package", $3 }'
        else
          echo 'cannot upgrade packages: the host has none of apt, dnf and apk' >&2
          exit 1
        fi
      - "{{ 'check' if ansible_check_mode else 'upgrade' }}"
  register: packages
  changed_when: false
  check_mode: false
  when: os_upgrade | default(false) and not ansible_facts.lab_root
- name: Mention the age of the package lists
  debug:
    msg: --check does not update the package lists, so a real run may find more upgrades
  run_once: true
  when: ansible_check_mode and os_upgrade | default(false) and not ansible_facts.lab_root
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
        flavour() { case $1 in *.el*|*.fc*|*.amzn*) echo "${1##*.}";; *) echo "$1" | sed 's/+deb[0-9]*//; s/^[0-9.+-]*//';; esac; }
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
- name: Check quorum without this server
  member:
    state: spare
    node: "{{ inventory_hostname }}"
    timeout: 300
  when: role == 'server' and outdated | length > 0
- name: "Upgrade {{ outdated | length }} packages"
  command:
    argv:
      - /bin/sh
      - -c
      - |
        if command -v apt-get >/dev/null; then
          export DEBIAN_FRONTEND=noninteractive NEEDRESTART_MODE=l
          # dpkg names a failing package only on standard output.
          log=$(apt-get --quiet --yes -o DPkg::Lock::Timeout=300 -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold dist-upgrade 2>&1) \
            || { printf '%s\n' "$log" | tail -n 12 >&2; exit 1; }
          printf '%s\n' "$log"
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
# New packages may have restarted the node.
- name: Wait until the node is ready
  ready:
    timeout: 300
  when: role != 'loadbalancer' and due and not reboots
- name: Wait until the member has caught up
  member:
    state: caught_up
    node: "{{ inventory_hostname }}"
    timeout: 300
  when: role == 'server' and due and not reboots
- name: Maintain the node
  node_disruption:
    kind: reboot
    apply: stop-containers-at-shutdown.yml
    drain: true
    restart: "{{ reboots | bool }}"
- name: Clear the reboot-required flag
  file:
    path: "{{ ansible_facts.lab_root }}/run/reboot-required"
    state: absent
  when: reboots and ansible_facts.lab_root
