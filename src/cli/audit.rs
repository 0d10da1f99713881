//! `k3sup-rs audit`: says who has changed an object.

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::object_ref::ObjectRef;
use k3sup_rs_ops::audit::{ObjectEvent, ObjectHistory, audit};

use super::output::{self, Format};
use super::target::Target;

/// Arguments of `audit`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs audit deployment/web -n shop
  k3sup-rs audit node agent1

The list joins the audit logs of all servers, which `cluster_audit` turns on, with the runs of
k3sup-rs. The object may have been deleted. Dry runs, refused requests and reports of status are
left out.")]
pub(crate) struct Args {
    /// The object, as `KIND/NAME` or `KIND NAME`
    #[arg(required = true, num_args = 1..=2, value_name = "OBJECT")]
    object: Vec<String>,
    /// The object's namespace
    #[arg(long, short, default_value = "default")]
    namespace: String,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    output: Format,
    #[command(flatten)]
    target: Target,
}

/// Prints the changes, and fails if a server's log is missing from them.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let words = args.object.join("/");
    let [kind, name] = words.split('/').collect::<Vec<_>>()[..] else {
        return Err(Failure::new(
            ExitCode::BadInput,
            format!("`{words}` does not name one object"),
        )
        .hint("write it like `deployment/web -n shop`"));
    };
    let object = ObjectRef::new(kind, &args.namespace, name);
    let ObjectHistory { object, events, complete_since, without_log, failures } =
        Box::pin(audit(&args.target.context(args.output), &object)).await?;
    match args.output {
        Format::Json => output::json(&events)?,
        Format::Text if events.is_empty() => {
            output::line(&format!("no change of {object} is recorded"))?;
        }
        Format::Text => output::line(&table(events))?,
    }
    if let Some(time) = complete_since {
        output::error(&format!(
            "warning: {object} has changed too often to list all changes before {time}; search the servers' audit logs for those"
        ));
    }
    if !without_log.is_empty() {
        output::error(&format!(
            "warning: there is no audit log on {}, so changes with other tools are missing; set `cluster_audit: true`, and run `k3sup-rs up`",
            without_log.join(", ")
        ));
    }
    let Some(first) = failures.first() else { return Ok(()) };
    let reasons: Vec<&str> = failures.iter().map(|it| it.message.as_str()).collect();
    Err(Failure::new(
        first.code,
        format!("the list lacks the logs of some servers\n{}", reasons.join("\n")),
    ))
}

fn table(events: Vec<ObjectEvent>) -> String {
    let mut table = output::table(["TIME", "BY", "ACTION", "WITH", "FROM", "SERVER"]);
    for ObjectEvent { time, by, action, with, address, server, commit, .. } in events {
        let with = commit.map_or_else(|| with.clone(), |commit| format!("{with} at {commit}"));
        let cells =
            [time, by, action, with, address.unwrap_or_default(), server.unwrap_or_default()];
        table.add_row(cells.map(|cell| if cell.is_empty() { "-".to_owned() } else { cell }));
    }
    output::render(&mut table)
}
