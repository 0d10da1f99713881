//! `async_status`: how a command is that was started in the background, and how one is started so.

use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::args::text;
use super::types::{Input, ModulePlan, PlanError, Spec, World, odd, plain};
use k3sup_rs_cluster::protocol::{Change, CommandSpec, Observed, Read};

/// Seconds that a look may take, in milliseconds.
const LOOK_MS: u64 = 60_000;

/// Starts what follows the number of seconds that it may take, under the name `$0`.
const START: &str = r#"d="${HOME:-/tmp}/.k3sup-rs-jobs"; mkdir -p "$d" && chmod 700 "$d" || exit 1
l=$1; shift; f="$d/$0"; : >"$f.out"
s=; command -v setsid >/dev/null && s=setsid
$s sh -c 'f=$1; l=$2; shift 2; timeout "$l" "$@" >"$f.out" 2>"$f.err"
echo $? >"$f.new"; mv "$f.new" "$f.rc"' sh "$f" "$l" "$@" </dev/null >/dev/null 2>&1 &"#;

/// Prints the status and the length of the output, then output and errors.
const LOOK: &str = r#"f="${HOME:-/tmp}/.k3sup-rs-jobs/$0"
if [ -e "$f.rc" ]; then echo "$(cat "$f.rc") $(wc -c <"$f.out")"; cat "$f.out" "$f.err"
elif [ -e "$f.out" ]; then echo runs
else echo none; fi"#;

const FORGET: &str = r#"f="${HOME:-/tmp}/.k3sup-rs-jobs/$0"; rm -f "$f.out" "$f.err" "$f.rc""#;

pub(super) static ASYNC_STATUS: Spec =
    plain("async_status", &["jid", "mode"], &["jid"], observe, plan);

/// `command` as one that goes on by itself as the job `id` and is ended after `seconds`.
pub fn in_background(command: &mut CommandSpec, id: &str, seconds: u32) {
    let start = ["/bin/sh", "-c", START, id, &seconds.to_string()].map(str::to_owned);
    command.argv.splice(0..0, start);
}

fn script(text: &str, id: &str) -> CommandSpec {
    CommandSpec {
        argv: ["/bin/sh", "-c", text, id].map(str::to_owned).to_vec(),
        timeout_ms: LOOK_MS,
        ..CommandSpec::default()
    }
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    text(args, &["jid"]).map(|id| Read::Command(script(LOOK, id))).into_iter().collect()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Args {
    jid: String,
    mode: Option<String>,
}

fn plan(input: &Input, world: &World) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let mut plan = ModulePlan::default();
    plan.say("ansible_job_id", args.jid.as_str());
    if args.mode.as_deref() == Some("cleanup") {
        plan.change(Change::Run(script(FORGET, &args.jid)), "it is to be forgotten");
        return Ok(plan);
    }
    let output = match world.get(&Read::Command(script(LOOK, &args.jid)))? {
        Observed::Output(output) => &output.stdout,
        other => return Err(odd(other)),
    };
    let all = String::from_utf8_lossy(output);
    let (first, rest) = all.split_once('\n').unwrap_or((&all, ""));
    let numbers = first.split_once(' ').and_then(|(status, length)| {
        Some((status.parse::<i64>().ok()?, length.trim().parse::<usize>().ok()?))
    });
    plan.say("started", true);
    plan.say("finished", numbers.is_some());
    let Some((status, length)) = numbers else {
        if first != "runs" {
            plan.failed = Some(format!("there is no job {}", args.jid));
        }
        return Ok(plan);
    };
    let out = rest.get(..length).unwrap_or(rest);
    for (name, text) in [("stdout", out), ("stderr", rest.get(length..).unwrap_or_default())] {
        let text = text.trim_end_matches('\n');
        plan.say(name, text);
        plan.say(&format!("{name}_lines"), text.lines().collect::<Vec<_>>());
    }
    plan.say("rc", status);
    // What was started changed something, and says so here.
    plan.say("changed", true);
    if status != 0 {
        plan.failed = Some(format!("the command ended with status {status}"));
    }
    Ok(plan)
}
