# Installs the files that a node needs before it starts, in the same layout as the K3s installer. On a host that the K3s
# installer has set up, only the changes that the inventory asks for are made.

- name: Create the directories
  file:
    path: "{{ item }}"
    state: directory
    mode: "0755"
  loop:
    - "{{ layout.config_dir }}"
    - "{{ layout.config_dir }}/config.yaml.d"
    - "{{ layout.data_dir }}"
  when: not k3s_adopted
- name: Create the binary directory
  import_tasks: bin-directory.yml

- name: Set up SELinux
  import_tasks: k3s/selinux.yml
  when: ansible_selinux.status == 'enabled' and ansible_os_family == 'RedHat' and k3sup_setting('k3s_selinux') | bool
- name: Install the binary
  copy:
    src: "{{ k3s_source.binary }}"
    dest: "{{ layout.binary }}"
    mode: "0755"
  notify: restart the node
  when: k3s_source.binary | length > 0 and not k3sup_keeps_release | default(false)
- name: Install the binary from a download
  when: k3s_source.url | length > 0 and not k3sup_keeps_release | default(false)
  block:
    - name: Download a release
      import_tasks: k3s/download.yml
    - name: Install the downloaded binary
      copy:
        remote_src: true
        src: "{{ layout.binary }}-{{ k3s_source.version }}"
        dest: "{{ layout.binary }}"
        mode: "0755"
      notify: restart the node
      when: release.stat.exists or not ansible_check_mode
    - name: Install the downloaded binary
      debug:
        msg: a run without --check downloads and installs this release
      changed_when: true
      notify: restart the node
      when: ansible_check_mode and not release.stat.exists

- name: Install the air-gap images
  import_tasks: k3s/images.yml
- name: Read the list of copied image archives
  slurp:
    src: "{{ layout.data_dir }}/agent/k3sup-images"
  failed_when: false
  register: k3sup_copied_images
- name: Remove the image archives that left the inventory
  vars:
    k3sup_unlisted_images: >-
      {{ (k3sup_copied_images.content | default('') | b64decode).splitlines() | select('match', '[^/]+[.][a-z0-9]+$')
      | difference(k3s_source.images | map('basename') | list) }}
  when:
    - k3s_airgap_images is defined
    - not k3sup_keeps_release | default(false) and k3sup_joining_hosts is not defined and not run.past_fence
  block:
    - name: Remove the unlisted image archives
      file:
        path: "{{ layout.data_dir }}/agent/images/{{ item }}"
        state: absent
      loop: "{{ k3sup_unlisted_images }}"
    - name: Update the list of copied image archives
      lineinfile:
        path: "{{ layout.data_dir }}/agent/k3sup-images"
        line: "{{ item }}"
        state: absent
      loop: "{{ k3sup_unlisted_images }}"
- name: Write the registry configuration
  copy:
    content: "{{ k3s_registries if k3s_registries is string else k3s_registries | to_config_yaml }}"
    dest: "{{ layout.config_dir }}/registries.yaml"
    mode: "{{ omit if k3s_adopted else '0600' }}"
  when: k3s_registries is defined
  notify: restart the node
- name: Write the inventory's files
  import_tasks: host-files.yml
- name: Configure the kubelet
  import_tasks: k3s/kubelet.yml
- name: Create the manifest directory
  file:
    path: "{{ layout.data_dir }}/server/manifests"
    state: directory
    mode: "0700"
  when: role == 'server' and extra_manifests is defined
- name: Copy the extra manifests
  copy:
    src: "{{ item }}"
    dest: "{{ layout.data_dir }}/server/manifests/{{ item | basename }}"
    mode: "0600"
  loop: "{{ extra_manifests | default([]) }}"
  when: role == 'server'

- name: Install the links and helper scripts
  when: not k3s_adopted
  block:
    - name: Look for kubectl, crictl and ctr
      stat:
        path: "{{ layout.bin_dir }}/{{ item }}"
        get_checksum: false
      loop: [kubectl, crictl, ctr]
      register: commands
    - name: Link kubectl, crictl and ctr to K3s
      file:
        path: "{{ layout.bin_dir }}/{{ item }}"
        state: link
        src: k3s
        # With `--check` on a new host, the link target does not exist.
        force: true
      loop: [kubectl, crictl, ctr]
      loop_control:
        index_var: index
      # A command that is installed separately is not replaced.
      when: not commands.results[index].stat.exists or commands.results[index].stat.islnk
    - name: Install the killall script
      template:
        src: k3s/killall.sh.j2
        dest: "{{ layout.bin_dir }}/k3s-killall.sh"
        mode: "0755"
    - name: Install the uninstall script
      template:
        src: k3s/uninstall.sh.j2
        dest: "{{ layout.bin_dir }}/{{ layout.service }}-uninstall.sh"
        mode: "0755"

- name: Install the systemd service
  when: not k3s_adopted and ansible_facts.service_mgr != 'openrc'
  block:
    - name: Write the service environment
      template:
        src: k3s/service.env.j2
        dest: "{{ layout.unit_dir }}/{{ layout.service }}.service.env"
        mode: "0600"
      notify: restart the node
    - name: Write the service unit
      template:
        src: k3s/k3s.service.j2
        dest: "{{ layout.unit_dir }}/{{ layout.service }}.service"
        mode: "0644"
      notify: restart the node
- name: Remove the start limit
  import_tasks: unlimited-restarts.yml
- name: Install the OpenRC service
  when: not k3s_adopted and ansible_facts.service_mgr == 'openrc'
  block:
    - name: Write the OpenRC environment
      template:
        src: k3s/service.env.j2
        dest: "{{ layout.config_dir }}/{{ layout.service }}.env"
        mode: "0600"
      notify: restart the node
    - name: Write the service script
      template:
        src: k3s/k3s.openrc.j2
        dest: "/etc/init.d/{{ layout.service }}"
        mode: "0755"
      notify: restart the node
    - name: Configure log rotation
      template:
        src: k3s/logrotate.j2
        dest: "/etc/logrotate.d/{{ layout.service }}"
        mode: "0644"
