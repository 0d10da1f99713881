# A Python module restarts itself under another interpreter, as apt and dnf do to find their bindings.
- hosts: all
  gather_facts: false
  tasks:
    - restart: {word: hello}
      register: result
    - copy:
        dest: "{{ out }}/result"
        content: "{{ result.word }} {{ result.respawned }} {{ result.warnings }}\n"
        mode: "0644"
