# Twenty typical tasks: directories, files, templates, a command, a service. deploy.py does the same with pyinfra.
- name: Notes
  hosts: web
  vars:
    owner: www-data
    port: 8080
    workers: 4
    words: [alpha, beta, gamma, delta]
  tasks:
    - name: Settings directory
      file: {path: /etc/notes, state: directory, owner: root, group: "{{ owner }}", mode: "0750"}
    - name: Release directory
      file: {path: /srv/notes/v1, state: directory, owner: "{{ owner }}", group: "{{ owner }}", mode: "0755"}
    - name: Site directory
      file: {path: /srv/notes/shared, state: directory, owner: "{{ owner }}", group: "{{ owner }}", mode: "0755"}
    - name: Log directory
      file: {path: /var/log/notes, state: directory, owner: "{{ owner }}", group: "{{ owner }}", mode: "0750"}
    - name: Page
      copy: {src: index.html, dest: /srv/notes/v1/index.html, owner: "{{ owner }}", group: "{{ owner }}", mode: "0644"}
    - name: Style
      copy: {src: style.css, dest: /srv/notes/v1/style.css, owner: "{{ owner }}", group: "{{ owner }}", mode: "0644"}
    - name: What robots may read
      copy: {content: "User-agent: *\nDisallow: /drafts/\n", dest: /srv/notes/v1/robots.txt, owner: "{{ owner }}", group: "{{ owner }}", mode: "0644"}
    - name: Version
      copy: {content: "1\n", dest: /srv/notes/v1/version, owner: "{{ owner }}", group: "{{ owner }}", mode: "0644"}
    - name: Present release
      file: {src: /srv/notes/v1, dest: /srv/notes/current, state: link}
    - name: Settings
      template: {src: notes.conf.j2, dest: /etc/notes/notes.conf, owner: root, group: "{{ owner }}", mode: "0640"}
      notify: restart notes
    - name: Environment
      template: {src: notes.env.j2, dest: /etc/notes/notes.env, owner: root, group: root, mode: "0600"}
      notify: restart notes
    - name: Hosts of the site
      template: {src: peers.j2, dest: /etc/notes/peers, owner: root, group: "{{ owner }}", mode: "0640"}
      notify: restart notes
    - name: About this host
      template: {src: about.html.j2, dest: /srv/notes/v1/about.html, owner: "{{ owner }}", group: "{{ owner }}", mode: "0644"}
    - name: Log rotation
      copy: {src: rotation, dest: /etc/notes/rotation, owner: root, group: root, mode: "0644"}
    - name: Greeting
      template: {src: motd.j2, dest: /etc/motd, owner: root, group: root, mode: "0644"}
    - name: Limits
      copy: {content: "{{ owner }} soft nofile 65536\n{{ owner }} hard nofile 65536\n", dest: /etc/notes/limits.conf, owner: root, group: root, mode: "0644"}
    - name: Program
      copy: {src: notes, dest: /usr/local/bin/notes, owner: root, group: root, mode: "0755"}
      notify: restart notes
    - name: Unit
      template: {src: notes.service.j2, dest: /etc/systemd/system/notes.service, owner: root, group: root, mode: "0644"}
      notify: restart notes
    - name: First entry
      command: {cmd: cp /srv/notes/v1/version /var/log/notes/first, creates: /var/log/notes/first}
    - name: Service
      systemd: {name: notes, state: started, enabled: true, daemon_reload: true}
  handlers:
    - name: restart notes
      systemd: {name: notes, state: restarted}
