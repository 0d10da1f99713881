//! `k3sup-rs exec`: runs one command or module on many hosts in parallel, without a playbook.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::ValidationLevel;
use k3sup_rs_ops::playbook_run::{PlaybookOutcome, PlaybookRun};
use k3sup_rs_runner::RESULT_VARIABLE;
use k3sup_rs_runner::event::{Event, Status};
use parking_lot::Mutex;
use serde_json::{Map, Value as Json, json};

use super::output::{self, Format};
use super::playbook::RunArgs;
use crate::report::exec_results::{self, ExecHostResult};
use crate::report::style::Style;

/// Arguments of `exec`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs exec -i inventory.yaml -- uptime               run on all hosts
  k3sup-rs exec -i inventory.yaml servers -- df -h /var   run on a group
  k3sup-rs exec -i ops@web1,web2 -- 'free -h | head -2'   a single argument is run by the shell
  k3sup-rs exec servers -b -m service -a 'name=chrony state=restarted'

Hosts with identical results are grouped. Exits with 2 if the command failed on a host, and with 4
if a host is unreachable.")]
pub(crate) struct Args {
    /// Host pattern: names, groups or globs; `:` adds, `:!` excludes, `:&` intersects
    #[arg(default_value = "all")]
    pattern: String,
    /// Command to run
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
    /// Run this playbook module instead of a command
    #[arg(long, short, required_unless_present = "command", conflicts_with = "command")]
    module: Option<String>,
    /// Module arguments: `name=value …` or a JSON object
    #[arg(long = "args", short = 'a', value_name = "ARGS", requires = "module")]
    given: Option<String>,
    /// Run as root
    #[arg(long = "become", short)]
    becomes: bool,
    /// Run options
    #[command(flatten)]
    run: RunArgs,
}

impl Args {
    /// Builds the playbook task.
    fn task(&self) -> Result<Map<String, Json>, Failure> {
        // Braces in a command are literal, not templates.
        let literal = |text: &String| json!({ "__ansible_unsafe": text });
        let (module, args) = match (&self.module, self.command.as_slice()) {
            (None, [line]) => ("shell", json!({ "cmd": literal(line) })),
            (None, words) => {
                ("command", json!({ "argv": words.iter().map(literal).collect::<Vec<_>>() }))
            }
            (Some(module), _) => (module.as_str(), self.module_args()?),
        };
        Ok(Map::from_iter([(module.to_owned(), args)]))
    }

    fn module_args(&self) -> Result<Json, Failure> {
        let Some(args) = &self.given else { return Ok(json!({})) };
        if !args.trim_start().starts_with('{') || args.trim_start().starts_with("{{") {
            return Ok(Json::from(args.as_str()));
        }
        serde_json::from_str(args).map_err(|error| {
            Failure::new(ExitCode::BadInput, format!("--args is not a valid JSON object: {error}"))
        })
    }

    /// Builds a playbook that runs the task and returns its result.
    fn playbook(&self) -> Result<String, Failure> {
        let mut task = self.task()?;
        let name = self.module.clone().unwrap_or_else(|| self.command.join(" "));
        task.extend([
            ("name".to_owned(), escape_jinja(&name).into()),
            ("register".to_owned(), RESULT_VARIABLE.into()),
            ("ignore_errors".to_owned(), true.into()),
        ]);
        let mut play = json!({
            "name": "exec", "hosts": self.pattern, "gather_facts": false, "tasks": [task],
        });
        if self.becomes
            && let Some(play) = play.as_object_mut()
        {
            play.insert("become".to_owned(), true.into());
        }
        Ok(json!([play]).to_string())
    }
}

/// Breaks up Jinja delimiters so that a task name is not treated as a template.
fn escape_jinja(text: &str) -> String {
    ["{{", "{%", "{#"].iter().fold(text.to_owned(), |text, delimiter| {
        let characters: Vec<String> = delimiter.chars().map(String::from).collect();
        text.replace(delimiter, &characters.join(" "))
    })
}

/// Runs the command or module and prints each host's result.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let text = args.playbook()?;
    let context = args.run.context();
    let events = Arc::new(Mutex::new(Vec::<Event>::new()));
    let run = PlaybookRun::ad_hoc("exec", text).on(context.read_inventory(ValidationLevel::Hosts)?);
    let PlaybookOutcome { inventory, summary, .. } =
        run.with_listener(events.clone()).run(&context).await?;
    let mut results = host_results(&events.lock(), summary.results);
    results.sort_by_key(|result| inventory.hosts.iter().position(|host| host.name == result.host));
    match args.run.output {
        Format::Json => output::json(&results)?,
        Format::Text if !results.is_empty() => {
            let style = Style { colour: output::supports_colour(&std::io::stdout()) };
            output::line(&exec_results::text(&results, style))?;
        }
        Format::Text => {}
    }
    let with_code = |code| results.iter().filter(move |result| result.code() == code);
    for (code, description) in
        [(ExitCode::HostFailed, "failed on"), (ExitCode::Unreachable, "cannot reach")]
    {
        let hosts: Vec<&str> = with_code(code).map(|result| result.host.as_str()).collect();
        if !hosts.is_empty() {
            let failure = Failure::new(code, format!("{description} {}", hosts.join(", ")));
            return Err(hints(&events.lock()).into_iter().fold(failure, Failure::hint));
        }
    }
    if args.run.check && summary.changed {
        return Err(Failure::new(ExitCode::WouldChange, "a run would change something"));
    }
    Ok(())
}

/// Returns the advice for the hosts that failed, without repetitions.
fn hints(events: &[Event]) -> BTreeSet<String> {
    let hint = |event: &Event| match event {
        Event::Result(result) if matches!(result.status, Status::Unreachable | Status::Failed) => {
            result.hint.clone()
        }
        _ => None,
    };
    events.iter().filter_map(hint).collect()
}

/// Returns the result of each host. One that has `registered` none, as in check mode, has only the
/// status in its event.
fn host_results(events: &[Event], registered: BTreeMap<String, Json>) -> Vec<ExecHostResult> {
    let mut by_host = BTreeMap::new();
    for event in events {
        let Event::Result(result) = event else { continue };
        let (host, message) = (&result.host, result.message.as_deref().unwrap_or_default());
        let host_result = match result.status {
            Status::Unreachable => ExecHostResult::unreachable(host, message),
            status => ExecHostResult::new(
                host,
                json!({
                    "changed": status == Status::Changed,
                    "failed": status == Status::Failed,
                    "skipped": matches!(status, Status::Skipped | Status::Unknown),
                    "msg": message,
                }),
            ),
        };
        by_host.insert(host.clone(), host_result);
    }
    for (host, fields) in registered {
        if let Some(result) = by_host.get_mut(&host).filter(|result| !result.unreachable) {
            *result = ExecHostResult::new(&host, fields);
        }
    }
    by_host.into_values().collect()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    fn task(words: &[&str]) -> Json {
        let line = Line::try_parse_from([&["exec"], words].concat()).unwrap();
        Json::Object(line.args.task().unwrap())
    }

    #[test]
    fn single_argument_uses_the_shell_and_braces_stay_literal() {
        let literal = |text: &str| json!({ "__ansible_unsafe": text });
        assert_eq!(task(&["web", "--", "a | b"]), json!({ "shell": { "cmd": literal("a | b") } }));
        let argv = json!([literal("docker"), literal("{{.Names}}")]);
        assert_eq!(task(&["--", "docker", "{{.Names}}"]), json!({ "command": { "argv": argv } }));
        assert_eq!(task(&["-m", "file", "-a", "path=/x"]), json!({ "file": "path=/x" }));
        assert_eq!(
            task(&["-m", "file", "-a", r#"{"path": "/x"}"#]),
            json!({ "file": { "path": "/x" } })
        );
        assert!(Line::try_parse_from(["exec", "web"]).is_err(), "nothing to run");
        assert_eq!(escape_jinja("a {{.B}} {% c"), "a { {.B}} { % c");
    }
}
