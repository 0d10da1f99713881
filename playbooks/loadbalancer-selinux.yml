# Enables the SELinux booleans in `switches`, which let `program` connect to any port, and lets it listen on `ports`,
# which the policy does not assign to any service. The changes are recorded for `reset`.
- name: Set the SELinux booleans and ports
  command:
    argv:
      - sh
      - -c
      - |
        set -e
        : >"$1.new"
        for switch in $2; do
            case $(getsebool "$switch") in
            *off) setsebool -P "$switch" on; echo "switch $switch" >>"$1.new" ;;
            esac
        done
        for port in $3; do
            semanage port --add --type http_port_t --proto tcp "$port" 2>/dev/null ||
                semanage port --modify --type http_port_t --proto tcp "$port"
            echo "port $port" >>"$1.new"
        done
        mv "$1.new" "$1"
      - sh
      - "{{ marks }}/selinux-{{ ([program] + ports) | join('-') }}"
      - "{{ switches | join(' ') }}"
      - "{{ ports | join(' ') }}"
    creates: "{{ marks }}/selinux-{{ ([program] + ports) | join('-') }}"
