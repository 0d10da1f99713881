# Moves the ports from the load balancer `other`, if it was in use, to `program`, which is already installed and
# configured.
- name: Look for the previous load balancer
  stat:
    path: "{{ marks }}/loadbalancer-{{ other }}"
  register: other_marker
- name: Switch the load balancer
  when: other_marker.stat.exists
  block:
    - name: Stop the previous load balancer
      service:
        name: "{{ other }}"
        state: stopped
        enabled: false
      register: other_stopped
    - name: Start the new load balancer
      service:
        name: "{{ program }}"
        state: restarted
      when: other_stopped is changed
  rescue:
    - name: Stop the new load balancer
      service:
        name: "{{ program }}"
        state: stopped
        enabled: false
    - name: Start the previous load balancer again
      service:
        name: "{{ other }}"
        state: started
        enabled: true
    - name: Report the failed switch
      fail:
        msg: >-
          the step "{{ ansible_failed_task.name }}" failed on {{ inventory_hostname }}; {{ other }} is the load balancer
          again
