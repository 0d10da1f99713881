# Runs keepalived as the service k3sup-vip. The host's own keepalived service and its files are left alone.

- name: Write the files of the virtual IP
  vars:
    # SELinux lets only the scripts in keepalived's own directory read the node's files.
    k3sup_vip_check: "{{ '/usr/libexec/keepalived' if ansible_selinux.status == 'enabled' else '/etc/k3sup-vip' }}/k3sup-check-api"
    has_openrc: "{{ ansible_facts.service_mgr == 'openrc' }}"
  block:
    - name: Create the directories of the virtual IP
      file:
        path: "{{ item }}"
        state: directory
        mode: "0755"
      loop: "{{ ['/etc/k3sup-vip', k3sup_vip_check | dirname] | unique }}"
    # AppArmor may not let curl read the node's certificate.
    - name: Install the program of the health check
      import_tasks: helper.yml
    - name: Write the health check of the virtual IP
      template:
        src: virtual-ip/check.sh.j2
        dest: "{{ k3sup_vip_check }}"
        mode: "0755"
      notify: reload the virtual IP
    - name: Write the configuration of the virtual IP
      template:
        src: virtual-ip/keepalived.conf.j2
        dest: /etc/k3sup-vip/keepalived.conf
        mode: "0644"
        validate: /usr/sbin/keepalived -t -f %s
      notify: reload the virtual IP
    - name: Write the service unit of the virtual IP
      template:
        src: "virtual-ip/vip.{{ 'openrc' if has_openrc else 'service' }}.j2"
        dest: "{{ layout.unit_dir }}/k3sup-vip{{ '' if has_openrc else '.service' }}"
        mode: "{{ '0755' if has_openrc else '0644' }}"
      register: vip_unit
    # OpenRC has no dependency that starts a service again with another.
    - name: Stop and start the virtual IP with the node
      blockinfile:
        path: "/etc/conf.d/{{ layout.service }}"
        marker: "# {mark} k3sup-vip"
        block: |
          stop_pre() { rc-service --nodeps k3sup-vip stop || true; }
          start_post() { rc-service --nodeps k3sup-vip start || true; }
        create: true
      when: has_openrc
# The start of the run may have coincided with a takeover.
- name: Look again for the holders of the virtual IP
  command: &find_holders
    argv:
      - sh
      - -c
      - PATH=$PATH:/usr/sbin:/sbin; sleep 3; for _ in 1 2 3; do ip -o addr | grep -qF " $0/" || exit 0; sleep 1; done; echo held
      - "{{ k3sup_vip.address }}"
    expand_argument_vars: false
  changed_when: false
  check_mode: false
  register: vip_holding
  when: k3sup_vip.must_restart and k3sup_vip_installed is defined
- name: Record whether the virtual IP needs a restart
  set_fact:
    k3sup_vip_restarts: "{{ k3sup_vip.must_restart and vip_holders | length != 1 }}"
  vars: &holders
    vip_holders: >-
      {{ ansible_play_hosts | map('extract', hostvars) | selectattr('vip_holding', 'defined')
      | selectattr('vip_holding.stdout', 'defined') | selectattr('vip_holding.stdout') | map(attribute='inventory_hostname') | list }}
# The holder must know a new server before that starts, or both would hold the address.
- name: Reload if something changed
  meta: flush_handlers
- name: Start and enable the virtual IP's service
  service:
    name: k3sup-vip
    state: "{{ 'restarted' if k3sup_vip_restarts | bool or vip_unit is changed else 'started' }}"
    enabled: true
  register: vip_service
# The certificate loses the name at the node's next start.
- name: Remove the previous virtual IP from the TLS SANs
  file:
    path: "{{ layout.config_dir }}/config.yaml.d/k3sup-previous-vip.yaml"
    state: absent
# keepalived starts in the meantime, and a component that crashes is reported as such.
- name: Wait for Kubernetes
  import_tasks: await-new-server.yml
# A restore must finish, if necessary without the address.
- name: Check the virtual IP
  when: not ansible_check_mode
  ignore_errors: "{{ run.past_fence }}"
  block:
    - name: Wait until the virtual IP answers
      wait_for:
        host: "{{ k3sup_vip.address }}"
        port: "{{ k3sup_vip.port }}"
        connect_timeout: 2
        timeout: "{{ k3sup_timeout('ready') }}"
        msg: >-
          the virtual IP {{ k3sup_vip.address }} does not answer; see the log of the service k3sup-vip, and check that
          the network lets a machine use a second address
    # A server that hears no advertisement takes the address within two seconds.
    - name: Find the holders of the virtual IP
      command:
        argv:
          - sh
          - -c
          - PATH=$PATH:/usr/sbin:/sbin; sleep 3; ip -o addr | grep -qF " $0/" || exit 0; echo held
          - "{{ k3sup_vip.address }}"
        expand_argument_vars: false
      changed_when: false
      register: vip_holding
      when: ansible_play_hosts | map('extract', hostvars) | selectattr('vip_service', 'defined') | selectattr('vip_service.changed') | list | length > 0
    - name: Count the holders of the virtual IP
      set_fact:
        k3sup_vip_is_contested: "{{ vip_holders | length > 1 }}"
      vars: *holders
    - name: Wait for a takeover to end
      command: *find_holders
      changed_when: false
      register: vip_holding
      when: k3sup_vip_is_contested | bool
    - name: Refuse several holders of the virtual IP
      fail:
        msg: >-
          {{ vip_holders | join(' and ') }} hold the virtual IP {{ k3sup_vip.address }} at once. Allow VRRP (IP protocol
          112) between the servers, or set `firewall: true` for ufw and firewalld; then run `k3sup-rs up` again
      vars: *holders
      when: vip_holders | length > 1 and inventory_hostname == vip_holders | last
