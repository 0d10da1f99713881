- set_fact:
    fact_wins: fact
    role_param_wins: fact
    include_param_wins: fact
    extra_wins: fact
- include_vars: included.yml
- include_tasks: report.yml
  vars:
    include_param_wins: include_param
    extra_wins: include_param
