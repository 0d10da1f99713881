# SELinux lets `program` connect to any port by its `switches`, and listen on `ports`, which its policy gives to nobody. What was not so
# before is noted, for reset.
- name: Tell SELinux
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
