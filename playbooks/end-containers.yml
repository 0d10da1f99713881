# Gives the containers of a stopped node the time to end, which a killall script does not. A node that was not Ready has
# not been drained, so its applications may still be writing.

- name: Let the containers end
  command:
    argv: [sh, -s, "{% include 'stop-containers-timeout.j2' %}"]
    stdin: "{% include 'stop-containers.sh.j2' %}"
  when: not ansible_facts.lab_root
  changed_when: false
  # The killall script deals with whatever is left.
  failed_when: false
  register: k3sup_ended_containers
- name: Name the containers that were killed
  debug:
    msg: >-
      warning: these programs had not ended {% include 'stop-containers-timeout.j2' %} s after their stop signal, and were killed:
      {{ k3sup_ended_containers.stdout_lines | unique | join(', ') }}. If you keep their data, check it before you use it again
  when: k3sup_ended_containers.stdout_lines | default([]) | length > 0
