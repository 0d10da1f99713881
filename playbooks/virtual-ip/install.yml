# Installs the programs for `api_vip`. This precedes every restart, because it may fail.

# The files decide, because RHEL 9 has curl in a package of another name.
- name: Look for keepalived and curl
  stat:
    path: "{{ item }}"
    get_checksum: false
  loop: [/usr/sbin/keepalived, /usr/bin/curl]
  register: vip_programs
- name: Install keepalived and curl
  package:
    name: "{{ vip_packages }}"
  vars:
    vip_packages: "{{ vip_programs.results | rejectattr('stat.exists') | map(attribute='item') | map('basename') | list }}"
  when: vip_packages | length > 0
