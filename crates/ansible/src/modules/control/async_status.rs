//! The `async_status` module, which reports the status of a background job, and the wrapper that
//! starts such jobs.

use k3sup_rs_protocol::{Change, CommandSpec, Read, ReadResult};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::args::text;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, unexpected_response,
};

/// The timeout of a status query, in milliseconds.
const STATUS_TIMEOUT_MS: u64 = 60_000;

/// A script that starts a job named `$0`. Its arguments are the timeout in seconds and the command.
const START_SCRIPT: &str = r#"d="${HOME:-/tmp}/.k3sup-rs-jobs"; mkdir -p "$d" && chmod 700 "$d" || exit 1
l=$1; shift; f="$d/$0"; : >"$f.out"
s=; command -v setsid >/dev/null && s=setsid
$s sh -c 'f=$1; l=$2; shift 2; timeout "$l" "$@" >"$f.out" 2>"$f.err"
echo $? >"$f.new"; mv "$f.new" "$f.rc"' sh "$f" "$l" "$@" </dev/null >/dev/null 2>&1 &"#;

/// A script that prints a finished job's exit status and stdout length, then its stdout and stderr.
/// It prints `runs` for a job that is still running and `none` for an unknown job.
const STATUS_SCRIPT: &str = r#"f="${HOME:-/tmp}/.k3sup-rs-jobs/$0"
if [ -e "$f.rc" ]; then echo "$(cat "$f.rc") $(wc -c <"$f.out")"; cat "$f.out" "$f.err"
elif [ -e "$f.out" ]; then echo runs
else echo none; fi"#;

const CLEANUP_SCRIPT: &str =
    r#"f="${HOME:-/tmp}/.k3sup-rs-jobs/$0"; rm -f "$f.out" "$f.err" "$f.rc""#;

pub(crate) static ASYNC_STATUS: ModuleSpec =
    module_spec("async_status", &["jid", "mode"], &["jid"], observe, plan);

/// Wraps `command` so that it runs in the background as the job `id` and is terminated after
/// `seconds`.
pub fn in_background(command: &mut CommandSpec, id: &str, seconds: u32) {
    let start = ["/bin/sh", "-c", START_SCRIPT, id, &seconds.to_string()].map(str::to_owned);
    command.argv.splice(0..0, start);
}

fn script_command(text: &str, id: &str) -> CommandSpec {
    CommandSpec {
        argv: ["/bin/sh", "-c", text, id].map(str::to_owned).to_vec(),
        timeout_ms: STATUS_TIMEOUT_MS,
        ..CommandSpec::default()
    }
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    text(args, &["jid"])
        .map(|id| Read::Command(script_command(STATUS_SCRIPT, id)))
        .into_iter()
        .collect()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Args {
    jid: String,
    #[serde(default)]
    mode: Mode,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum Mode {
    #[default]
    Status,
    Cleanup,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    if args.jid.contains('/') {
        return Err(PlanError::failed("`jid` is not the ID of a job"));
    }
    let mut plan = ModulePlan::default();
    plan.set_result("ansible_job_id", args.jid.as_str());
    let output = match host_state.get(&Read::Command(script_command(STATUS_SCRIPT, &args.jid)))? {
        ReadResult::Output(output) => &output.stdout,
        other => return Err(unexpected_response(other)),
    };
    let mut parts = output.splitn(2, |byte| *byte == b'\n');
    let first = String::from_utf8_lossy(parts.next().unwrap_or_default());
    let rest = parts.next().unwrap_or_default();
    let status_and_length = first.split_once(' ').and_then(|(status, length)| {
        Some((status.parse::<i64>().ok()?, length.trim().parse::<usize>().ok()?))
    });
    let is_running = first == "runs";
    if !is_running && status_and_length.is_none() {
        plan.failed = Some("could not find job".to_owned());
    } else if args.mode == Mode::Cleanup {
        let cleanup = Change::Run(script_command(CLEANUP_SCRIPT, &args.jid));
        plan.change(cleanup, "cleanup of the job was requested");
        plan.changed = Some(false);
        plan.set_result("erased", format!("~/.k3sup-rs-jobs/{}.out", args.jid));
        return Ok(plan);
    }
    plan.set_result("started", true);
    plan.set_result("finished", !is_running);
    let (status, length) = status_and_length.unzip();
    let (stdout, stderr) = rest.split_at_checked(length.unwrap_or(0)).unwrap_or((rest, &[]));
    for (name, bytes) in [("stdout", stdout), ("stderr", stderr)] {
        let text = String::from_utf8_lossy(bytes);
        let text = text.trim_end_matches('\n');
        plan.set_result(name, text);
        plan.set_result(&format!("{name}_lines"), text.lines().collect::<Vec<_>>());
    }
    if let Some(status) = status {
        plan.set_result("rc", status);
        // A finished job is reported as changed.
        plan.set_result("changed", true);
        plan.failed = (status != 0).then(|| format!("non-zero return code {status}"));
    }
    Ok(plan)
}
