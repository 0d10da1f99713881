# Hosts take turns at a shared resource, and a slow job runs in the background.
- hosts: all
  gather_facts: false
  tasks:
    - throttle: 1
      block:
        - shell: mkdir {{ out }}/lock && sleep 0.2 && rmdir {{ out }}/lock
    - shell: until test -e {{ out }}/go; do sleep 0.1; done
      async: 100
      poll: 0
      register: job
      run_once: true
    - {copy: {dest: "{{ out }}/go", content: "go\n"}, run_once: true}
    - async_status: {jid: "{{ job.ansible_job_id }}"}
      register: status
      until: status.finished
      retries: 60
      delay: 1
      run_once: true
