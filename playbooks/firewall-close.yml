# Removes the firewall rules that firewall.yml added.
- name: Remove the added firewall rules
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
