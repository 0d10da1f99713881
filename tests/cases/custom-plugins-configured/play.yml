# ansible.cfg names the folders: filter_plugins, test_plugins, lookup_plugins and module_utils.
- hosts: all
  gather_facts: false
  tasks:
    - {site_name: {}, register: site}
    - copy: {dest: "{{ out }}/values", content: "{{ site.value | shout }} {{ 'A' is loud }} {{ lookup('twice', 'a') }}\n"}
