- name: Create the document roots
  ansible.builtin.file: {path: "/var/www/{{ item.name }}", state: directory, owner: "{{ nginx_owner }}", mode: "0755"}
  loop: "{{ nginx_sites }}"
- name: Write the virtual hosts
  ansible.builtin.template: {src: site.conf.j2, dest: "/etc/nginx/sites-available/{{ item.name }}", mode: "0644"}
  loop: "{{ nginx_sites }}"
  notify: reload nginx
- name: Enable the virtual hosts
  ansible.builtin.file:
    src: "/etc/nginx/sites-available/{{ item.name }}"
    dest: "/etc/nginx/sites-enabled/{{ item.name }}"
    state: link
  loop: "{{ nginx_sites }}"
  notify: reload nginx
