# Records once whether `program` was running and enabled before it became a load balancer, so that `reset` can restore
# that state. Lab hosts have no previous state.
- name: Record the previous service state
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
