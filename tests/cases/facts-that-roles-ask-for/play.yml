# Defaults of roles depend on facts that few people know.
- hosts: all
  tasks:
    - assert:
        that:
          - ansible_fips is boolean
          - ansible_is_chroot is boolean
          - ansible_memory_mb.real.total == ansible_memtotal_mb
          - ansible_effective_user_id == ansible_user_uid
          - ansible_userspace_bits == '64'
          - ansible_facts.ansible_local is mapping
          - ansible_devices is mapping and ansible_lsb is mapping
          - ansible_loadavg['5m'] is number
          - ansible_product_uuid is string
          - ansible_distribution_file_path is file and ansible_distribution_file_parsed
