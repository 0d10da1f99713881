- name: Load the variables of the operating system
  ansible.builtin.include_vars: "{{ ansible_facts.os_family }}.yml"
- name: Install the packages
  ansible.builtin.apt: {name: "{{ nginx_packages }}", install_recommends: false}
  when: ansible_facts.os_family == 'Debian'
- name: Create the owner of the sites
  ansible.builtin.user: {name: "{{ nginx_owner }}", uid: 2000, shell: /bin/sh, create_home: false}
- name: Set the connection limit
  ansible.builtin.lineinfile:
    path: /etc/nginx/nginx.conf
    regexp: worker_connections
    line: "worker_connections {{ nginx_worker_connections }};"
  notify: reload nginx
- name: Disable the default site
  ansible.builtin.file: {path: /etc/nginx/sites-enabled/default, state: absent}
  notify: reload nginx
- name: Configure the sites
  ansible.builtin.import_tasks: sites.yml
- name: Start nginx
  ansible.builtin.service: {name: nginx, state: started, enabled: true}
