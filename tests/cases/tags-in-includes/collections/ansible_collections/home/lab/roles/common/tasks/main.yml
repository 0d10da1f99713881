- copy: {dest: "{{ out }}/{{ ansible_parent_role_names[0] }}", content: "installed\n"}
  tags: ["{{ ansible_parent_role_names[0] | replace(ansible_collection_name ~ '.', '') }}_install"]
  notify: "{{ ansible_parent_role_names[0] }} : Reload PROXY"
