# Everything of K3s that a node has on its host before it starts, as K3s's own installer puts it. Where that installer was already, only what
# the inventory asks for is done.

- name: Directories
  file:
    path: "{{ item }}"
    state: directory
    mode: "0755"
  loop:
    - "{{ layout.config_dir }}"
    - "{{ layout.config_dir }}/config.yaml.d"
    - "{{ layout.data_dir }}"
  when: not k3s_kept
- name: Directory of binaries
  file:
    path: "{{ layout.bin_dir }}"
    state: directory

- name: SELinux
  import_tasks: k3s/selinux.yml
  when: ansible_selinux.status == 'enabled' and ansible_os_family == 'RedHat' and k3s_selinux | default(true) | bool
- name: Binary
  copy:
    src: "{{ k3s_source.binary }}"
    dest: "{{ layout.binary }}"
    mode: "0755"
  notify: restart the node
  when: k3s_source.binary | length > 0
- name: Binary, downloaded by the host
  when: k3s_source.url | length > 0
  block:
    - name: Download a release
      import_tasks: k3s/download.yml
    - name: Put it in place
      copy:
        remote_src: true
        src: "{{ layout.binary }}-{{ k3s_source.version }}"
        dest: "{{ layout.binary }}"
        mode: "0755"
      notify: restart the node
      when: release.stat.exists or not ansible_check_mode
    - name: Put it in place
      debug:
        msg: what a run downloads
      changed_when: true
      notify: restart the node
      when: ansible_check_mode and not release.stat.exists

- name: Images
  import_tasks: k3s/images.yml
- name: Private registries
  copy:
    content: "{{ k3s_registries if k3s_registries is string else k3s_registries | to_nice_yaml }}"
    dest: "{{ layout.config_dir }}/registries.yaml"
    mode: "{{ omit if k3s_kept else '0600' }}"
  when: k3s_registries is defined
  notify: restart the node
- name: The kubelet
  import_tasks: k3s/kubelet.yml
- name: Directory of manifests
  file:
    path: "{{ layout.data_dir }}/server/manifests"
    state: directory
    mode: "0700"
  when: role == 'server' and extra_manifests is defined
- name: Manifests that K3s applies
  copy:
    src: "{{ item }}"
    dest: "{{ layout.data_dir }}/server/manifests/{{ item | basename }}"
    mode: "0600"
  loop: "{{ extra_manifests | default([]) }}"
  when: role == 'server'

- name: What the installer puts beside it
  when: not k3s_kept
  block:
    - name: What is where the links go
      stat:
        path: "{{ layout.bin_dir }}/{{ item }}"
        get_checksum: false
      loop: [kubectl, crictl, ctr]
      register: commands
    - name: Links to the commands that K3s brings
      file:
        path: "{{ layout.bin_dir }}/{{ item }}"
        state: link
        src: k3s
        # In a check of a new host the program is not there.
        force: true
      loop: [kubectl, crictl, ctr]
      loop_control:
        index_var: at
      # A command of the host's own is left alone.
      when: not commands.results[at].stat.exists or commands.results[at].stat.islnk
    - name: Script that ends everything
      template:
        src: k3s/killall.sh.j2
        dest: "{{ layout.bin_dir }}/k3s-killall.sh"
        mode: "0755"
    - name: Script that removes everything
      template:
        src: k3s/uninstall.sh.j2
        dest: "{{ layout.bin_dir }}/{{ layout.service }}-uninstall.sh"
        mode: "0755"

- name: Service of systemd
  when: not k3s_kept and ansible_facts.service_mgr != 'openrc'
  block:
    - name: Environment
      template:
        src: k3s/service.env.j2
        dest: "{{ layout.unit_dir }}/{{ layout.service }}.service.env"
        mode: "0600"
      notify: restart the node
    - name: Service unit
      template:
        src: k3s/k3s.service.j2
        dest: "{{ layout.unit_dir }}/{{ layout.service }}.service"
        mode: "0644"
      notify: restart the node
- name: Service for OpenRC
  when: not k3s_kept and ansible_facts.service_mgr == 'openrc'
  block:
    - name: Environment for OpenRC
      template:
        src: k3s/service.env.j2
        dest: "{{ layout.config_dir }}/{{ layout.service }}.env"
        mode: "0600"
      notify: restart the node
    - name: Service script
      template:
        src: k3s/k3s.openrc.j2
        dest: "/etc/init.d/{{ layout.service }}"
        mode: "0755"
      notify: restart the node
    - name: Rotation of its log
      template:
        src: k3s/logrotate.j2
        dest: "/etc/logrotate.d/{{ layout.service }}"
        mode: "0644"
