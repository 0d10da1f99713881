# Loops whose items depend on the earlier ones, with every keyword of `loop_control`.
- hosts: all
  gather_facts: false
  vars: {name_of_item: part, detailed: true}
  tasks:
    - command: echo {{ text.stdout | default('') }}{{ item }}
      loop: [a, b, c]
      register: text
      loop_control: {label: "{{ text.stdout }}"}
    - command: echo {{ item }}
      loop: [1, 2, 3]
      register: retry
      when: retry.stdout | default('') != '2'
    - set_fact: {sum: "{{ sum | default(0) + item }}"}
      loop: [1, 2, 3, 4]
      loop_control: {break_when: sum >= 3}
    - set_fact: {times: "{{ times | default([]) + [now(fmt='%s.%f') | float] }}"}
      loop: [1, 2]
      loop_control: {pause: 0.3}
    - debug: {msg: "{{ number }} {{ part }} {{ ansible_loop.keys() | sort | join(',') }}"}
      loop: [x]
      register: extended
      loop_control:
        loop_var: "{{ name_of_item }}"
        index_var: number
        extended: "{{ detailed }}"
        extended_allitems: false
    - copy: {dest: "{{ out }}/{{ item.name }}", content: x}
      check_mode: "{{ item.dry }}"
      loop: [{name: dry, dry: true}, {name: real, dry: false}]
    - block:
        - {fail: {msg: [one, two]}, ignore_errors: "{{ item }}", loop: [true, false], register: failures}
      rescue:
        - {debug: , loop: [], register: empty}
    - copy:
        dest: "{{ out }}/results"
        content: |
          {{ text.results[-1].stdout }} {{ retry.results[2].skip_reason }}
          {{ sum }} {{ times[1] > times[0] + 0.25 }} {{ extended.results[0].msg }}
          {{ failures.results[0].msg | join('+') }} {{ empty.skipped_reason }}
