# Has the running built-in node perform one stage of a rotation. `k3sup_rotation` has the task's `name` and the command's `arguments`.

- name: "{{ k3sup_rotation.name }}"
  command:
    argv: "{{ [layout.binary] + k3sup_rotation.arguments + ['--data-dir', layout.data_dir, '--server', k3sup_node.supervisor] }}"
