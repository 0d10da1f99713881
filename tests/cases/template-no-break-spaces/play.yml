# Templates typed on a keyboard that puts a no-break space (U+00A0) after braces and bars.
- hosts: localhost
  gather_facts: false
  vars:
    zone: lab.test
    label: '{{ zone | regex_replace("(\w+)\..*", "\1") }}'
  tasks:
    - template: {src: zone.j2, dest: "{{ out }}/zone", mode: "0644"}
      when: zone | length > 0
