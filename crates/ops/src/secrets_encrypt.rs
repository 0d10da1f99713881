//! `k3sup-rs secrets-encrypt`: whether a K3s cluster's Secrets are encrypted in its store, turning that on,
//! and new keys.

use serde::{Deserialize, Serialize};

use super::output::{self, Format};
use super::playbook::{self, Purpose, RunArgs};
use super::target::{self, Answering, Target};
use super::{ask, preflight};
use crate::cluster::layout::Distribution;
use crate::error::{ExitCode, Failure};
use crate::inventory::Inventory;
use crate::protocol::{CommandSpec, Observed, Read};
use crate::run::address::duties;
use crate::run::k3s_supervisor;
use crate::template::Engine;

/// How long a server may take to say how it keeps Secrets, in milliseconds.
const ASK_TIMEOUT_MS: u64 = 60_000;

/// What to do.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Say whether Secrets are encrypted, and whether all servers have the same keys
    Status(Status),
    /// Encrypt the Secrets of a cluster that runs without
    Enable(Change),
    /// Make a new key, and write all Secrets with it
    RotateKeys(Change),
}

/// Which cluster, and how to show it.
#[derive(Debug, clap::Args)]
pub struct Status {
    #[command(flatten)]
    target: Target,
    /// How to show it
    #[arg(long, short, value_enum, default_value_t)]
    output: Format,
}

/// How to change it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs secrets-encrypt enable -i inventory.yaml          after `secrets-encryption: true` in `config` of the servers
  k3sup-rs secrets-encrypt rotate-keys -i inventory.yaml
  k3sup-rs secrets-encrypt rotate-keys -i inventory.yaml --check    what would be done

Servers are restarted one after another, each when the others can do without it. Killed at any point: run it
again. A snapshot of before has the Secrets as they were: docs/operations/secrets.md")]
pub struct Change {
    /// How to run
    #[command(flatten)]
    run: RunArgs,
}

/// What K3s says (`EncryptionState` in k3s `pkg/server/handlers/secrets-encrypt.go`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
struct State {
    /// `None`: no server has keys.
    enable: Option<bool>,
    stage: String,
    #[serde(rename = "activekey")]
    active_key: String,
    #[serde(rename = "hashmatch")]
    same_keys: bool,
    #[serde(rename = "hasherror")]
    difference: String,
}

impl State {
    /// In words, with what to do now.
    fn told(&self, inventory: &str) -> String {
        if self.enable != Some(true) {
            let begun = if self.enable.is_some() { " A key is there." } else { "" };
            return format!(
                "Secrets are in the store as they are, not encrypted.{begun}\nTo encrypt them: k3sup-rs \
                 secrets-encrypt enable -i {inventory}"
            );
        }
        let key = format!("Secrets are encrypted: {}, stage {}", self.active_key, self.stage);
        if self.stage == "reencrypt_active" {
            return format!(
                "{key}\nK3s is re-encrypting Secrets: do not restart a server.\nTo wait for it and load the \
                 new key everywhere: k3sup-rs secrets-encrypt rotate-keys -i {inventory}"
            );
        }
        if self.same_keys {
            return format!("{key}\nAll servers have the same keys.");
        }
        format!(
            "{key}\nThe servers have different keys: {}\nTo end that: k3sup-rs secrets-encrypt rotate-keys -i \
             {inventory}",
            self.difference
        )
    }
}

/// Runs a command on the cluster's encryption.
pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Status(args) => status(&args).await,
        Command::Enable(args) => {
            let question =
                "Encrypt the Secrets of the cluster and restart its servers, one after another?";
            change(args, question, "secrets-encrypt-enable.yml").await
        }
        Command::RotateKeys(args) => {
            let question = "Make a new key for the cluster's Secrets and restart its servers, one after another?";
            change(args, question, "secrets-encrypt-rotate-keys.yml").await
        }
    }
}

async fn change(args: Change, question: &str, playbook: &str) -> Result<(), Failure> {
    let run = args.run;
    check_possible(&run.cluster()?)?;
    if run.limit.is_some() {
        let message = "all servers must have the same keys: none can be left out";
        return Err(Failure::new(ExitCode::BadInput, message).hint("leave out --limit"));
    }
    if !run.check {
        ask::confirm(question, run.yes)?;
    }
    let finished = playbook::run(&run, playbook, Purpose::Tend).await?;
    playbook::ended(&finished.summary, run.check)
}

fn check_possible(inventory: &Inventory) -> Result<(), Failure> {
    if inventory.distribution == Distribution::K3s {
        return Ok(());
    }
    let message = "secrets-encrypt is for `distribution: k3s`: Kubernetes has Secrets, this program's own store has none";
    Err(Failure::new(ExitCode::BadInput, message))
}

async fn status(args: &Status) -> Result<(), Failure> {
    let (inventory, reach) = preflight::open(&args.target, crate::run::Purpose::Doctor)?;
    check_possible(&inventory)?;
    let api_servers = without_etcd_only_servers(&inventory);
    let state = state(target::view_of_any(&api_servers, &reach).await?).await?;
    match args.output {
        Format::Json => output::json(&state),
        Format::Text => {
            let path = args.target.inventory.to_string_lossy();
            output::line(&state.told(&shell_words::quote(&path)))
        }
    }
}

/// Returns the inventory without the servers that run no API server: K3s does not answer on those.
fn without_etcd_only_servers(inventory: &Inventory) -> Inventory {
    let engine = Engine::new();
    let etcd_only = inventory.servers().filter(|server| !duties(&engine, &server.vars).api);
    etcd_only.fold(inventory.clone(), |rest, server| rest.without(&server.name))
}

/// How the cluster keeps its Secrets, by a server that answers.
async fn state(server: Answering<'_>) -> Result<State, Failure> {
    let Answering { host, layout, supervisor, mut session, .. } = server;
    let failed = |why: String| {
        let message = format!("{} does not say how Secrets are kept: {why}", host.name);
        // K3s answers with an error ID and logs the cause.
        let hint = if why.contains("error ID") {
            "the server's log has the cause; if `k3sup-rs secrets-encrypt enable` was interrupted, run it again"
        } else {
            "`k3s secrets-encrypt` is in K3s 1.21.8 and later"
        };
        Failure::new(ExitCode::HostFailed, message).hint(hint)
    };
    let facts = target::facts(session.as_mut()).await.map_err(failed)?;
    let supervisor = k3s_supervisor(&Engine::new(), &host.vars, &facts).unwrap_or(supervisor);
    let (data_dir, asked) =
        (format!("--data-dir={}", layout.data_dir), format!("--server=https://{supervisor}"));
    let binary = layout.binary.as_str();
    let argv = [binary, "secrets-encrypt", "status", "--output=json", &data_dir, &asked];
    let argv = argv.map(str::to_owned).to_vec();
    let ask = CommandSpec { argv, timeout_ms: ASK_TIMEOUT_MS, ..CommandSpec::default() };
    let answers = session.read(vec![Read::Command(ask)]).await;
    let answer = answers.map_err(|error| failed(error.to_string()))?.pop();
    match answer {
        Some(Ok(Observed::Output(output))) if output.status == 0 => {
            serde_json::from_slice(&output.stdout).map_err(|error| failed(error.to_string()))
        }
        Some(Ok(Observed::Output(output))) => {
            Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
        }
        Some(Err(error)) => Err(failed(error.to_string())),
        _ => Err(failed("the executor answers something else".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_k3s_says_is_told_with_what_to_do() {
        let told = |json: &str| serde_json::from_str::<State>(json).unwrap().told("i.yaml");
        assert!(told("{\"stage\":\"\",\"activekey\":\"\"}").contains("enable -i i.yaml"));
        assert!(told("{\"stage\":\"start\",\"enable\":false}").contains("A key is there."));
        let on =
            "{\"stage\":\"reencrypt_finished\",\"activekey\":\"AES-CBC aescbckey\",\"enable\":true";
        assert!(told(&format!("{on},\"hashmatch\":true}}")).ends_with("the same keys."));
        let active = told("{\"stage\":\"reencrypt_active\",\"enable\":true}");
        assert!(active.contains("do not restart a server"), "{active}");
        let differ = told(&format!("{on},\"hasherror\":\"hash does not match on s2\"}}"));
        assert!(differ.contains("s2") && differ.contains("rotate-keys -i i.yaml"), "{differ}");
    }
}
