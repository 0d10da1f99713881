# Removes `program` as a load balancer, if site.yml set it up. Restores its previous configuration and its previous
# running and enabled state. Removes the package if site.yml installed it.
- name: Check whether the service is managed
  stat:
    path: "{{ marks }}/loadbalancer-{{ program }}"
  register: marker
- name: Check who installed the package
  stat:
    path: "{{ marks }}/installed-{{ program }}"
  register: installed
- name: Check whether the service ran before
  stat:
    path: "{{ marks }}/ran-{{ program }}"
  register: ran
- name: Check whether the service was enabled before
  stat:
    path: "{{ marks }}/enabled-{{ program }}"
  register: enabled
- name: Stop the service
  service:
    name: "{{ program }}"
    state: stopped
    enabled: false
  when: marker.stat.exists
- name: Remove the configuration
  file:
    path: "{{ config }}"
    state: absent
  when: marker.stat.exists
# The backup outlives the markers, because a repeated run removes the configuration again.
- name: Restore the previous configuration
  command:
    argv: [cp, -p, "{{ config }}.before-k3sup", "{{ config }}"]
    removes: "{{ config }}.before-k3sup"
  when: marker.stat.exists
- name: Start the service if it ran before
  service:
    name: "{{ program }}"
    state: started
  when: marker.stat.exists and ran.stat.exists and not installed.stat.exists
- name: Enable the service if it was enabled before
  service:
    name: "{{ program }}"
    enabled: true
  when: marker.stat.exists and enabled.stat.exists and not installed.stat.exists
- name: Revert the SELinux changes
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
  when: marker.stat.exists and ansible_selinux.status == 'enabled'
- name: Remove the package that k3sup-rs installed
  package:
    name: "{{ program }}"
    state: absent
  when: installed.stat.exists
- name: Remove the marker files
  file:
    path: "{{ marks }}/{{ item }}"
    state: absent
  loop:
    - "installed-{{ program }}"
    - "loadbalancer-{{ program }}"
    - "ran-{{ program }}"
    - "enabled-{{ program }}"
- name: Remove the backup of the previous configuration
  file:
    path: "{{ config }}.before-k3sup"
    state: absent
  when: marker.stat.exists
