#!/usr/bin/python
from ansible.module_utils.basic import AnsibleModule

module = AnsibleModule({"data": {}})
module.exit_json(value=module.params["data"])
