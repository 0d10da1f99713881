# Includes have results, run once on request, and fail in a way that a playbook can handle.
- hosts: all
  gather_facts: false
  vars: {wanted: [one, two]}
  tasks:
    - {include_tasks: {file: note.yml, apply: {run_once: true}}, run_once: true, vars: {what: shared}}
    - {include_tasks: note.yml, run_once: true, vars: {what: once}}
    - {include_tasks: note.yml, when: false, register: skipped}
    - {include_tasks: "{{ undefined_name }}", ignore_errors: true, register: broken}
    - {include_tasks: note.yml, loop: "{{ order }}", loop_control: {loop_var: what}, register: looped}
    - set_fact: {log: "{{ log | default([]) + [[skipped.skipped, broken.failed, looped.results | length]] }}"}
    - copy: {dest: "{{ playbook_dir }}/generated.yml", content: "- import_tasks: note.yml\n"}
      run_once: true
    - {include_tasks: generated.yml, vars: {what: generated}}
    - {import_tasks: {file: note.yml}, vars: {what: tagged}, tags: "{{ wanted }}"}
    - import_tasks: defaults.yml
      module_defaults: {set_stats: {per_host: true, aggregate: false}}
    - {include_vars: {dir: values}, ignore_errors: true, register: strict}
    - include_vars:
        dir: values
        depth: 1
        extensions: [yml, cfg]
        ignore_unknown_extensions: true
        ignore_files: [skipped.yml]
        files_matching: "^[a-s]"
        name: loaded
      register: lenient
    - include_vars: {file: more.yml, hash_behaviour: merge}
    - set_fact: {log: "{{ log | default([]) + [[strict.failed, loaded, lenient.ansible_facts, lenient.ansible_included_var_files | map('basename')]] }}"}
    - validate_argument_spec:
        argument_spec: {wanted: {type: int}, given: {type: int}}
        provided_arguments: {given: 1}
        validate_args_context: {type: list}
      register: checked
      ignore_errors: true
    - {pause: {seconds: 1.5, echo: false, prompt: Waiting}, register: paused, run_once: true}
    - assert:
        that:
          - paused.delta >= 1 and paused.start < paused.stop
          - paused.stdout is match('Paused for [0-9.]+ seconds')
          - paused.user_input == '' and not paused.echo
    - {pause: {seconds: 1, minutes: 1}, ignore_errors: true}
    - set_fact: {log: "{{ log | default([]) + [[checked.failed, checked.argument_errors | length, checked.argument_spec_data, checked.validate_args_context]] }}"}
- hosts: all
  gather_facts: false
  tasks:
    - copy: {dest: "{{ out }}/{{ inventory_hostname }}.json", content: "{{ log | to_json }}"}
