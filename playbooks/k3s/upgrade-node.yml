# Another K3s for a host's node; see upgrade-node.yml. An agent's work is moved elsewhere first.

- name: Is an upgrade under way
  stat:
    path: "{{ layout.binary }}.upgrading"
    get_checksum: false
  register: under_way
- name: Download a release
  import_tasks: k3s/download.yml
  when: k3s_source.url | length > 0
- name: K3s is another
  copy:
    src: "{{ k3s_source.binary }}"
    dest: "{{ layout.binary }}"
    mode: "0755"
  check_mode: true
  register: own
  when: k3s_source.binary | length > 0
- name: The downloaded K3s is another
  copy:
    remote_src: true
    src: "{{ layout.binary }}-{{ k3s_source.version }}"
    dest: "{{ layout.binary }}"
    mode: "0755"
  check_mode: true
  register: given
  when: k3s_source.url | length > 0 and (release.stat.exists or not ansible_check_mode)
- name: Is there something to do
  set_fact:
    k3s_upgrades: "{{ own.changed or given.changed or under_way.stat.exists or (k3s_source.url | length > 0 and given is skipped) }}"
- name: The others can do without it
  member:
    state: spare
    node: "{{ inventory_hostname }}"
    timeout: 120
  when: role == 'server' and k3s_upgrades
- name: Another leads
  member:
    state: follower
    node: "{{ inventory_hostname }}"
  when: role == 'server' and k3s_upgrades
- name: Upgrade
  when: k3s_upgrades
  block:
    - name: Move its work elsewhere
      command:
        argv:
          - "{{ hostvars[doors | first].layout.binary }}"
          - kubectl
          - --cache-dir=/dev/null
          - --kubeconfig
          - "{{ hostvars[doors | first].layout.config_dir }}/k3s.yaml"
          - drain
          - "{{ node_name }}"
          - --ignore-daemonsets
          - --delete-emptydir-data
          - "--timeout={{ drain_timeout | default('120s') }}"
        timeout: 600
      delegate_to: "{{ doors | first }}"
      when: role == 'agent' and drain | default(true) | bool
    - name: Keep the previous binary
      copy:
        remote_src: true
        src: "{{ layout.binary }}"
        dest: "{{ layout.binary }}.previous"
        mode: "0755"
      when: not under_way.stat.exists
    - name: An upgrade is under way
      file:
        path: "{{ layout.binary }}.upgrading"
        state: touch
        access_time: preserve
        modification_time: preserve
        mode: "0600"
    - name: K3s
      copy:
        src: "{{ k3s_source.binary }}"
        dest: "{{ layout.binary }}"
        mode: "0755"
        validate: "%s --version"
      when: k3s_source.binary | length > 0
    - name: The downloaded K3s
      copy:
        remote_src: true
        src: "{{ layout.binary }}-{{ k3s_source.version }}"
        dest: "{{ layout.binary }}"
        mode: "0755"
        validate: "%s --version"
      when: given is not skipped
    - name: Restart
      service:
        name: "{{ layout.service }}"
        state: restarted
        timeout: "{{ k3s_start_timeout | default(300) }}"
    - name: Ready
      ready:
        timeout: "{{ k3s_start_timeout | default(300) }}"
    - name: Votes, and has caught up
      member:
        state: caught_up
        node: "{{ inventory_hostname }}"
        timeout: 300
      when: role == 'server'
    - name: It gets work again
      command:
        argv:
          - "{{ hostvars[doors | first].layout.binary }}"
          - kubectl
          - --cache-dir=/dev/null
          - --kubeconfig
          - "{{ hostvars[doors | first].layout.config_dir }}/k3s.yaml"
          - uncordon
          - "{{ node_name }}"
      delegate_to: "{{ doors | first }}"
      when: role == 'agent' and drain | default(true) | bool
    - name: The upgrade is over
      file:
        path: "{{ layout.binary }}.upgrading"
        state: absent
  rescue:
    - name: Is there a previous binary
      stat:
        path: "{{ layout.binary }}.previous"
        get_checksum: false
      register: previous
    - name: Which K3s is there, and which one was
      command:
        argv: ["{{ item }}", --version]
      loop: ["{{ layout.binary }}", "{{ layout.binary }}.previous"]
      register: said
      changed_when: false
      failed_when: false
      when: previous.stat.exists and role == 'server' and datastore_endpoint is not defined
    # etcd does not start on what a newer minor of it has written. The mark stays: when this is run again, it is tried again.
    - name: There is a way back
      fail:
        msg: >-
          {{ inventory_hostname }} does not come up with the new K3s and cannot go back: {{ refusal }}. No other node was touched after it. Mend what
          its log says, or name a newer release of the same minor, and run `k3sup-rs up`; `k3sup-rs replace {{ inventory_hostname }}` gives it fresh data
      vars:
        refusal: >-
          {{ said.results[0].stdout | default('') | k3s_data_refusal(said.results[1].stdout | default('')) }}
      when: said is not skipped and refusal | length > 0
    - name: Put the previous binary back
      copy:
        remote_src: true
        src: "{{ layout.binary }}.previous"
        dest: "{{ layout.binary }}"
        mode: "0755"
      register: back
      when: previous.stat.exists
    - name: Restart with the previous binary
      service:
        name: "{{ layout.service }}"
        state: restarted
      when: back.changed
    - name: Ready with the previous binary
      ready:
        timeout: 120
      when: back.changed
    - name: It gets work again after all
      command:
        argv:
          - "{{ hostvars[doors | first].layout.binary }}"
          - kubectl
          - --cache-dir=/dev/null
          - --kubeconfig
          - "{{ hostvars[doors | first].layout.config_dir }}/k3s.yaml"
          - uncordon
          - "{{ node_name }}"
      delegate_to: "{{ doors | first }}"
      when: role == 'agent' and drain | default(true) | bool
    - name: No upgrade is under way
      file:
        path: "{{ layout.binary }}.upgrading"
        state: absent
    - name: The upgrade failed
      fail:
        msg: "{{ inventory_hostname }} does not come up with the new K3s; it runs the previous one again, and no other node was touched after it"
