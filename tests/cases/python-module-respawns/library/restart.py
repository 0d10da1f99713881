#!/usr/bin/python
import sys

from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.common.respawn import has_respawned, respawn_module

module = AnsibleModule(argument_spec={"word": {}})
if not has_respawned():
    respawn_module(sys.executable)
module.warn("restarted")
module.exit_json(word=module.params["word"], respawned=has_respawned())
