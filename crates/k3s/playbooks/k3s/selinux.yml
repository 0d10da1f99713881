# The policy without which SELinux keeps K3s's containers from working, from where K3s's own installer takes it; or, for hosts without a way
# out, from a file on this machine. Its file says that it is there, whoever put it there.
- name: K3s's policy for SELinux
  stat:
    path: /usr/share/selinux/packages/k3s.pp
    get_checksum: false
  register: policy
- name: Is the system an image that takes no packages
  stat:
    path: /run/ostree-booted
    get_checksum: false
  register: image
- name: Install it
  when: not policy.stat.exists and not image.stat.exists and k3s_selinux_rpm is not defined
  block:
    - name: Where it comes from
      copy:
        content: |
          [rancher-k3s-common-stable]
          name=Rancher K3s Common (stable)
          baseurl={{ k3s_selinux_url | default('https://rpm.rancher.io/k3s/stable/common/centos/' ~ release ~ '/noarch') }}
          enabled=1
          gpgcheck=1
          repo_gpgcheck=0
          gpgkey={{ k3s_selinux_key | default('https://rpm.rancher.io/public.key') }}
        dest: /etc/yum.repos.d/rancher-k3s-common.repo
        mode: "0644"
      vars:
        # Fedora's and Amazon's numbers are higher, and they take the one for 8; all others the newest.
        major: "{{ ansible_distribution_major_version | int }}"
        release: "{{ 7 if major | int == 7 else 8 if major | int == 8 or major | int > 36 else 9 }}"
    - name: The policy
      package:
        name: [container-selinux, k3s-selinux]
- name: Install it from a file
  when: not policy.stat.exists and not image.stat.exists and k3s_selinux_rpm is defined
  block:
    - name: The file
      copy:
        src: "{{ k3s_selinux_rpm }}"
        dest: "{{ layout.data_dir }}/k3s-selinux.rpm"
        mode: "0644"
    - name: The policy, with what it needs
      command:
        argv: [yum, --assumeyes, install, "{{ layout.data_dir }}/k3s-selinux.rpm"]
    - name: The file is not needed any more
      file:
        path: "{{ layout.data_dir }}/k3s-selinux.rpm"
        state: absent
