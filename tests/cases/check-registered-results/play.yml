# A preview continues with the results of the tasks that it skips.
- hosts: localhost
  gather_facts: false
  tasks:
    - {command: echo probe, register: probe, changed_when: false}
    - {command: {cmd: echo build, creates: "{{ out }}/built"}, register: build}
    - {shell: "echo {{ item }}", loop: [a], register: looped}
    - {wait_for: {path: "{{ out }}/built"}, register: waited}
    - set_fact:
        seen: "{{ [probe is skipped, probe.rc, probe.stdout, build is changed, looped.results[0].rc, waited is skipped] }}"
    - copy: {dest: "{{ out }}/seen.json", content: "{{ seen | to_json }}"}
      check_mode: false
