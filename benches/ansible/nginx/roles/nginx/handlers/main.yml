- name: Validate nginx
  ansible.builtin.command: nginx -t
  listen: reload nginx
- name: Reload nginx
  ansible.builtin.service: {name: nginx, state: reloaded}
  listen: reload nginx
