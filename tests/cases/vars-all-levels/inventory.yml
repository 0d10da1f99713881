web:
  vars:
    inventory_group_wins: inventory_group
    all_file_wins: inventory_group
    group_file_wins: inventory_group
    inventory_host_wins: inventory_group
    host_file_wins: inventory_group
    play_wins: inventory_group
    vars_file_wins: inventory_group
    role_wins: inventory_group
    block_wins: inventory_group
    task_wins: inventory_group
    included_wins: inventory_group
    fact_wins: inventory_group
    role_param_wins: inventory_group
    include_param_wins: inventory_group
    extra_wins: inventory_group
  hosts:
    web1:
      ansible_system: from the inventory
      inventory_host_wins: inventory_host
      host_file_wins: inventory_host
      play_wins: inventory_host
      vars_file_wins: inventory_host
      role_wins: inventory_host
      block_wins: inventory_host
      task_wins: inventory_host
      included_wins: inventory_host
      fact_wins: inventory_host
      role_param_wins: inventory_host
      include_param_wins: inventory_host
      extra_wins: inventory_host
