# What a playbook can learn from a task: attempts, time limits, background jobs and assertions.
- hosts: all
  gather_facts: false
  vars: {conditions: [1 < 2, 2 < 3]}
  tasks:
    - {command: "true", register: tried, until: tried.attempts == 2, delay: 0.1, changed_when: tried.attempts > 5}
    - {set_fact: {never: 1}, register: local, until: never == 2, retries: 1, delay: 0, ignore_errors: true}
    - {command: "true", register: spent, until: false, retries: 1, delay: 0, failed_when: false}
    - {command: "true", register: invalid, changed_when: nowhere, ignore_errors: true}
    - {command: "true", retries: "{{ nowhere }}", ignore_errors: true}
    - {command: sleep 60, timeout: 1, register: slow, failed_when: false, ignore_errors: true}
    - {wait_for: {timeout: 60}, timeout: 1, register: waited, ignore_errors: true}
    - {shell: echo out; echo err >&2, async: 60, poll: 0, register: job}
    - async_status: {jid: "{{ job.ansible_job_id }}"}
      register: status
      until: status.finished
      retries: 60
      delay: 1
    - {async_status: {jid: "{{ job.ansible_job_id }}", mode: cleanup}, register: cleaned}
    - {file: {path: "{{ out }}/later", state: directory}, async: 60, poll: 0, register: quick}
    - {async_status: {jid: "{{ quick.ansible_job_id }}"}, register: made, until: made.finished, retries: 60, delay: 1}
    - assert: {that: [nowhere is defined, nowhere > 1], fail_msg: unset, quiet: true}
      register: first_false
      ignore_errors: true
    - {assert: {that: "{{ conditions }}", success_msg: all hold}, register: supplied}
    - {debug: {msg: a, var: b}, register: both, ignore_errors: true}
    - {debug: {msg: hidden, verbosity: 3}, register: quiet}
    - set_fact: key_value="a\x41\tb" cacheable=true
    - copy:
        dest: "{{ out }}/results"
        content: |
          {{ tried.attempts }} {{ tried.changed }} {{ local.failed }} {{ 'nowhere' in invalid.changed_when_result }}
          {{ spent.failed }} {{ slow.failed }} {{ slow.timedout.period }} {{ waited.timedout.period }}
          {{ status.started }} {{ status.stdout }} {{ status.stderr }} {{ cleaned.erased is string }} {{ made.state }}
          {{ first_false.msg }} {{ first_false.assertion }} {{ supplied.msg }}
          {{ both.failed }} {{ quiet.skipped_reason }} {{ key_value }}
