# Removes the executor, the program that inspects and changes the host. The next command uploads it again.

- name: Remove the executor
  file:
    path: "{{ ansible_facts.executor_cache }}"
    state: absent
  when: ansible_facts.executor_cache
  changed_when: false
- name: Remove the cache directory if it is empty
  command:
    argv:
      - rmdir
      - "{{ ansible_facts.executor_cache | dirname }}"
  when: ansible_facts.executor_cache and (ansible_facts.executor_cache | dirname | basename) == '.cache'
  changed_when: false
  failed_when: false
