- name: Reload {{ 'proxy' | upper }}
  copy: {dest: "{{ out }}/reloaded", content: "proxy\n"}
