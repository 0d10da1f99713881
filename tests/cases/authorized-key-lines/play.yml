# Keys are added to a file that was written by hand, and one of them is restricted later.
- hosts: localhost
  gather_facts: false
  vars:
    user: "{{ lookup('pipe', 'id -un') }}"
  tasks:
    - copy:
        dest: "{{ out }}/{{ item }}"
        content: "# team\nssh-rsa AAAA\nssh-ed25519  BBBB   bob  at home\nssh-rsa CCCC carol"
      loop: [untouched, edited]
    - copy: {dest: "{{ out }}/dave.pub", content: "ssh-ed25519 DDDD\n"}
    - authorized_key: {user: "{{ user }}", path: "{{ out }}/untouched", manage_dir: false, key: "{{ item }}"}
      loop: [ssh-rsa AAAA, ssh-ed25519 BBBB bob at home]
    - authorized_key: {user: "{{ user }}", path: "{{ out }}/untouched", manage_dir: false, key: ssh-rsa EEEE, state: absent}
    - &add
      authorized_key: {user: "{{ user }}", path: "{{ out }}/edited", manage_dir: false, key: "file://{{ out }}/dave.pub"}
    - *add
    - authorized_key:
        user: "{{ user }}"
        path: "{{ out }}/edited"
        manage_dir: false
        key: ssh-ed25519 BBBB bob
        key_options: no-pty,from="10.0.0.1"
