# Installs the programs for `api_vip`. This precedes every restart, because it may fail.

# The files decide, because RHEL 9 has curl in a package of another name.
- name: Look for keepalived and curl
  stat:
    path: "{{ item }}"
    get_checksum: false
  loop: [/usr/sbin/keepalived, /usr/bin/curl]
  register: vip_programs
- name: Provide keepalived and curl
  vars:
    vip_missing: "{{ vip_programs.results | rejectattr('stat.exists') | map(attribute='item') | list }}"
  when: vip_missing | length > 0
  block:
    - name: Install keepalived and curl
      package:
        name: "{{ vip_missing | map('basename') | list }}"
      register: vip_installation
    - name: Refuse a package that has lost its program
      fail:
        msg: >-
          `api_vip` needs {{ vip_missing | join(' and ') }}, which the package manager lists as installed. Reinstall
          {{ vip_missing | map('basename') | join(' and ') }}
      when: vip_installation is not changed
