# Fails if the previous K3s cannot start, because etcd does not open data that a newer minor version has written.

- name: Check that etcd can be downgraded
  when: distribution == 'k3s' and role == 'server' and datastore_endpoint is not defined
  vars:
    refusal: "{{ version_outputs.results[0].stdout | default('') | k3s_data_refusal(version_outputs.results[1].stdout | default('')) }}"
  block:
    - name: Read the new and the previous version
      command:
        argv: ["{{ item }}", --version]
      loop: ["{{ layout.binary }}", "{{ layout.binary }}.previous"]
      register: version_outputs
      changed_when: false
      failed_when: false
    - name: Refuse to downgrade etcd
      fail:
        msg: "{{ refusal }}"
      when: refusal | length > 0
