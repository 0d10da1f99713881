//! Runs modules that are not built in: Ansible's Python modules, or modules next to the playbook,
//! executed on the host.
//!
//! The Ansible code that they import is uploaded once, as archives. Each task is then one process
//! that receives the module and its arguments on standard input.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use k3sup_rs_protocol::{Change, ChangeResult, CommandSpec, FileContent, Output, Read};
use k3sup_rs_template::plain_text;
use parking_lot::Mutex;
use serde_json::{Map, Value as Json, json};

use crate::modules::host_commands::{outputs, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, PythonModule, module_spec, no_reads,
    path_read,
};

/// The timeout of a module in milliseconds (one day).
const TIMEOUT_MS: u64 = 24 * 3600 * 1000;

/// A script that finds Python and runs the program. Its arguments are the interpreter from the
/// inventory, which may be a command line, the program, and the program's arguments.
const LAUNCH_SCRIPT: &str = r#"
python=$1
shift
case $python in
  "" | auto | auto_*) ;;
  *) [ -x "$python" ] && exec "$python" -c "$@"; exec $python -c "$@" ;;
esac
for python in python3 /usr/bin/python3 /usr/libexec/platform-python python; do
  command -v "$python" >/dev/null 2>&1 && exec "$python" -c "$@"
done
echo "no Python on the host" >&2
exit 127
"#;

/// The last line that [`LAUNCH_SCRIPT`] prints if it finds no interpreter.
const NO_PYTHON: &str = "no Python on the host";

/// Runs a module as Ansible does: as `__main__`, with its arguments where `AnsibleModule` expects
/// them.
///
/// A module that restarts itself under another interpreter, as `apt` and `dnf` do, imports itself
/// from `_modlib_path`. That directory is created only when the module asks for it.
const PROGRAM: &str = r"
import atexit, base64, json, os, shutil, sys, tempfile, types
sent = json.load(sys.stdin)
sys.stdin = open(os.devnull)
try:
    os.getcwd()
except OSError:
    os.chdir('/')
paths = sent['paths']
if sent['archives']:
    place = tempfile.mkdtemp()
    atexit.register(shutil.rmtree, place, True)
    for number, archive in enumerate(sent['archives']):
        paths.append(os.path.join(place, '%d.zip' % number))
        with open(paths[-1], 'wb') as file:
            file.write(base64.b64decode(archive))
sys.path[:] = paths + [path for path in sys.path if path not in ('', '.')]
from ansible.module_utils import basic
basic._ANSIBLE_ARGS = json.dumps({'ANSIBLE_MODULE_ARGS': sent['args']}).encode()
basic._ANSIBLE_PROFILE = 'legacy'
main = types.ModuleType('__main__')
main.__file__ = sent['name'] + '.py'
main.__package__ = sent['package']
def unpack(attribute):
    if attribute != '_modlib_path':
        raise AttributeError(attribute)
    import zipfile
    library = tempfile.mkdtemp()
    atexit.register(shutil.rmtree, library, True)
    for path in paths:
        zipfile.ZipFile(path).extractall(library)
    path = os.path.join(library, *sent['fqn'].split('.')) + '.py'
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, 'wb') as file:
        file.write(sent['source'].encode())
    return library
main._module_fqn, main.__getattr__ = sent['fqn'], unpack
sys.modules['__main__'] = main
sys.argv = [main.__file__]
exec(compile(sent['source'], main.__file__, 'exec'), main.__dict__)
";

/// A script that runs a command with the path of a file that contains the module's arguments.
const ARGS_FILE_SCRIPT: &str = r#"
args=$(mktemp) || exit 1
trap 'rm -f "$args"' EXIT
cat >"$args"
"$@" "$args"
"#;

/// Runs a Python program that does not use Ansible's libraries.
const PLAIN_PROGRAM: &str =
    "import runpy, sys; del sys.argv[0]; runpy.run_path(sys.argv[0], run_name='__main__')";

/// The specs of the modules that are not built in, by name.
static EXTERNAL_SPECS: Mutex<BTreeMap<String, &'static ModuleSpec>> = Mutex::new(BTreeMap::new());

/// Returns the spec of the module `name`, which is not built in. The module is located only when it
/// is used.
pub fn external_module(name: &str) -> &'static ModuleSpec {
    let mut specs = EXTERNAL_SPECS.lock();
    if let Some(spec) = specs.get(name) {
        return spec;
    }
    // Leak the spec: their number is bounded by the modules that playbooks name.
    let name: &'static str = Box::leak(name.to_owned().into_boxed_str());
    let spec =
        ModuleSpec { any_key: true, conclude, ..module_spec(name, &[], &[], no_reads, plan) };
    let spec: &'static ModuleSpec = Box::leak(Box::new(spec));
    specs.insert(name.to_owned(), spec);
    spec
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let Some(module) = &input.python else {
        return Err(PlanError::failed(
            "the module is not built in, and no Python module of that name was found",
        ));
    };
    let mut plan = ModulePlan::default();
    if module.archives.is_empty() {
        if input.check {
            plan.skipped = Some("the module cannot predict its changes in check mode".to_owned());
            return Ok(plan);
        }
        plan.change(
            Change::Run(args_file_command(input, module)),
            "running an external module, whose changes cannot be predicted",
        );
        return Ok(plan);
    }
    if input.check {
        // In check mode, a module that supports it only reads. Other modules report that they were
        // skipped.
        let archives: Vec<String> =
            module.archives.iter().map(|archive| STANDARD.encode(&archive.bytes)).collect();
        let read = Read::Command(python_command(input, module, &[], &archives));
        let output = host_state.output(&read)?;
        let mut result = Map::new();
        parse_result(&mut result, output);
        plan.changed = result.get("changed").and_then(Json::as_bool);
        plan.failed = (result.get("failed") == Some(&Json::Bool(true))).then(|| {
            result.get("msg").and_then(Json::as_str).unwrap_or("the module failed").to_owned()
        });
        plan.skipped = (result.get("skipped") == Some(&Json::Bool(true)))
            .then(|| "the module does not support check mode".to_owned());
        if let Some(Json::Object(facts)) = result.get("ansible_facts") {
            plan.facts.clone_from(facts);
        }
        plan.result = result;
        return Ok(plan);
    }
    let directory = host_state.expand_path(input, "~/.cache/k3sup-rs/python")?;
    let archive_paths: Vec<String> = module
        .archives
        .iter()
        .map(|archive| format!("{directory}/{}.zip", archive.sha256))
        .collect();
    host_state.require_reads(archive_paths.iter().map(|path| path_read(path, true)))?;
    for (archive, path) in module.archives.iter().zip(&archive_paths) {
        let existing_hash = host_state.path(path, true)?.and_then(|facts| facts.sha256.as_ref());
        if existing_hash == Some(&archive.sha256) {
            continue;
        }
        if plan.changes.is_empty() {
            let path = directory.clone();
            plan.changes.push(Change::MakeDirectory {
                path,
                mode: 0o700,
                owner: None,
                group: None,
            });
        }
        plan.changes.push(Change::PutFile {
            path: path.clone(),
            content: FileContent::Bytes(archive.bytes.clone()),
            mode: 0o600,
            owner: None,
            group: None,
            backup: false,
            validate: Vec::new(),
        });
    }
    let run = python_command(input, module, &archive_paths, &[]);
    plan.change(Change::Run(run), "running a Python module, whose changes cannot be predicted");
    Ok(plan)
}

/// Returns the task's arguments with those that Ansible passes to every module.
fn module_arguments(input: &ModuleInput, module: &PythonModule) -> Map<String, Json> {
    let mut args = input.args.clone();
    let internal_args = json!({
        "_ansible_check_mode": input.check,
        "_ansible_diff": input.diff,
        "_ansible_verbosity": input.verbosity,
        "_ansible_version": module.version,
        "_ansible_module_name": module.name,
        // Otherwise the module writes its arguments to the host's system log.
        "_ansible_no_log": true,
        "_ansible_debug": false,
        "_ansible_syslog_facility": "LOG_USER",
        "_ansible_selinux_special_fs": ["fuse", "nfs", "vboxsf", "ramfs", "9p", "vfat"],
        "_ansible_keep_remote_files": false,
        "_ansible_remote_tmp": "~/.ansible/tmp",
        "_ansible_shell_executable": "/bin/sh",
    });
    args.extend(internal_args.as_object().cloned().unwrap_or_default());
    args
}

/// Returns the command line that runs the Python code `program` with the host's interpreter.
fn python_argv<'a>(input: &'a ModuleInput, program: &'a str) -> [&'a str; 6] {
    let interpreter = input.interpreter.as_deref().unwrap_or_default();
    ["/bin/sh", "-c", LAUNCH_SCRIPT, "python", interpreter, program]
}

/// Builds the command that runs `module`, with its imports in `paths` or `archives`.
fn python_command(
    input: &ModuleInput,
    module: &PythonModule,
    paths: &[String],
    archives: &[String],
) -> CommandSpec {
    let package = if module.package.is_empty() { "ansible.modules" } else { &module.package };
    let fqn = format!("{package}.{}", module.name.rsplit('.').next().unwrap_or_default());
    let payload = json!({
        "name": module.name,
        "package": package,
        "fqn": fqn,
        "source": String::from_utf8_lossy(&module.source),
        "args": module_arguments(input, module),
        "paths": paths,
        "archives": archives,
    });
    CommandSpec {
        argv: python_argv(input, PROGRAM).map(str::to_owned).to_vec(),
        stdin: Some(Bytes::from(payload.to_string())),
        env: input.environment.clone(),
        timeout_ms: TIMEOUT_MS,
        ..CommandSpec::default()
    }
}

/// Builds the command for a module that does not use Ansible's libraries. The module receives a
/// file with its arguments: JSON if it is a binary or contains `WANT_JSON`, otherwise `key=value`
/// pairs. On the host, `%s` is replaced by the path of the uploaded module.
fn args_file_command(input: &ModuleInput, module: &PythonModule) -> CommandSpec {
    let arguments = module_arguments(input, module);
    let is_binary = module.source.contains(&0);
    let source = String::from_utf8_lossy(if is_binary { b"" } else { &module.source });
    let args = if is_binary || source.contains("WANT_JSON") {
        Json::Object(arguments).to_string()
    } else {
        let format_pair = |(key, value): (&String, &Json)| {
            format!("{}={}", shell_words::quote(key), shell_words::quote(&plain_text(value)))
        };
        arguments.iter().map(format_pair).collect::<Vec<_>>().join(" ")
    };
    let mut argv = vec!["/bin/sh", "-c", ARGS_FILE_SCRIPT, "sh"];
    // The conventional `#!/usr/bin/python` stands for the host's interpreter.
    if source.lines().next().is_some_and(|line| line.trim_end().ends_with("/python")) {
        argv.extend(python_argv(input, PLAIN_PROGRAM));
    }
    CommandSpec {
        argv: argv.into_iter().chain(["%s"]).map(str::to_owned).collect(),
        stdin: Some(Bytes::from(args)),
        env: input.environment.clone(),
        timeout_ms: TIMEOUT_MS,
        script: Some(module.source.clone()),
        ..CommandSpec::default()
    }
}

fn conclude(_: &ModuleInput, result: &mut Map<String, Json>, change_results: &[ChangeResult]) {
    if let Some(output) = outputs(change_results).next_back() {
        parse_result(result, output);
    }
}

/// Parses a module's result, the JSON object at the end of its output.
fn parse_result(result: &mut Map<String, Json>, output: &Output) {
    let stdout_text = text(&output.stdout);
    let starts = stdout_text
        .match_indices('{')
        .filter(|(index, _)| *index == 0 || stdout_text.as_bytes().get(index - 1) == Some(&b'\n'));
    let parsed = starts.into_iter().find_map(|(index, _)| {
        let rest = stdout_text.get(index..)?;
        serde_json::Deserializer::from_str(rest).into_iter::<Map<String, Json>>().next()?.ok()
    });
    let Some(mut parsed) = parsed else {
        let stderr_text = text(&output.stderr);
        let last = stderr_text.lines().last().unwrap_or_default();
        let reason = match output.status {
            127 if last == NO_PYTHON => {
                "the module requires Python, which the host does not have: install \
                     python3 on the host"
                    .to_owned()
            }
            _ if last.contains("No module named 'ansible_collections.") => {
                format!("{last}: install that collection on the control node with `ansible-galaxy`")
            }
            _ => format!("the module exited without a result: {last}"),
        };
        result.insert("msg".to_owned(), reason.into());
        result.insert("module_stdout".to_owned(), stdout_text.into());
        result.insert("module_stderr".to_owned(), stderr_text.into());
        result.insert("rc".to_owned(), output.status.into());
        result.insert("failed".to_owned(), true.into());
        return;
    };
    parsed.remove("invocation");
    // Since 2.19, a module's warnings are structured events.
    for warning in parsed.get_mut("warnings").and_then(Json::as_array_mut).into_iter().flatten() {
        if let Some(message) = warning.pointer("/event/msg").cloned() {
            *warning = message;
        }
    }
    if let Some(message) =
        parsed.get("exception").and_then(|error| error.pointer("/event/msg")).cloned()
    {
        parsed.entry("msg").or_insert(message);
    }
    parsed.entry("changed").or_insert(Json::Bool(false));
    for name in ["stdout", "stderr"] {
        let lines = parsed.get(name).and_then(Json::as_str);
        let lines = lines.map(|text| Json::from(text.lines().collect::<Vec<_>>()));
        if let Some(lines) = lines {
            parsed.entry(format!("{name}_lines")).or_insert(lines);
        }
    }
    result.extend(parsed);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed_result(stdout: &'static str, stderr: &'static str, status: i32) -> Map<String, Json> {
        let mut result = Map::new();
        let (stdout, stderr) = (stdout.into(), stderr.into());
        parse_result(&mut result, &Output { stdout, stderr, status, ..Output::default() });
        result
    }

    #[test]
    fn result_is_extracted_from_noisy_output() {
        let noisy =
            "a warning {of a library}\n\n{\"greeting\": \"hello\", \"invocation\": {}}\nbye\n";
        let result = parsed_result(noisy, "", 0);
        assert_eq!((&result["greeting"], &result["changed"]), (&"hello".into(), &false.into()));
        assert!(!result.contains_key("invocation"));
        assert!(LAUNCH_SCRIPT.contains(NO_PYTHON));
        let none = parsed_result("", "no Python on the host\n", 127);
        assert!(none["msg"].as_str().unwrap().contains("install python3"));
        let broken = parsed_result("", "Traceback\nImportError: No module named docker\n", 1);
        assert!(broken["msg"].as_str().unwrap().ends_with("No module named docker"));
    }

    #[test]
    fn structured_warnings_and_errors_become_text() {
        let stdout =
            r#"{"warnings": [{"event": {"msg": "old"}}], "exception": {"event": {"msg": "bad"}}}"#;
        let result = parsed_result(stdout, "", 1);
        assert_eq!((&result["warnings"], &result["msg"]), (&json!(["old"]), &json!("bad")));
    }

    #[test]
    fn external_module_specs_are_interned() {
        let first = external_module("community.docker.docker_container");
        assert!(std::ptr::eq(first, external_module("community.docker.docker_container")));
        assert!(first.any_key);
    }
}
