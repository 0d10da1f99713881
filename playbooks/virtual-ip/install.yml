# Installs keepalived for `api_vip`. This precedes every restart, because it may fail.

- name: Look for keepalived
  stat:
    path: /usr/sbin/keepalived
    get_checksum: false
  register: vip_program
- name: Provide keepalived
  when: not vip_program.stat.exists
  block:
    - name: Install keepalived
      package:
        name: keepalived
      register: vip_installation
    - name: Refuse a package that has lost its program
      fail:
        msg: "`api_vip` needs /usr/sbin/keepalived, which the package manager lists as installed. Reinstall keepalived"
      when: vip_installation is not changed
