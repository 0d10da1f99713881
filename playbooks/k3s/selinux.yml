# Installs the SELinux policy that K3s's containers need, from the repository that the K3s installer uses or, for
# air-gapped hosts, from a file on the control node. If the policy file exists, the policy counts as installed,
# regardless of who installed it.
- name: Look for the K3s SELinux policy
  stat:
    path: /usr/share/selinux/packages/k3s.pp
    get_checksum: false
  register: policy
- name: Check for an immutable OSTree system
  stat:
    path: /run/ostree-booted
    get_checksum: false
  register: image
- name: Install the policy from the repository
  when: not policy.stat.exists and not image.stat.exists and k3s_selinux_rpm is not defined
  block:
    - name: Add the Rancher RPM repository
      copy:
        content: |
          [rancher-k3s-common-stable]
          name=Rancher K3s Common (stable)
          baseurl={{ k3s_selinux_url | default('https://rpm.rancher.io/k3s/stable/common/centos/' ~ el_release ~ '/noarch') | single_line('k3s_selinux_url') }}
          enabled=1
          gpgcheck=1
          repo_gpgcheck=0
          gpgkey={{ k3sup_setting('k3s_selinux_key') | single_line('k3s_selinux_key') }}
        dest: /etc/yum.repos.d/rancher-k3s-common.repo
        mode: "0644"
      vars:
        el_release: "{{ ansible_distribution_major_version | int | k3sup.selinux_release }}"
    - name: Install the SELinux policy
      package:
        name: [container-selinux, k3s-selinux]
- name: Install the policy from a file
  when: not policy.stat.exists and not image.stat.exists and k3s_selinux_rpm is defined
  block:
    - name: Copy the policy RPM
      copy:
        src: "{{ k3s_selinux_rpm }}"
        dest: "{{ layout.data_dir }}/k3s-selinux.rpm"
        mode: "0644"
    - name: Install the policy RPM and its dependencies
      command:
        argv: [yum, --assumeyes, install, "{{ layout.data_dir }}/k3s-selinux.rpm"]
    - name: Remove the policy RPM
      file:
        path: "{{ layout.data_dir }}/k3s-selinux.rpm"
        state: absent
