# Ends what `stop` has begun, through this server. The service k3sup-resume may be doing the same.

- name: Prepare the access to the API
  import_tasks: api-access.yml
- name: Lift the cordons and wait for the applications
  command:
    argv: [/proc/self/exe, host-task, resume-applications, "{{ admin_kubeconfig }}", "{{ k3sup_resume_timeout }}", "{{ kubectl_binary }}"]
  vars:
    k3sup_resume_timeout: "{{ [k3sup_setting('drain_ready_timeout') | int, 60] | min if k3sup_lacks_nodes | default(false) else k3sup_setting('drain_ready_timeout') }}"
  register: resumption
  changed_when: false
- name: Require the applications
  fail:
    msg: "the nodes run, but {{ resumption.stdout }}; run `k3sup-rs doctor` for the cause"
  when: resumption.stdout | default('') | length > 0
