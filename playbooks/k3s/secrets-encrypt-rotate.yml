# One server generates a new key and re-encrypts every Secret. Needs secrets-encrypt-status.yml.
#
# If the servers have different keys, an earlier rotation has finished but its restarts have not. Only those remain.

- name: Decide whether a new key is needed
  set_fact:
    encryption_rotates: "{{ encryption | k3sup.encryption_state(encryption_in_sync) in ['prepared', 'encrypted'] }}"
    encryption_previous_key: "{{ encryption.activekey | default('') }}"
- name: Resume the earlier rotation
  debug:
    msg: The servers have different keys. Completing the earlier rotation instead of starting a new one.
  run_once: true
  when: not encryption_rotates and encryption.enable | default(false)
- name: Rotate the key
  when: encryption_rotates
  block:
    - name: Generate a new key and re-encrypt all Secrets
      command:
        argv: ["{{ layout.binary }}", secrets-encrypt, rotate-keys, "--data-dir={{ layout.data_dir }}", "--server=https://{{ k3sup_node.supervisor }}"]
        timeout: 180
      register: rotated
      # With many Secrets the command times out, and the server carries on.
      failed_when: rotated.rc != 0 and rotated.stderr is not search('[Tt]imeout|deadline exceeded')
      when: inventory_hostname == encryption_server
