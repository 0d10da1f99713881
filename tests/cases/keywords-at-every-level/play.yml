# Each shared keyword works on a play, a role, a block, a task and a handler, here in check mode.
- name: play
  hosts: all
  gather_facts: false
  environment: {LEVEL: play}
  module_defaults: {command: {chdir: /usr}}
  vars: {source: play}
  tags: [wanted]
  collections: [acme.tools]
  ignore_errors: true
  ignore_unreachable: false
  any_errors_fatal: false
  check_mode: false
  diff: false
  no_log: false
  run_once: true
  throttle: 1
  timeout: 60
  connection: local
  port: 22
  remote_user: nobody
  become: false
  become_user: nobody
  become_method: sudo
  become_exe: sudo
  become_flags: -H -S -n
  debugger: never
  tasks:
    - command: sh -c 'echo "$LEVEL {{ source }} $(pwd)" >> {{ out }}/log; exit 1'
- hosts: all
  gather_facts: false
  tags: [wanted]
  roles:
    - name: acme.tools.probe
      environment: {LEVEL: role}
      module_defaults: {command: {chdir: /usr}}
      vars: {source: role}
      tags: [wanted]
      collections: [acme.tools]
      ignore_errors: true
      ignore_unreachable: false
      any_errors_fatal: false
      check_mode: false
      diff: false
      no_log: false
      run_once: true
      throttle: 1
      timeout: 60
      connection: local
      port: 22
      remote_user: nobody
      become: false
      become_user: nobody
      become_method: sudo
      become_exe: sudo
      become_flags: -H -S -n
      debugger: never
      when: source is defined
      delegate_to: localhost
      delegate_facts: false
  tasks:
    - name: block
      environment: {LEVEL: block}
      module_defaults: {command: {chdir: /usr}}
      vars: {source: block}
      tags: [wanted]
      collections: [acme.tools]
      ignore_errors: true
      ignore_unreachable: false
      any_errors_fatal: false
      check_mode: false
      diff: false
      no_log: false
      run_once: true
      throttle: 1
      timeout: 60
      connection: local
      port: 22
      remote_user: nobody
      become: false
      become_user: nobody
      become_method: sudo
      become_exe: sudo
      become_flags: -H -S -n
      debugger: never
      when: source is defined
      delegate_to: localhost
      delegate_facts: false
      block:
        - command: sh -c 'echo "$LEVEL {{ source }} $(pwd)" >> {{ out }}/log; exit 1'
    - name: task
      action: command sh -c 'echo "$LEVEL {{ source }} $(pwd)" >> {{ out }}/log; exit 1'
      environment: {LEVEL: task}
      module_defaults: {command: {chdir: /usr}}
      vars: {source: task}
      tags: [wanted]
      collections: [acme.tools]
      ignore_errors: true
      ignore_unreachable: false
      any_errors_fatal: false
      check_mode: false
      diff: false
      no_log: false
      run_once: true
      throttle: 1
      timeout: 60
      connection: local
      port: 22
      remote_user: nobody
      become: false
      become_user: nobody
      become_method: sudo
      become_exe: sudo
      become_flags: -H -S -n
      debugger: never
      when: source is defined
      delegate_to: localhost
      delegate_facts: false
      args: {strip_empty_ends: true}
      register: result
      loop: [1]
      loop_control: {label: one}
      changed_when: true
      failed_when: result.rc == 1
      until: true
      retries: 1
      delay: 0
      async: 0
      poll: 1
    - {debug: {msg: x}, changed_when: true, notify: topic}
  handlers:
    - name: handler
      listen: topic
      action: command sh -c 'echo "$LEVEL {{ source }} $(pwd)" >> {{ out }}/log; exit 1'
      environment: {LEVEL: handler}
      module_defaults: {command: {chdir: /usr}}
      vars: {source: handler}
      tags: [wanted]
      collections: [acme.tools]
      ignore_errors: true
      ignore_unreachable: false
      any_errors_fatal: false
      check_mode: false
      diff: false
      no_log: false
      run_once: true
      throttle: 1
      timeout: 60
      connection: local
      port: 22
      remote_user: nobody
      become: false
      become_user: nobody
      become_method: sudo
      become_exe: sudo
      become_flags: -H -S -n
      debugger: never
      when: source is defined
      delegate_to: localhost
      delegate_facts: false
      args: {strip_empty_ends: true}
      register: result
      loop: [1]
      loop_control: {label: one}
      changed_when: true
      failed_when: result.rc == 1
      until: true
      retries: 1
      delay: 0
      async: 0
      poll: 1
    - name: local handler
      listen: topic
      local_action: {module: debug, msg: x}
      with_items: [1]
      changed_when: true
      notify: last
    - {name: last, debug: {msg: x}}
