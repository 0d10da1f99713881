# Remembers what `program` did before it becomes a load balancer, once, so that reset can put it back. Lab hosts have nothing before.
- name: Did it run before, and at a boot
  command:
    argv:
      - sh
      - -c
      - >-
        if command -v systemctl >/dev/null; then
        systemctl -q is-active "$1" && : >"$2/ran-$1";
        systemctl -q is-enabled "$1" 2>/dev/null && : >"$2/enabled-$1";
        else rc-service -q "$1" status >/dev/null 2>&1 && : >"$2/ran-$1";
        rc-update show default 2>/dev/null | grep -qw "$1" && : >"$2/enabled-$1"; fi; true
      - sh
      - "{{ program }}"
      - "{{ marks }}"
    creates: "{{ marks }}/loadbalancer-{{ program }}"
  when: root | length == 0
