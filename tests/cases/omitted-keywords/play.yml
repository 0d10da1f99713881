# `omit` falls back to the enclosing keyword, but not to the module's defaults.
- hosts: all
  gather_facts: false
  vars: {private: {mode: "0600"}}
  module_defaults:
    ansible.builtin.copy: {mode: "0640"}
    file: "{{ private }}"
  tasks:
    - ignore_errors: true
      check_mode: true
      block:
        - {fail: , ignore_errors: "{{ omit }}"}
        - {copy: {dest: "{{ out }}/dry", content: x}, check_mode: "{{ omit }}"}
    - copy: {dest: "{{ out }}/default", content: x, mode: "{{ omit }}"}
    - {copy: {dest: "{{ out }}/supplied", content: x}, args: "{{ private }}"}
    - {copy: {dest: "{{ out }}/own", content: x, mode: "0604"}, args: {mode: "0600"}}
    - file: {path: "{{ out }}/touched", state: touch}
