# A file is fetched to a path that is a link, as ~/.kube/config often is. The link stays.
- hosts: localhost
  gather_facts: false
  tasks:
    - copy: {content: "{{ item }}\n", dest: "{{ out }}/{{ item }}", mode: "0600"}
      loop: [source, existing]
    - file: {src: "{{ item }}", dest: "{{ out }}/to-{{ item }}", state: link, force: true, follow: false}
      loop: [existing, missing]
    - &fetch
      fetch: {src: "{{ out }}/source", dest: "{{ out }}/to-{{ item }}", flat: true}
      loop: [existing, missing]
    - *fetch
