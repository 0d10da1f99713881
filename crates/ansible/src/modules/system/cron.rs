//! The `cron` module: manages a job in a user's crontab or in a separate cron file.

use bytes::Bytes;
use k3sup_rs_protocol::{Change, ChangeResult, CommandSpec};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::args::State;
use crate::modules::files::edit::{EditArgs, EditableFile};
use crate::modules::host_commands::{
    change_command, observe_any_change, outputs, query_command, text,
};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
};

/// The prefix of the comment line that names the job below it.
const MARKER_PREFIX: &str = "#Ansible: ";

/// The values of `special_time`.
const SPECIAL_TIMES: [&str; 7] =
    ["annually", "daily", "hourly", "monthly", "reboot", "weekly", "yearly"];

/// Saves its input in a private temporary file, and prints the file's path.
const BACKUP_SCRIPT: &str = r#"file=$(mktemp -t crontabXXXXXX) && cat >"$file" && echo "$file""#;

pub(crate) static CRON: ModuleSpec = ModuleSpec {
    conclude,
    ..module_spec(
        "cron",
        &[
            "name",
            "user",
            "job",
            "value",
            "cron_file",
            "state",
            "backup",
            "minute",
            "hour",
            "day",
            "dom",
            "month",
            "weekday",
            "dow",
            "special_time",
            "disabled",
            "env",
            "insertafter",
            "insertbefore",
        ],
        &["name"],
        observe_any_change,
        plan,
    )
};

#[derive(Deserialize)]
struct Args {
    name: String,
    user: Option<String>,
    #[serde(alias = "value")]
    job: Option<String>,
    cron_file: Option<String>,
    state: Option<State>,
    #[serde(default)]
    backup: bool,
    #[serde(default = "always")]
    minute: String,
    #[serde(default = "always")]
    hour: String,
    #[serde(alias = "dom", default = "always")]
    day: String,
    #[serde(default = "always")]
    month: String,
    #[serde(alias = "dow", default = "always")]
    weekday: String,
    special_time: Option<String>,
    #[serde(default)]
    disabled: bool,
    #[serde(default)]
    env: bool,
    insertafter: Option<String>,
    insertbefore: Option<String>,
}

fn always() -> String {
    "*".to_owned()
}

impl Args {
    fn times(&self) -> [&str; 5] {
        [&self.minute, &self.hour, &self.day, &self.month, &self.weekday]
    }

    /// Returns the job's crontab line, which includes the user in a `cron_file`.
    fn line(&self) -> String {
        let times = match &self.special_time {
            Some(time) => format!("@{time}"),
            None => self.times().join(" "),
        };
        let user = self.user.as_ref().filter(|_| self.cron_file.is_some());
        let user = user.map_or_default(|user| format!("{user} "));
        let job = self.job.as_deref().unwrap_or_default().trim_matches(['\r', '\n']);
        format!("{}{times} {user}{job}", if self.disabled { "#" } else { "" })
    }
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let present = args.state != Some(State::Absent);
    if present && args.job.is_none() {
        return Err(PlanError::failed("argument `job` is missing"));
    }
    if present && args.cron_file.is_some() && args.user.is_none() {
        return Err(PlanError::failed(
            "`cron_file` requires `user`, the user that the job runs as",
        ));
    }
    if args.special_time.is_some() && args.times().iter().any(|time| *time != "*") {
        return Err(PlanError::failed(
            "`special_time` and the other time fields are mutually exclusive",
        ));
    }
    if let Some(time) = args.special_time.as_deref().filter(|time| !SPECIAL_TIMES.contains(time)) {
        let choices = SPECIAL_TIMES.join(", ");
        return Err(PlanError::failed(format!(
            "`special_time` must be one of {choices}, not `{time}`"
        )));
    }
    let anchors = args.insertafter.iter().chain(&args.insertbefore).count();
    if anchors > 1 || (anchors == 1 && present && !args.env) {
        return Err(PlanError::failed(
            "use either `insertafter` or `insertbefore`, and only with `env: true`",
        ));
    }
    let (mut plan, before) = if let Some(file) = &args.cron_file {
        let path = if file.starts_with('/') { file.clone() } else { format!("/etc/cron.d/{file}") };
        let table = EditableFile::open(host_state, &path)?;
        let before = table.content.clone().unwrap_or_default();
        let after = apply_edit(&before, &args, present).map_err(PlanError::Failed)?;
        let plan = if after == before {
            ModulePlan::default()
        } else if !present && after.trim().is_empty() {
            let mut plan = ModulePlan::default();
            plan.change(Change::Remove { path: path.clone() }, format!("{path} has no other job"));
            plan
        } else {
            table.plan_write(input, host_state, &EditArgs::for_path(&path), after)?
        };
        (plan, before)
    } else {
        let user = args.user.as_deref();
        let user_args: Vec<&str> = user.iter().flat_map(|user| ["-u", user]).collect();
        let argv: Vec<&str> = ["crontab"].into_iter().chain(user_args.iter().copied()).collect();
        let output = host_state.output(&query_command(&[&argv[..], &["-l"]].concat()))?;
        // Exit status 1 means that the user has no crontab yet.
        if output.status > 1 {
            return Err(PlanError::failed(format!(
                "cannot read the crontab: {}",
                text(&output.stderr)
            )));
        }
        let before =
            if output.status == 0 { String::from_utf8_lossy(&output.stdout) } else { "".into() };
        let after = apply_edit(&before, &args, present).map_err(PlanError::Failed)?;
        let mut plan = ModulePlan::default();
        if after != before {
            let write = change_command(&[&argv[..], &["-"]].concat());
            let write = CommandSpec { stdin: Some(Bytes::from(after)), ..write };
            plan.change(Change::Run(write), format!("the cron job {} differs", args.name));
        }
        (plan, before.into_owned())
    };
    if args.backup && !plan.changes.is_empty() {
        let backup = change_command(&["/bin/sh", "-c", BACKUP_SCRIPT]);
        plan.changes.insert(0, Change::Run(CommandSpec { stdin: Some(before.into()), ..backup }));
    }
    plan.set_result("name", args.name.as_str());
    Ok(plan)
}

fn conclude(input: &ModuleInput, result: &mut Map<String, Json>, change_results: &[ChangeResult]) {
    if input.decode::<Args>().is_ok_and(|args| args.backup)
        && let Some(output) = outputs(change_results).next()
    {
        result.insert("backup_file".to_owned(), text(&output.stdout).into());
    }
}

/// Returns `text` with the job or variable in its desired state.
fn apply_edit(text: &str, args: &Args, present: bool) -> Result<String, String> {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    if args.env {
        edit_variable(&mut lines, args, present)?;
    } else {
        job(&mut lines, args, present);
    }
    Ok(match lines.join("\n").trim_end_matches(['\r', '\n']) {
        "" => String::new(),
        table => format!("{table}\n"),
    })
}

fn job(lines: &mut Vec<String>, args: &Args, present: bool) {
    let marker = format!("{MARKER_PREFIX}{}", args.name);
    let line = args.line();
    match lines.iter().position(|line| *line == marker) {
        Some(position) if !present => drop(lines.drain(position..(position + 2).min(lines.len()))),
        Some(position) => match lines.get_mut(position + 1) {
            Some(old) => *old = line,
            None => lines.push(line),
        },
        None if !present => {}
        // Adopt an identical job that was added manually by labelling it.
        None => match unlabelled_position(lines, &line) {
            Some(position) => lines.insert(position, marker),
            None => lines.extend([marker, line]),
        },
    }
}

/// Returns the position of `job` in `lines`, unless it belongs to another name.
fn unlabelled_position(lines: &[String], job: &str) -> Option<usize> {
    let previous_lines = std::iter::once("").chain(lines.iter().map(String::as_str));
    previous_lines
        .zip(lines)
        .position(|(previous, line)| line == job && !previous.starts_with(MARKER_PREFIX))
}

fn edit_variable(lines: &mut Vec<String>, args: &Args, present: bool) -> Result<(), String> {
    let find = |lines: &[String], name: &str| {
        lines
            .iter()
            .position(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with('=')))
    };
    let new = format!("{}=\"{}\"", args.name, args.job.as_deref().unwrap_or_default());
    match (find(lines, &args.name), present) {
        (Some(position), false) => drop(lines.remove(position)),
        (None, false) => {}
        (Some(position), true) => {
            if let Some(old) = lines.get_mut(position) {
                *old = new;
            }
        }
        (None, true) => {
            let index = match (&args.insertafter, &args.insertbefore) {
                (Some(anchor), _) => find(lines, anchor).map(|position| position + 1),
                (None, Some(anchor)) => find(lines, anchor),
                (None, None) => Some(0),
            };
            lines.insert(
                index.ok_or(
                    "the variable named by `insertafter` or `insertbefore` does not exist",
                )?,
                new,
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn table(text: &str, args: Json) -> String {
        let Json::Object(args) = args else { panic!() };
        let input = ModuleInput { args, ..ModuleInput::default() };
        let args: Args = input.decode().unwrap();
        apply_edit(text, &args, args.state != Some(State::Absent)).unwrap()
    }

    #[test]
    fn jobs_are_labelled_with_their_name() {
        let backup = json!({"name": "backup", "hour": "5,2", "minute": 0, "job": "/bin/backup"});
        let first = table("MAILTO=me\n", backup);
        assert_eq!(first, "MAILTO=me\n#Ansible: backup\n0 5,2 * * * /bin/backup\n");
        let daily =
            json!({"name": "backup", "special_time": "daily", "job": "x", "disabled": true});
        assert_eq!(table(&first, daily), "MAILTO=me\n#Ansible: backup\n#@daily x\n");
        assert_eq!(table(&first, json!({"name": "backup", "state": "absent"})), "MAILTO=me\n");
        let file = json!({"name": "b", "user": "root", "cron_file": "b", "job": "x"});
        assert_eq!(table("", file), "#Ansible: b\n* * * * * root x\n");
        let path = json!({"name": "PATH", "env": true, "value": "/bin"});
        assert_eq!(table("a\n", path), "PATH=\"/bin\"\na\n");
    }
}
