from pathlib import Path

from ansible.plugins.lookup import LookupBase

DOCUMENTATION = """
name: greeting
options:
  word:
    default: unset
    vars: [{name: greeting_word}]
"""


class LookupModule(LookupBase):
    def run(self, terms: list[str], variables: dict, **options: str) -> list[str]:
        self.set_options(var_options=variables, direct=options)
        name = Path(self.find_file_in_search_path(variables, "files", terms[0])).read_text().strip()
        word = self._templar.template(self.get_option("word"))
        return [f"{word} {name} from {variables.get('inventory_hostname')}"]
