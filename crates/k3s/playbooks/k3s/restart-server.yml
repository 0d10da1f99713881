# Restarts a server of K3s's when the others can do without it, and waits until it votes again and has caught up.
- name: The others can do without it
  member:
    state: spare
    node: "{{ inventory_hostname }}"
    timeout: 300
- name: Another leads
  member:
    state: follower
    node: "{{ inventory_hostname }}"
- name: Restart
  service:
    name: "{{ layout.service }}"
    state: restarted
    timeout: "{{ k3s_start_timeout | default(300) }}"
- name: Ready
  ready:
    timeout: 300
- name: Votes, and has caught up
  member:
    state: caught_up
    node: "{{ inventory_hostname }}"
    timeout: 300
