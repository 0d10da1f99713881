# Ends the pods of a stopped node, which would otherwise keep running.

- name: Stop the pods
  command:
    argv: ["{{ layout.bin_dir }}/k3sup-killall.sh"]
    removes: "{{ layout.bin_dir }}/k3sup-killall.sh"
