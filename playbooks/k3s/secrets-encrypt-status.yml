# Finds out how the cluster stores its Secrets, once no re-encryption is running. Sets, on every server:
#   encryption_server   the control-plane server with the newest keys; it runs all `k3s secrets-encrypt` commands
#   encryption          that server's `k3s secrets-encrypt status`
#   encryption_nodes    for each server: name, answers, status, checksum, modified, has_keys
#   encryption_in_sync  whether all servers have the same key file
#
# With `encryption_may_be_pending`, a server may be between `k3s secrets-encrypt enable` and its restart. Its status
# then fails.

- name: Require all servers
  fail:
    msg: >-
      cannot reach {{ groups.servers | difference(ansible_play_hosts) | join(', ') }}. Every server must load the
      encryption keys, and that one may hold the newest. Bring it back or `k3sup-rs remove` it, then run this command
      again.
  run_once: true
  when: groups.servers | difference(ansible_play_hosts) | length > 0
- name: Wait for a running re-encryption
  import_tasks: k3s/reencryption-wait.yml

- name: Inspect this server's encryption
  vars:
    key_path: "{{ layout.data_dir }}/server/cred/encryption-config.json"
    # K3s keeps the stage in an annotation of the server's Node, and only on control-plane nodes.
    answers: "{{ inventory_hostname in (servers | selectattr('api') | map(attribute='name')) and not k3s_config['disable-agent'] | default(false) | bool }}"
  block:
    - name: Hash the key file
      stat:
        path: "{{ key_path }}"
        checksum_algorithm: sha256
      register: key_file
    - name: Check whether the key file has a key
      command:
        argv: [grep, -qs, '"keys"', "{{ key_path }}"]
      changed_when: false
      failed_when: false
      check_mode: false
      register: key_search
    - name: Read the encryption status
      vars:
        may_fail: "{{ (encryption_may_be_pending | default(false) or ansible_check_mode) and key_file.stat.exists and key_search.rc != 0 }}"
      command:
        argv: ["{{ layout.binary }}", secrets-encrypt, status, --output=json, "--data-dir={{ layout.data_dir }}", "--server=https://{{ k3sup_node.supervisor }}"]
      changed_when: false
      check_mode: false
      register: status_output
      # K3s names the cause, a missing annotation, only in its log.
      failed_when: status_output.rc != 0 and not (may_fail and 'error ID' in status_output.stderr)
      # A server that has just started annotates its Node a moment later.
      until: status_output.rc == 0 or (may_fail and 'error ID' in status_output.stderr)
      retries: 15
      delay: 2
      when: answers
    - name: Record this server's encryption
      set_fact:
        encryption_node:
          name: "{{ inventory_hostname }}"
          answers: "{{ answers }}"
          status: "{{ status_output.stdout | from_json if answers and status_output.rc == 0 else {} }}"
          checksum: "{{ key_file.stat.checksum | default('') }}"
          modified: "{{ key_file.stat.mtime | default(0) }}"
          has_keys: "{{ key_search.rc == 0 }}"

- name: Check that the last key rotation was completed
  command:
    argv: [grep, -qs, "{{ encryption_node.checksum }}", "{{ layout.data_dir }}/server/cred/encryption-state.json"]
  changed_when: false
  failed_when: false
  check_mode: false
  register: recorded_hash
  when: encryption_node.status.enable | default(false)
- name: Refuse to continue an abandoned key rotation
  fail:
    msg: >-
      K3s on {{ inventory_hostname }} did not complete its last key rotation (stage {{ encryption_node.status.stage }}),
      so some Secrets may need the old key and some the new one. Another rotation could discard a key that is in use, so
      none was started and no further server was restarted. Keep server/cred/encryption-config.json, and complete the
      rotation as docs/operations/secrets.md describes.
  when: encryption_node.status | k3sup.is_rotation_abandoned(recorded_hash.rc | default(1) == 0)

- name: Collect the encryption of all servers
  set_fact:
    encryption_nodes: "{{ groups.servers | map('extract', hostvars, 'encryption_node') | list }}"
- name: Require a server that manages encryption
  fail:
    msg: >-
      K3s manages encryption keys only on a server that runs both the API server and a kubelet, and the cluster has
      none.
  run_once: true
  when: encryption_nodes | k3sup.key_server is none
- name: Choose the server that manages encryption
  set_fact:
    encryption_server: "{{ encryption_nodes | k3sup.key_server }}"
  when: encryption_server is not defined
- name: Record the cluster's encryption
  set_fact:
    encryption: "{{ (encryption_nodes | selectattr('name', 'equalto', encryption_server) | first).status }}"
    encryption_in_sync: "{{ encryption_nodes | k3sup.keys_in_sync }}"
