# Plays name groups that are missing, empty, shorter than a range, or called like a host.
- hosts: bastion[0]:idle[-1]:idle[1:]:web[5:]:web[1:9]
  gather_facts: false
  tasks: &record
    - lineinfile: {path: "{{ out }}/plays", line: "{{ ansible_play_hosts | join(' ') }}", create: true}
      run_once: true
- {hosts: w1 replica, gather_facts: false, tasks: *record}
- {hosts: ["web:!w1", replica], gather_facts: false, tasks: *record}
- {hosts: db, gather_facts: false, tasks: *record}
- {hosts: "all:!db", gather_facts: false, tasks: *record}
