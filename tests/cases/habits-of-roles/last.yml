- copy:
    dest: "{{ out }}/said"
    content: "{{ word }} {{ limits }} {{ dry is skipped }} {{ hostvars.new.ansible_ssh_port }}\n"
- file: {path: "{{ out }}/below", state: directory}
- file: {src: ../said, path: "{{ out }}/below/link", state: link, mode: "0640"}
