# Takes away what looked at the host and changed it. Whoever looks again pushes it again.

- name: Remove the executor
  file:
    path: "{{ ansible_facts.executor_cache }}"
    state: absent
  when: ansible_facts.executor_cache
  changed_when: false
- name: Remove the directory that was made for it, if nothing else is in it
  command:
    argv:
      - rmdir
      - "{{ ansible_facts.executor_cache | dirname }}"
  when: ansible_facts.executor_cache and (ansible_facts.executor_cache | dirname | basename) == '.cache'
  changed_when: false
  failed_when: false
