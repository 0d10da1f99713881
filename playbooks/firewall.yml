# Opens the ports listed in `k3sup_firewall_rules` in the active firewall (ufw or firewalld). Does nothing if neither is active.
#
# The first task prints the commands that add the missing rules, so `--check` shows exactly what a real run executes.
- name: Find the missing firewall rules
  command:
    argv: "{{ ['sh', '-c', script, 'sh'] + k3sup_firewall_rules }}"
  vars:
    script: |
      if command -v ufw >/dev/null && ufw status | grep -q '^Status: active'; then
          added=$(ufw show added)
          for entry; do
              set -- $entry
              # The node's own iptables rules forward to pods, and ufw leaves them in effect.
              [ "$3" != forward ] || continue
              ports=$(echo "$2" | tr - :)
              case "$1 $2" in
              "any "*) rule="$ports/$3" ;;
              *" any") rule="from $1" ;;
              # Older releases of ufw cannot name VRRP.
              *" none") rule="from $1 proto $3"; ufw --dry-run allow $rule >/dev/null 2>&1 || rule="from $1" ;;
              *) rule="from $1 to any port $ports proto $3" ;;
              esac
              echo "$added" | grep -Fxq "ufw allow $rule" || echo "ufw allow $rule"
          done
      elif command -v firewall-cmd >/dev/null && firewall-cmd --state >/dev/null 2>&1; then
          rules=$(firewall-cmd --permanent --list-rich-rules)
          open=$(firewall-cmd --permanent --list-ports | tr ' ' '\n')
          trusted=$(firewall-cmd --permanent --zone=trusted --list-sources | tr ' ' '\n')
          ports= rich= trust=
          for entry; do
              set -- $entry
              case "$1 $2" in
              "any "*) echo "$open" | grep -Fxq "$2/$3" || ports="$ports --add-port=$2/$3" ;;
              *" any")
                  echo "$trusted" | grep -Fxq "$1" && continue
                  # A source can be in only one zone, and the user may have chosen one for a node.
                  [ "$3" = forward ] && firewall-cmd --permanent --get-zone-of-source="$1" >/dev/null 2>&1 && continue
                  trust="$trust --add-source=$1" ;;
              *)
                  case $1 in *:*) family=ipv6 ;; *) family=ipv4 ;; esac
                  for port in $(echo "$2" | tr , ' '); do
                      rule="rule family=\"$family\" source address=\"$1\" port port=\"$port\" protocol=\"$3\" accept"
                      [ "$port" != none ] || rule="rule family=\"$family\" source address=\"$1\" protocol value=\"$3\" accept"
                      echo "$rules" | grep -Fxq "$rule" || rich="$rich --add-rich-rule='$rule'"
                  done ;;
              esac
          done
          # Both the runtime and the permanent rules are changed, because a reload would cut connections.
          for when in '' ' --permanent'; do
              [ -z "$ports" ] || echo "firewall-cmd$when$ports"
              [ -z "$rich" ] || echo "firewall-cmd$when$rich"
              [ -z "$trust" ] || echo "firewall-cmd$when --zone=trusted$trust"
          done
      fi
  changed_when: false
  check_mode: false
  register: missing_rules
# Each line is a single command that needs no shell.
- name: Add the missing firewall rules
  command:
    cmd: "{{ item }}"
  loop: "{{ missing_rules.stdout_lines | default([]) }}"
- name: Record the added rules for reset
  command:
    argv:
      - sh
      - -c
      - mkdir -p "$1" && printf '%s\n' "$2" >>"$1/firewall"
      - sh
      - "{{ ansible_facts.lab_root | default('', true) }}/var/lib/k3sup-rs"
      - "{{ missing_rules.stdout }}"
  when: missing_rules.stdout | default('') | length > 0
