- vars:
    block_wins: block
    task_wins: block
    included_wins: block
    fact_wins: block
    role_param_wins: block
    include_param_wins: block
    extra_wins: block
  block:
    - set_fact:
        log:
          - "{{ defaults_wins }}"
          - "{{ inventory_group_wins }}"
          - "{{ all_file_wins }}"
          - "{{ group_file_wins }}"
          - "{{ inventory_host_wins }}"
          - "{{ host_file_wins }}"
          - "{{ play_wins }}"
          - "{{ vars_file_wins }}"
          - "{{ role_wins }}"
          - "{{ block_wins }}"
          - "{{ task_wins }}"
          - "{{ included_wins }}"
          - "{{ fact_wins }}"
          - "{{ role_param_wins }}"
          - "{{ include_param_wins }}"
          - "{{ extra_wins }}"
      vars:
        task_wins: task
        included_wins: task
        fact_wins: task
        role_param_wins: task
        include_param_wins: task
        extra_wins: task
