# Runs a project's custom filter, test and lookup plugins. Each request and each response is one line of JSON.
import importlib.util
import json
import os
import sys

FORMS = {"filter": ("FilterModule", "filters"), "test": ("TestModule", "tests")}


def module(path):
    spec = importlib.util.spec_from_file_location("plugin_" + os.path.basename(path)[:-3], path)
    loaded = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(loaded)
    return loaded


def files(directory, kind):
    for place in (directory, "."):
        folder = os.path.join(place, kind + "_plugins")
        if os.path.isdir(folder):
            for name in sorted(os.listdir(folder)):
                if name.endswith(".py") and not name.startswith("_"):
                    yield os.path.join(folder, name)


def own(directory):
    found = {"filter": {}, "test": {}, "lookup": {}}
    for kind, (form, method) in FORMS.items():
        for path in files(directory, kind):
            for name, call in getattr(module(path), form)().__getattribute__(method)().items():
                found[kind].setdefault(name, call)
    for path in files(directory, "lookup"):
        made = getattr(module(path), "LookupModule")
        found["lookup"].setdefault(
            os.path.basename(path)[:-3], lambda *terms, made=made, **named: made().run(list(terms), {}, **named)
        )
    return found


def of_collection(kind, name):
    """Returns a plugin from an installed collection, or None if ansible-core is missing or cannot load it."""
    if name.count(".") < 2:
        return None
    try:
        from ansible.plugins import loader
        loader.init_plugin_loader()
        if kind == "lookup":
            made = loader.lookup_loader.get(name)
            return made and (lambda *terms, **named: made.run(list(terms), {}, **named))
        plugin = getattr(loader, kind + "_loader").get(name)
        return plugin and plugin.j2_function
    except Exception:
        return None


def plain(value):
    if isinstance(value, (str, int, float, bool, type(None))):
        return value
    if isinstance(value, dict):
        return {str(key): plain(item) for key, item in value.items()}
    if hasattr(value, "__iter__"):
        return [plain(item) for item in value]
    return str(value)


def main():
    answers = os.fdopen(os.dup(1), "w")
    # Redirect stdout to stderr, so that a plugin's output is not mistaken for a response.
    os.dup2(2, 1)
    plugins = None
    for line in sys.stdin:
        asked = json.loads(line)
        try:
            plugins = plugins or own(asked["directory"])
            known = plugins[asked["kind"]]
            if asked["name"] not in known:
                known[asked["name"]] = of_collection(asked["kind"], asked["name"])
            call = known[asked["name"]]
            if "arguments" in asked:
                answer = {"value": plain(call(*asked["arguments"], **asked["named"]))}
            else:
                answer = {"value": call is not None}
        except Exception as error:
            answer = {"error": f"{type(error).__name__}: {error}"}
        answers.write(json.dumps(answer) + "\n")
        answers.flush()


main()
