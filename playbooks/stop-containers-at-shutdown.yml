# systemd would signal K3s's containers only after the network is down, and then wait for 90 seconds. This transient unit
# acts only at a shutdown, after K3s has stopped. The built-in node stops its containers itself.

- name: Prepare the stop of the containers
  import_tasks: record-stop-requests.yml
  when: distribution == 'k3s'
- name: Arrange for the containers to stop at the shutdown
  command:
    argv: [sh, -s, "{{ layout.service }}", "{% include 'stop-containers-timeout.j2' %}"]
    stdin: |
      [ -d /run/systemd/system ] || exit 0
      cat >/run/k3sup-stop-containers.sh <<'END'
      [ "$(systemctl is-system-running)" = stopping ] || exit 0
      {% include 'stop-containers.sh.j2' %}

      END
      systemctl stop k3sup-stop-containers.service 2>/dev/null
      systemd-run --quiet --collect --unit k3sup-stop-containers --remain-after-exit -p "Before=$1.service" \
          -p 'After=network-online.target remote-fs.target' -p "TimeoutStopSec=$(($2 + 30))" \
          -p "ExecStop=/bin/sh /run/k3sup-stop-containers.sh $2" --description 'Containers of K3s' /bin/true
  when: distribution == 'k3s' and role != 'loadbalancer' and not ansible_facts.lab_root
