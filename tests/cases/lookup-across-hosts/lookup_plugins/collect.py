from typing import Any

from ansible.plugins.lookup import LookupBase


class LookupModule(LookupBase):
    def run(self, terms: list[str], variables: Any = None, **kwargs: Any) -> list[Any]:
        hosts, found = variables["hostvars"], []
        for name in hosts:
            raw = {**hosts.raw_get(name), "hostvars": hosts}
            rendered = self._templar.copy_with_new_env(available_variables=raw).template(raw[terms[0]])
            found.append([hosts[name][terms[0]], rendered, raw["zone"], "absent" in hosts])
        return found
