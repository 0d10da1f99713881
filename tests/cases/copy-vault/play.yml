# Encrypted files are decrypted on their way to the host, unless `decrypt` is false.
- hosts: all
  gather_facts: false
  tasks:
    - copy: {src: secrets/key, dest: "{{ out }}/key"}
    - copy: {src: secrets/key, dest: "{{ out }}/encrypted", decrypt: false}
    - copy: {src: secrets, dest: "{{ out }}"}
    - template: {src: password.j2, dest: "{{ out }}/password"}
    - assemble: {src: secrets, dest: "{{ out }}/assembled", remote_src: false, decrypt: true}
    - unarchive: {src: keys.tar.gz, dest: "{{ out }}", decrypt: true}
    - script: write.sh {{ out }}/written
    # The script must not be decrypted and run. Ansible documents this argument, but refuses it.
    - script: {cmd: "write.sh {{ out }}/not-decrypted", decrypt: false}
      ignore_errors: true
      changed_when: false
