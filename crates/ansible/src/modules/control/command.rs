//! The `command`, `shell`, `raw` and `script` modules, which run a program. They always report
//! "changed", unless `creates`, `removes` or `changed_when` overrides that.
//!
//! A secret in the arguments or environment is refused unless `ones_own` is set, which means that
//! the playbook is user-supplied instead of built in.

use bytes::Bytes;
use k3sup_rs_cluster::protocol::{Change, ChangeResult, CommandSpec, Output, Read, ReadResult};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::args::text;
use crate::modules::files::times;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, unexpected_response,
};
use crate::template::plain_text;

/// The default `timeout` in seconds (one day), after which a command is killed.
const TIMEOUT_SECONDS_DEFAULT: u64 = 24 * 3600;

pub(crate) static COMMAND: ModuleSpec = ModuleSpec {
    free_form: Some("cmd"),
    conclude,
    ..module_spec(
        "command",
        &[
            "cmd",
            "_raw_params",
            "argv",
            "chdir",
            "creates",
            "removes",
            "stdin",
            "stdin_add_newline",
            "strip_empty_ends",
            "expand_argument_vars",
            "timeout",
            "warn",
        ],
        &["cmd|argv|_raw_params"],
        observe,
        plan_command,
    )
};

pub(crate) static SHELL: ModuleSpec = ModuleSpec {
    free_form: Some("cmd"),
    conclude,
    ..module_spec(
        "shell",
        &[
            "cmd",
            "_raw_params",
            "chdir",
            "creates",
            "removes",
            "stdin",
            "stdin_add_newline",
            "strip_empty_ends",
            "executable",
            "timeout",
            "warn",
        ],
        &["cmd|_raw_params"],
        observe,
        plan_shell,
    )
};

pub(crate) static RAW: ModuleSpec = ModuleSpec {
    free_form: Some("cmd"),
    conclude: conclude_untrimmed,
    ..module_spec(
        "raw",
        &["cmd", "_raw_params", "executable"],
        &["cmd|_raw_params"],
        observe,
        plan_shell,
    )
};

pub(crate) static SCRIPT: ModuleSpec = ModuleSpec {
    free_form: Some("cmd"),
    conclude: conclude_untrimmed,
    ..module_spec(
        "script",
        &["cmd", "_raw_params", "chdir", "creates", "removes", "executable", "decrypt"],
        &["cmd|_raw_params"],
        observe,
        script,
    )
};

#[derive(Deserialize)]
struct Args {
    #[serde(alias = "_raw_params")]
    cmd: Option<String>,
    argv: Option<Vec<String>>,
    chdir: Option<String>,
    creates: Option<String>,
    removes: Option<String>,
    stdin: Option<String>,
    stdin_add_newline: Option<bool>,
    expand_argument_vars: Option<bool>,
    timeout: Option<u64>,
    executable: Option<String>,
}

/// The command to run and its `cmd` value in the result.
struct CommandInvocation {
    spec: CommandSpec,
    cmd: Json,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let patterns = [text(args, &["creates"]), text(args, &["removes"])];
    let absolute = patterns.into_iter().flatten().filter(|path| path.starts_with('/'));
    absolute.map(|pattern| Read::Glob { pattern: pattern.to_owned() }).collect()
}

fn plan_command(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let argv = match (&args.cmd, &args.argv) {
        (Some(cmd), None) => shell_words::split(cmd).map_err(|error| {
            PlanError::failed(format!("cannot parse the command into arguments: {error}"))
        })?,
        (None, Some(list)) => list.clone(),
        _ => return Err(PlanError::failed("specify either `cmd` or `argv`")),
    };
    if argv.first().is_none_or(String::is_empty) {
        return Err(PlanError::failed("the command is empty"));
    }
    let cmd = argv.clone().into();
    let expand = args.expand_argument_vars.unwrap_or(true);
    plan(
        input,
        host_state,
        args,
        CommandInvocation { cmd, spec: CommandSpec { argv, expand, ..CommandSpec::default() } },
    )
}

fn plan_shell(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let line = args.cmd.clone().unwrap_or_default();
    if line.trim().is_empty() {
        return Err(PlanError::failed("the command is empty"));
    }
    let program = args.executable.clone().unwrap_or_else(|| "/bin/sh".to_owned());
    let cmd = line.as_str().into();
    let argv = vec![program, "-c".to_owned(), line];
    plan(
        input,
        host_state,
        args,
        CommandInvocation { cmd, spec: CommandSpec { argv, ..CommandSpec::default() } },
    )
}

fn script(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let line = args.cmd.clone().unwrap_or_default();
    let Some(content) = &input.content else {
        return Err(PlanError::failed("the script is too large to send in one request"));
    };
    // As in Ansible, the shell parses the script's arguments, which exclude the script name. On the
    // host, `%s` is replaced by the path of the uploaded script.
    let arguments = split_script_line(&line).1;
    let line = match &args.executable {
        Some(program) => format!("exec {program} \"$0\" {arguments}"),
        None => format!("exec \"$0\" {arguments}"),
    };
    let argv = ["/bin/sh", "-c", &line, "%s"].map(str::to_owned).to_vec();
    let spec = CommandSpec { argv, script: Some(content.clone()), ..CommandSpec::default() };
    plan(input, host_state, args, CommandInvocation { cmd: Json::Null, spec })
}

/// Splits the free-form line of `script` into the script path and its arguments.
pub fn split_script_line(line: &str) -> (String, &str) {
    let line = line.trim();
    let mut quote = None;
    let end = line.char_indices().find(|(_, c)| match (quote, c) {
        (None, '"' | '\'') => {
            quote = Some(*c);
            false
        }
        (Some(open), c) if open == *c => {
            quote = None;
            false
        }
        (None, c) => c.is_whitespace(),
        _ => false,
    });
    let (name, rest) = line.split_at(end.map_or(line.len(), |(index, _)| index));
    (name.trim_matches(['"', '\'']).to_owned(), rest.trim_start())
}

fn plan(
    input: &ModuleInput,
    host_state: &HostState,
    args: Args,
    invocation: CommandInvocation,
) -> Result<ModulePlan, PlanError> {
    let mut plan = ModulePlan::default();
    let secret =
        ["cmd", "argv", "_raw_params", "environment"].iter().any(|key| input.is_secret(key));
    if secret && !input.ones_own {
        return Err(PlanError::failed(
            "a secret in a command's arguments or environment is visible to all users on \
                 the host; pass it through `stdin` or a file",
        ));
    }
    plan.set_result("cmd", invocation.cmd);
    let cwd = args.chdir.as_deref().map(|path| host_state.expand_path(input, path)).transpose()?;
    for (pattern, must_exist) in [(&args.creates, false), (&args.removes, true)] {
        let Some(pattern) = pattern else { continue };
        if glob_matches(input, host_state, pattern, cwd.as_deref())? != must_exist {
            let condition = if must_exist { "does not exist" } else { "exists" };
            let skipped = format!("skipped, since {pattern} {condition}");
            plan.set_result("stdout_lines", vec![skipped.as_str()]);
            plan.set_result("stdout", skipped);
            plan.set_result("stderr", "");
            plan.set_result("stderr_lines", Vec::<Json>::new());
            plan.set_result("msg", format!("Did not run command since '{pattern}' {condition}"));
            plan.set_result("rc", 0);
            return Ok(plan);
        }
    }
    let newline = args.stdin_add_newline.unwrap_or(true);
    let stdin = args.stdin.map(|text| Bytes::from(text + if newline { "\n" } else { "" }));
    let reason = match &args.creates {
        Some(path) => format!("{path} does not exist"),
        None => "a command always runs".to_owned(),
    };
    let timeout_ms = args.timeout.unwrap_or(TIMEOUT_SECONDS_DEFAULT) * 1000;
    let env = input.environment.clone();
    plan.change(
        Change::Run(CommandSpec { stdin, env, cwd, timeout_ms, ..invocation.spec }),
        reason,
    );
    Ok(plan)
}

/// Returns whether any path matches `pattern`, which may be relative to the command's working
/// directory.
fn glob_matches(
    input: &ModuleInput,
    host_state: &HostState,
    pattern: &str,
    cwd: Option<&str>,
) -> Result<bool, PlanError> {
    let mut pattern = host_state.expand_user(input, pattern)?;
    if let (false, Some(cwd)) = (pattern.starts_with('/'), cwd) {
        pattern = format!("{}/{pattern}", cwd.trim_end_matches('/'));
    }
    let pattern = host_state.absolute_path(input, &pattern)?;
    match host_state.get(&Read::Glob { pattern })? {
        ReadResult::Names(names) => Ok(names.as_ref().is_some_and(|names| !names.is_empty())),
        other => Err(unexpected_response(other)),
    }
}

pub(crate) fn conclude(
    input: &ModuleInput,
    result: &mut Map<String, Json>,
    change_results: &[ChangeResult],
) {
    let strip_empty_ends = text_or_empty(input.args.get("strip_empty_ends")).to_lowercase();
    set_exit_result(result, change_results, matches!(strip_empty_ends.as_str(), "false" | "no"));
}

/// Builds the result for modules whose output is not trimmed.
fn conclude_untrimmed(
    _: &ModuleInput,
    result: &mut Map<String, Json>,
    change_results: &[ChangeResult],
) {
    set_exit_result(result, change_results, true);
}

fn text_or_empty(value: Option<&Json>) -> String {
    value.map(plain_text).unwrap_or_default()
}

/// Adds a program's output and exit status to the result under Ansible's keys. With
/// `keep_newlines`, trailing newlines are kept.
fn set_exit_result(
    result: &mut Map<String, Json>,
    change_results: &[ChangeResult],
    keep_newlines: bool,
) {
    let output = change_results.iter().find_map(|change_results| match change_results {
        ChangeResult::Output(output) => Some(output),
        _ => None,
    });
    let Some(output) = output else { return };
    set_output_result(result, output, keep_newlines);
    if output.timed_out {
        result.insert("msg".to_owned(), "the command timed out and was killed".into());
        result.insert("changed".to_owned(), false.into());
        result.insert("failed".to_owned(), true.into());
    } else if output.status != 0 {
        result.insert("msg".to_owned(), "non-zero return code".into());
        result.insert("failed".to_owned(), true.into());
    } else {
        result.entry("msg").or_insert_with(|| "".into());
    }
}

fn set_output_result(result: &mut Map<String, Json>, output: &Output, keep_newlines: bool) {
    let mut set = |key: &str, value: Json| result.insert(key.to_owned(), value);
    set("rc", output.status.into());
    for (name, bytes) in [("stdout", &output.stdout), ("stderr", &output.stderr)] {
        let text = String::from_utf8_lossy(bytes);
        let text = if keep_newlines { &*text } else { text.trim_end_matches(['\r', '\n']) };
        set(name, text.into());
        set(&format!("{name}_lines"), text.lines().collect::<Vec<_>>().into());
    }
    set("start", times::format_timestamp(output.began_unix_us).into());
    set("end", times::format_timestamp(output.began_unix_us + output.took_us).into());
    set("delta", times::format_duration(output.took_us).into());
    if output.truncated {
        set("truncated", true.into());
    }
}

#[cfg(test)]
mod tests {
    use super::split_script_line;

    #[test]
    fn script_path_is_split_from_arguments() {
        for (line, name, arguments) in [
            ("note.sh /out \"two words\"", "note.sh", "/out \"two words\""),
            ("'my script.sh' x", "my script.sh", "x"),
            ("a.sh", "a.sh", ""),
        ] {
            assert_eq!(split_script_line(line), (name.to_owned(), arguments));
        }
    }
}
