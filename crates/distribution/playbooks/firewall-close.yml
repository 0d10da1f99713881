# Closes in the firewall again what firewall.yml opened.
- name: Close what was opened
  command:
    argv:
      - sh
      - -c
      - |
        while read -r line; do
            case $line in
            "ufw "*) sh -c "ufw delete ${line#ufw }" ;;
            "firewall-cmd "*) sh -c "$(echo "$line" | sed 's/ --add-/ --remove-/g')" ;;
            esac
        done <"$1"
        rm -f "$1"
      - sh
      - "{{ ansible_facts.lab_root | default('', true) }}/var/lib/k3sup-rs/firewall"
    removes: "{{ ansible_facts.lab_root | default('', true) }}/var/lib/k3sup-rs/firewall"
