# Optional flags are written as an `if` without `else`, and collected later.
- hosts: localhost
  gather_facts: false
  vars:
    quiet: "{{ '-q' if false }}"
    alias: "{{ quiet }}"
    flags: ["{{ '-v' if true }}", "{{ quiet }}"]
    inline: "{{ ['-a' if false, '-b'] }}"
    named: {quiet: "{{ '-q' if false }}"}
  tasks:
    - copy:
        dest: "{{ out }}/flags"
        content: |
          run {{ quiet }}{{ alias }}{{ named.quiet }} {{ 'x' ~ quiet }}
          {{ flags | select | list }} {{ flags | select('defined') | list }} {{ flags | join(',') }}
          {{ inline | select | list }} {{ quiet | map('upper') | list }}
          {{ quiet is defined }} {{ not quiet }} {{ quiet | length }} {{ quiet | trim }} {{ quiet | default('d', true) }}
    - {debug: {msg: "{{ [misspelled] | select | list }}"}, ignore_errors: true}
    - {set_fact: {stored: "{{ quiet }}"}, ignore_errors: true}
