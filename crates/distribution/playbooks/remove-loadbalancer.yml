# Takes `program` away as a load balancer, if site.yml made it one: the configuration that was there comes back, and it runs, now and after
# a boot, as it did before; a package that came with site.yml goes.
- name: Was it made a load balancer
  stat:
    path: "{{ marks }}/loadbalancer-{{ program }}"
  register: mark
- name: Did it come with that
  stat:
    path: "{{ marks }}/installed-{{ program }}"
  register: installed
- name: Did it run before
  stat:
    path: "{{ marks }}/ran-{{ program }}"
  register: ran
- name: Did it start at a boot
  stat:
    path: "{{ marks }}/enabled-{{ program }}"
  register: enabled
- name: Stop it
  service:
    name: "{{ program }}"
    state: stopped
    enabled: false
  when: mark.stat.exists
- name: Its configuration goes
  file:
    path: "{{ config }}"
    state: absent
  when: mark.stat.exists
- name: The configuration that was there comes back
  command:
    argv: [mv, "{{ config }}.before-k3sup", "{{ config }}"]
    removes: "{{ config }}.before-k3sup"
  when: mark.stat.exists
- name: It runs as before
  service:
    name: "{{ program }}"
    state: started
  when: mark.stat.exists and ran.stat.exists and not installed.stat.exists
- name: It starts at a boot as before
  service:
    name: "{{ program }}"
    enabled: true
  when: mark.stat.exists and enabled.stat.exists and not installed.stat.exists
- name: SELinux forbids again what it forbade
  command:
    argv:
      - sh
      - -c
      - |
        for mark in "$1"*; do
            while read -r kind name; do
                case $kind in
                switch) setsebool -P "$name" off ;;
                port) semanage port --delete --proto tcp "$name" ;;
                esac
            done <"$mark"
            rm -f "$mark"
        done
      - sh
      - "{{ marks }}/selinux-{{ program }}"
  when: mark.stat.exists and ansible_selinux.status == 'enabled'
- name: A package that came with it goes
  package:
    name: "{{ program }}"
    state: absent
  when: installed.stat.exists
- name: Marks
  file:
    path: "{{ marks }}/{{ item }}"
    state: absent
  loop:
    - "installed-{{ program }}"
    - "loadbalancer-{{ program }}"
    - "ran-{{ program }}"
    - "enabled-{{ program }}"
