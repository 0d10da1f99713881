# Waits until no server is re-encrypting Secrets. K3s does that in the background, so it outlives an interrupted run. A
# server that is restarted meanwhile abandons the work, and in K3s releases from before March 2026 it then holds the
# only copy of the new key.

- name: Look for encryption keys
  stat:
    path: "{{ layout.data_dir }}/server/cred/encryption-config.json"
    get_checksum: false
  register: encryption_file
# Each server reports only its own stage.
- name: Wait while Secrets are being re-encrypted
  when: encryption_file.stat.exists
  block:
    - name: Wait for the re-encryption of Secrets
      command:
        argv: ["{{ layout.binary }}", secrets-encrypt, status, --output=json, "--data-dir={{ layout.data_dir }}", "--server=https://{{ k3sup_node.supervisor }}"]
      changed_when: false
      failed_when: false
      check_mode: false
      register: reencryption
      until: reencryption.stdout is not search('reencrypt_(active|request)')
      retries: "{{ (k3sup_setting('reencrypt_timeout') | int) // 2 }}"
      delay: 2
  rescue:
    - name: Report the unfinished re-encryption
      fail:
        msg: >-
          K3s on {{ inventory_hostname }} is still re-encrypting Secrets after {{ k3sup_setting('reencrypt_timeout') }}
          s, so no server was restarted. Its log shows the progress or the error. Do not restart it, and keep
          server/cred/encryption-config.json. Run this command again to keep waiting; docs/operations/secrets.md says
          what to do if K3s has given up.
