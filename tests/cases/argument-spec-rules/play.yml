# Roles describe their options loosely or strictly, and users give values of all types.
- hosts: localhost
  gather_facts: false
  vars:
    levels: [low, high]
    peers: [{address: a}]
    level: high
    pair: {a: {}, b: {aliases: [c]}}
    samples:
      untyped mapping: [{}, {a: 1}]
      list as path: [{type: path}, [a]]
      whole float: [{type: int}, "2.0"]
      fraction: [{type: int}, 2.5]
      boolean as list: [{type: list}, true]
      required none: [{required: true}, null]
      none with default: [{type: list, default: []}, null]
      optional none: [{type: int}, null]
      unquoted yes: [{choices: ["yes", "no"]}, true]
      split choices: [{type: list, choices: [a, b]}, "a,b"]
      split elements: [{type: list, elements: int}, "1,x"]
      size: [{type: bytes}, 2M]
      no size: [{type: bytes}, much]
      pairs: [{type: dict, options: "{{ pair }}"}, "a='x y', c=2"]
      other key: [{type: dict, options: "{{ pair }}"}, {z: 1}]
      exclusive: [{type: dict, options: "{{ pair }}", mutually_exclusive: [[a, b]]}, {a: 1, b: 2}]
      together: [{type: dict, options: "{{ pair }}", required_together: [[a, b]]}, {a: 1}]
      together by alias: [{type: dict, options: "{{ pair }}", required_together: [[a, b]]}, {a: 1, c: 2}]
      one of: [{type: dict, options: "{{ pair }}", apply_defaults: true, required_one_of: [[a, b]]}, null]
      if: [{type: list, elements: dict, options: "{{ pair }}", required_if: [[a, x, [b]]]}, [{a: x}]]
      by: [{type: dict, options: "{{ pair }}", required_by: {a: b}}, {a: 1}]
  roles: [router]
  tasks:
    - validate_argument_spec:
        argument_spec: {option: "{{ samples[item][0] }}"}
        provided_arguments: {option: "{{ samples[item][1] }}"}
      loop: "{{ samples | list }}"
      register: checked
      ignore_errors: true
    - copy:
        dest: "{{ out }}/rejected"
        content: "{% for it in checked.results %}{{ it.item }}: {{ it is failed }}\n{% endfor %}"
