# Each variable is set by one level and by all the levels below it.
- hosts: all
  gather_facts: false
  vars:
    play_wins: play
    vars_file_wins: play
    role_wins: play
    block_wins: play
    task_wins: play
    included_wins: play
    fact_wins: play
    role_param_wins: play
    include_param_wins: play
    extra_wins: play
  vars_files: [play.vars.yml]
  roles:
    - role: outer
      role_param_wins: role_param
      include_param_wins: role_param
      extra_wins: role_param
- hosts: all
  vars_prompt:
    - {name: asked, default: prompt, private: false}
  vars: {asked: play, ansible_play_name: play}
  environment: {GREETING: hello}
  gather_subset: min
  gather_timeout: 30
  tasks:
    - set_fact: {kept: 1, cacheable: true}
    - set_fact: {log: "{{ log | default([]) + [[asked, ansible_system, ansible_facts.kept, ansible_play_name]] }}"}
    - meta: clear_facts
    - set_fact: {log: "{{ log | default([]) + [[ansible_facts, kept, ansible_system]] }}"}
- hosts: all
  environment: {GREETING: hello}
  tasks:
    - set_fact: {log: "{{ log | default([]) + [[ansible_env.GREETING, ansible_system, hostvars.web1.extra_wins]] }}"}
- hosts: all
  gather_facts: false
  tasks:
    - copy: {dest: "{{ out }}/{{ inventory_hostname }}.json", content: "{{ log | to_json }}"}
