//! The `command`, `shell`, `raw` and `script` modules, which run a program. They always report
//! "changed", unless `creates`, `removes` or `changed_when` overrides that.
//!
//! A secret in the arguments or environment is refused in a built-in playbook. A shell gets a secret
//! line through its standard input instead.

use bytes::Bytes;
use k3sup_rs_protocol::{Change, ChangeResult, CommandSpec, Output, Read, ReadResult};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value as Json};

use crate::modules::args::text;
use crate::modules::files::paths::observe_path;
use crate::modules::files::times;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, unexpected_response,
};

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
            "executable",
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
        plan_raw,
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
    #[serde(default, deserialize_with = "non_empty")]
    chdir: Option<String>,
    #[serde(default, deserialize_with = "non_empty")]
    creates: Option<String>,
    #[serde(default, deserialize_with = "non_empty")]
    removes: Option<String>,
    #[serde(default, deserialize_with = "non_empty")]
    stdin: Option<String>,
    stdin_add_newline: Option<bool>,
    strip_empty_ends: Option<bool>,
    expand_argument_vars: Option<bool>,
    timeout: Option<u64>,
    #[serde(default, deserialize_with = "non_empty")]
    executable: Option<String>,
}

/// Treats an empty string, which an unset variable often yields, as a missing argument.
fn non_empty<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Ok(Option::<String>::deserialize(deserializer)?.filter(|text| !text.is_empty()))
}

/// The command to run and its `cmd` value in the result.
struct CommandInvocation {
    spec: CommandSpec,
    cmd: Json,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let patterns = [text(args, &["creates"]), text(args, &["removes"])];
    let glob = |pattern: &str| vec![Read::Glob { pattern: pattern.to_owned() }];
    patterns.into_iter().flat_map(|pattern| observe_path(pattern, glob)).collect()
}

fn plan_command(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let argv = match (&args.cmd, &args.argv) {
        (Some(cmd), None) => shell_words::split(cmd).map_err(|error| {
            PlanError::failed(format!("cannot parse the command into arguments: {error}"))
        })?,
        (None, Some(list)) => list.clone(),
        (None, None) => Vec::new(),
        (Some(_), Some(_)) => {
            return Err(PlanError::failed("only command or argv can be given, not both"));
        }
    };
    if argv.first().is_none_or(String::is_empty) {
        return Err(PlanError::failed("no command given"));
    }
    let cmd = argv.clone().into();
    let expand = args.expand_argument_vars.unwrap_or(true);
    let spec = CommandSpec { argv, expand, ..CommandSpec::default() };
    let mut plan = plan(input, host_state, args, CommandInvocation { spec, cmd })?;
    plan.warn_unused(input, &["executable"], "it is no longer supported by `command`; use `shell`");
    Ok(plan)
}

fn plan_shell(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let line = args.cmd.clone().unwrap_or_default();
    if line.trim().is_empty() {
        return Err(PlanError::failed("no command given"));
    }
    let program = args.executable.clone().unwrap_or_else(|| "/bin/sh".to_owned());
    let cmd = line.as_str().into();
    let is_piped = input.is_secret("cmd") && !input.is_user_playbook() && args.stdin.is_none();
    let (line, stdin) = if is_piped {
        (r#"eval "$(cat)""#.to_owned(), Some(Bytes::from(line)))
    } else {
        (line, None)
    };
    let argv = vec![program, "-c".to_owned(), line];
    let spec = CommandSpec { argv, stdin, ..CommandSpec::default() };
    plan(input, host_state, args, CommandInvocation { spec, cmd })
}

fn plan_raw(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let mut plan = plan_shell(input, host_state)?;
    for change in &mut plan.changes {
        if let Change::Run(command) = change {
            command.terminal = true;
        }
    }
    Ok(plan)
}

fn script(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let line = args.cmd.clone().unwrap_or_default();
    if let Some(condition) = unmet_condition(input, host_state, &args)? {
        let message = format!(
            "{} {}, matching {} option",
            condition.pattern, condition.state, condition.argument
        );
        let mut plan = ModulePlan::default();
        plan.set_result("msg", message.as_str());
        plan.skipped = Some(message);
        return Ok(plan);
    }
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
    let piped_line = invocation.spec.stdin.clone();
    let secret = ["argv", "_raw_params", "environment"].iter().any(|key| input.is_secret(key))
        || (input.is_secret("cmd") && piped_line.is_none());
    if secret && !input.is_user_playbook() {
        return Err(PlanError::failed(
            "a secret in a command's arguments or environment is visible to all users on \
                 the host; pass it through `stdin` or a file",
        ));
    }
    plan.set_result("cmd", invocation.cmd);
    plan.warn_unused(input, &["warn"], "Ansible removed it in 2.14");
    if let Some(UnmetCondition { pattern, state, .. }) = unmet_condition(input, host_state, &args)?
    {
        let verb = if input.check { "Would" } else { "Did" };
        let message = format!("{verb} not run command since '{pattern}' {state}");
        set_not_run(&mut plan, &format!("skipped, since {pattern} {state}"), &message);
        return Ok(plan);
    }
    if input.check {
        set_not_run(&mut plan, "", "Command would have run if not in check mode");
    }
    let cwd = args.chdir.as_deref().map(|path| host_state.expand_path(input, path)).transpose()?;
    let newline = args.stdin_add_newline.unwrap_or(true);
    let stdin = args.stdin.map(|text| Bytes::from(text + if newline { "\n" } else { "" }));
    let stdin = stdin.or(piped_line);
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

/// A `creates` or `removes` argument that keeps the command from running.
struct UnmetCondition<'a> {
    argument: &'static str,
    pattern: &'a str,
    /// Whether the path exists, in words.
    state: &'static str,
}

fn unmet_condition<'a>(
    input: &ModuleInput,
    host_state: &HostState,
    args: &'a Args,
) -> Result<Option<UnmetCondition<'a>>, PlanError> {
    let cwd = args.chdir.as_deref().map(|path| host_state.expand_path(input, path)).transpose()?;
    for (argument, pattern, must_exist, state) in [
        ("creates", &args.creates, false, "exists"),
        ("removes", &args.removes, true, "does not exist"),
    ] {
        if let Some(pattern) = pattern
            && glob_matches(input, host_state, pattern, cwd.as_deref())? != must_exist
        {
            return Ok(Some(UnmetCondition { argument, pattern, state }));
        }
    }
    Ok(None)
}

/// Sets the result of a command that did not run.
fn set_not_run(plan: &mut ModulePlan, stdout: &str, message: &str) {
    plan.set_result("stdout", stdout);
    plan.set_result("stdout_lines", stdout.lines().collect::<Vec<_>>());
    plan.set_result("stderr", "");
    plan.set_result("stderr_lines", Vec::<Json>::new());
    plan.set_result("msg", message);
    plan.set_result("rc", 0);
    for key in ["start", "end", "delta"] {
        plan.set_result(key, Json::Null);
    }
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
    let args = input.decode::<Args>();
    let keep_newlines = args.is_ok_and(|args| args.strip_empty_ends == Some(false));
    set_exit_result(result, change_results, keep_newlines);
}

/// Builds the result for modules whose output is not trimmed.
fn conclude_untrimmed(
    _: &ModuleInput,
    result: &mut Map<String, Json>,
    change_results: &[ChangeResult],
) {
    set_exit_result(result, change_results, true);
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
