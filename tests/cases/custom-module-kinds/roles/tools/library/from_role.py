#!/usr/bin/python
from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.site_names import NAME

AnsibleModule({}).exit_json(value=NAME)
