# Agents that have a token of their own must keep it, and must never be given the servers' token.
- name: Look for the agents' token file
  stat:
    path: "{{ layout.config_dir }}/agent-token"
    get_checksum: false
  register: agent_token_file
- name: Check that the inventory has the agent token
  fail:
    msg: >-
      this server has a separate agent token, but the inventory has none. Nothing was changed. Pass it as `agent_token`
      with -e @file
  when: (k3s_has_agent_token | default(false) or agent_token_file.stat.exists) and agent_token is not defined
