//! Which cluster a command is about, and asking it how it is.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use super::ask::Passwords;
use super::vault::VaultArgs;
use crate::cluster::layout::{Layout, Role};
use crate::cluster::view::ClusterView;
use crate::error::{ExitCode, Failure};
use crate::inventory::{Host, Inventory, Need};
use crate::protocol::{Facts, Observed, Read};
use crate::remote::{RemoteError, Session};
use crate::run::address::Place;
use crate::run::reach::{Asked, Reach};
use crate::template::Engine;

/// Which cluster.
#[derive(Debug, clap::Args)]
pub struct Target {
    /// Inventory: a file, a directory, a program, hosts as `ops@web1,web2`, or `-` for standard input
    #[arg(long, short, env = "K3SUP_INVENTORY", default_value = "inventory.yaml")]
    pub inventory: PathBuf,
    /// Variables as `key=value`, a mapping or `@file`; they win over the inventory's
    #[arg(long, short = 'e', value_name = "VARS")]
    extra_vars: Vec<String>,
    #[command(flatten)]
    passwords: Passwords,
    #[command(flatten)]
    vault: VaultArgs,
    /// Binaries for hosts on which this one does not run: `k3sup-rs-aarch64` and the like
    #[arg(long, value_name = "DIR", env = "K3SUP_BIN_DIR")]
    pub bin_dir: Option<PathBuf>,
}

impl Target {
    /// The passwords that the run needs, asked for where that was wanted.
    pub fn asked(&self) -> Result<Asked, Failure> {
        self.passwords.ask()
    }

    /// Reads the inventory of the cluster; all findings at once when it is wrong.
    pub fn read(&self) -> Result<Inventory, Failure> {
        let sources = [self.inventory.display().to_string()];
        super::inventory::read(&sources, &self.extra_vars, &self.vault, None, Need::Cluster)
    }
}

/// The cluster as its servers see it.
pub async fn cluster_view(target: &Target) -> Result<ClusterView, Failure> {
    let inventory = target.read()?;
    let reach = Reach::new(&inventory, &target.passwords.ask()?, false, Arc::new(|_, _| {}))
        .with_binaries(target.bin_dir.as_deref());
    view_of_any(&inventory, &reach).await.map(|answering| answering.view).map_err(|failure| {
        failure.hint(format!("start it: k3sup-rs up -i {}", target.inventory.display()))
    })
}

/// A server whose node answers.
pub struct Answering<'a> {
    /// The server.
    pub host: &'a Host,
    /// The cluster as its node sees it.
    pub view: ClusterView,
    /// Paths and names of its node.
    pub layout: Layout,
    /// Address and port of its supervisor.
    pub supervisor: String,
    /// The way to it.
    pub session: Box<dyn Session>,
}

/// The first server that answers. One that sees a leader counts more than one that does not, and one
/// that is alone in its store less than one with others.
pub async fn view_of_any<'a>(
    inventory: &'a Inventory,
    reach: &Reach,
) -> Result<Answering<'a>, Failure> {
    let (mut alone, mut leaderless) = (None, None);
    let mut reasons = Vec::new();
    for host in inventory.servers() {
        match view_of(inventory, reach, host).await {
            Ok(Some(answering)) if answering.view.leader_id.is_some() => {
                if answering.view.members.len() != 1 {
                    return Ok(answering);
                }
                alone = alone.or(Some(answering));
            }
            Ok(Some(answering)) => leaderless = leaderless.or(Some(answering)),
            Ok(None) => reasons.push(format!("{}: no node answers", host.name)),
            Err(reason) => reasons.push(format!("{}: {reason}", host.name)),
        }
    }
    alone.or(leaderless).ok_or_else(|| {
        Failure::new(ExitCode::Unreachable, format!("no server answers\n{}", reasons.join("\n")))
    })
}

/// A session on a host, as the user that its variables say.
pub async fn session(reach: &Reach, host: &Host) -> Result<Box<dyn Session>, Failure> {
    // What is asked for is root's.
    let becomes = host.r#become.enabled.unwrap_or(true);
    let user = becomes.then_some(host.r#become.user.as_str());
    let session = reach.session(&host.name, user).await;
    session.map_err(|error| Failure::new(ExitCode::Unreachable, format!("{}: {error}", host.name)))
}

async fn view_of<'a>(
    inventory: &Inventory,
    reach: &Reach,
    host: &'a Host,
) -> Result<Option<Answering<'a>>, String> {
    let mut session = session(reach, host).await.map_err(|failure| failure.message)?;
    let facts = facts(session.as_mut()).await?;
    let engine = Engine::new();
    let place =
        Place::of(&engine, &host.name, Role::Server, &host.vars, &facts, inventory.distribution);
    let answers = session.read(vec![place.cluster_read()]).await;
    match answers.map_err(|error| told(&error))?.pop() {
        Some(Ok(Observed::Cluster(view))) => {
            let Place { layout, supervisor, .. } = place;
            Ok(view.map(|view| Answering { host, view: *view, layout, supervisor, session }))
        }
        Some(Err(error)) => Err(error.to_string()),
        _ => Err("the executor answers something else".to_owned()),
    }
}

/// The facts of a host.
pub async fn facts(session: &mut dyn Session) -> Result<Facts, String> {
    match session.read(vec![Read::Facts]).await.map_err(|error| told(&error))?.pop() {
        Some(Ok(Observed::Facts(facts))) => Ok(*facts),
        Some(Err(error)) => Err(error.to_string()),
        _ => Err("the executor answers something else".to_owned()),
    }
}

fn told(error: &RemoteError) -> String {
    error.to_string()
}

/// Now, in seconds since 1970.
pub fn now_unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
