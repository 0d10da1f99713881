#!/usr/bin/python
from ansible.module_utils.basic import AnsibleModule
from ..module_utils.names import NAME

AnsibleModule({}).exit_json(value=NAME)
