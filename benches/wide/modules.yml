# The arguments of each module. NUMBER differs between tasks, so that each makes a change where the module can.
tasks:
  add_host: {name: addedNUMBER}
  alternatives: {name: wideNUMBER, link: /srv/wide/linkNUMBER, path: /bin/true}
  apt: {name: rsync}
  apt_repository: {repo: "deb file:/srv/wide/NUMBER ./", filename: wide, update_cache: false, state: absent}
  assemble: {src: /srv/wide/parts, dest: /srv/wide/NUMBER}
  assert: {that: NUMBER > 0}
  authorized_key:
    user: root
    path: /srv/wide/keys/authorized
    key: ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAANUMBER
  blockinfile: {path: /srv/wide/blocks, create: true, marker: "# {mark} NUMBER", block: text}
  command: "true"
  copy: {dest: /srv/wide/NUMBER, content: text}
  cron: {name: jobNUMBER, job: "true", month: "2", day: "31"}
  debug: {msg: "{{ inventory_hostname }}"}
  fetch: {src: /srv/wide/parts/1, dest: fetched/NUMBER, flat: true}
  file: {path: /srv/wide/NUMBER, state: directory}
  find: {paths: /etc, recurse: true, patterns: "*.conf"}
  gather_facts:
  get_url: {url: "http://127.0.0.1:8000/parts/1", dest: /srv/wide/NUMBER}
  getent: {database: passwd}
  git: {repo: /srv/wide/repository, dest: /srv/wide/NUMBER}
  group: {name: wideNUMBER}
  group_by: {key: wideNUMBER}
  hostname: {name: web1}
  import_role: {name: small}
  import_tasks: roles/small/tasks/main.yml
  include_role: {name: small}
  include_tasks: roles/small/tasks/main.yml
  include_vars: values.yml
  ini_file: {path: /srv/wide/ini, section: main, option: keyNUMBER, value: text}
  iptables: {chain: FORWARD, protocol: tcp, destination_port: "NUMBER", jump: ACCEPT}
  known_hosts:
    path: /srv/wide/known_hosts
    name: hostNUMBER
    key: hostNUMBER ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAANUMBER
  lineinfile: {path: /srv/wide/lines, create: true, line: lineNUMBER}
  meta: flush_handlers
  mount: {path: /srv/wide/NUMBER, src: tmpfs, fstype: tmpfs, fstab: /srv/wide/fstab, state: present}
  package: {name: rsync}
  package_facts:
  ping:
  raw: "true"
  replace: {path: /srv/wide/parts/2, regexp: '\A\d+', replace: "NUMBER"}
  script: script.sh
  service: {name: cron, state: started}
  service_facts:
  set_fact: {valueNUMBER: text}
  set_stats: {data: {count: 1}}
  setup:
  shell: echo NUMBER | cat
  slurp: {src: /srv/wide/parts/1}
  stat: {path: /srv/wide/parts/1}
  synchronize: {src: roles/, dest: /srv/wide/NUMBER, use_ssh_args: true}
  sysctl: {name: wide.keyNUMBER, value: "1", sysctl_file: /srv/wide/sysctl.conf, reload: false}
  systemd: {name: cron, state: started, enabled: true}
  tempfile: {path: /srv/wide}
  template: {src: template.j2, dest: /srv/wide/NUMBER}
  timezone: {name: Etc/UTC}
  unarchive: {src: /srv/wide/parts.tar, dest: /srv/wide/keys, remote_src: true}
  uri: {url: "http://127.0.0.1:8000/parts/1"}
  user: {name: wideNUMBER, create_home: false}
  validate_argument_spec: {argument_spec: {inventory_hostname: {type: str}}}
  wait_for: {port: 22}
  wait_for_connection:

# The files beside the playbook.
files:
  roles/small/tasks/main.yml: "- debug: {msg: text}\n"
  script.sh: "#!/bin/sh\ntrue\n"
  template.j2: "{% for number in range(50) %}{{ inventory_hostname }} {{ number }}\n{% endfor %}"
  values.yml: "value: text\n"

omitted:
  apt_key: It needs a signed repository.
  async_status: It only waits.
  authorities: &commands The commands use it.
  binary: *commands
  dnf: &other It needs another distribution.
  dnf5: *other
  fail: It ends the play.
  firewalld: *other
  k3sup_kernel: *commands
  k3sup_query: *commands
  kube_maintenance: *commands
  kube_manifests: *commands
  kube_nodes: *commands
  kube_object: *commands
  member: *commands
  modprobe: &kernel It would change the machine's kernel.
  node_disruption: *commands
  pacman: *other
  pause: It only waits.
  pod_probe: It needs a kubelet.
  ready: *commands
  reboot: It only waits.
  rpm_key: *other
  seboolean: *other
  selinux: *other
  systemd_service: It is `systemd`.
  token: *commands
  ufw: *kernel
  yum: *other
  yum_repository: *other
