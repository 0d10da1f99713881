# Has the running built-in node perform one stage of a rotation. `rotation` has the task's `name` and the command's `arguments`.

- name: "{{ rotation.name }}"
  command:
    argv: "{{ [layout.binary] + rotation.arguments + ['--data-dir', layout.data_dir, '--server', k3sup_node.supervisor] }}"
