//! `k3sup-rs upgrade`: another version on every host, one server at a time.

use std::path::Path;
use std::sync::Arc;

use serde_json::Value as Json;

use super::output::{self, Format};
use super::playbook::{self, Purpose, RunArgs};
use super::{ask, leaving};
use crate::cluster::layout::Distribution;
use crate::cluster::rolling::skew::{self, NodeVersion, Store, Version};
use crate::cluster::view::ClusterView;
use crate::error::{ExitCode, Failure};
use crate::inventory::Inventory;
use crate::run::reach::{Reach, fleet};
use crate::run::{Named, k3s_named, k3s_newest};
use crate::secret::Secret;
use crate::template::{Engine, Var};

/// K3s's channels beside those of its minors, which are called like `v1.36`.
const CHANNELS: [&str; 3] = ["stable", "latest", "testing"];

/// To what, and how.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs upgrade -i inventory.yaml                             to this very program
  k3sup-rs upgrade -i inventory.yaml --to ./k3sup-rs-0.2.0       to another build of it
  k3sup-rs upgrade -i inventory.yaml --to v1.36.3+k3s1           K3s, with `distribution: k3s`
  k3sup-rs upgrade -i inventory.yaml --to v1.36                  its newest release of a minor, or `stable`
  k3sup-rs upgrade -i inventory.yaml --to ./k3s --check          in which order

Servers go one at a time behind gates, the leader last and after handing over; then agents in batches
(K3s's are drained first). The previous binary stays beside the new one and is put back when a node does
not come up. One minor version at a time, never back; a refusal says where to go first. Killed in the
middle: run it again.")]
pub struct Args {
    /// A binary on this machine, or a version or channel of K3s [default for K3s: what the inventory names, or the
    /// newest of its channel]
    #[arg(long, value_name = "BINARY|VERSION|CHANNEL")]
    pub to: Option<String>,
    /// How to run
    #[command(flatten)]
    pub run: RunArgs,
}

/// Judges the versions, asks, and upgrades.
pub async fn run(args: Args) -> Result<(), Failure> {
    let run = &args.run;
    let mut inventory = run.cluster()?;
    let names = ["k3s_version", "k3s_binary", "k3s_bin_dir"];
    let names = names.iter().any(|name| said(&inventory, name) != Ok(Json::Null));
    if args.to.is_some() && names_old_images(&inventory) {
        output::error(
            "warning: --to names only the binary, and the inventory's air-gap images may be those \
             of the old K3s; give the new ones with `-e k3s_airgap_images=FILE`",
        );
    }
    let target = match inventory.distribution {
        Distribution::Embedded => own_build(&mut inventory, args.to.as_deref())?,
        Distribution::K3s => k3s(&mut inventory, args.to.as_deref()).await?,
    };
    let asked = run.passwords.ask()?;
    let reach = Reach::new(&inventory, &asked, false, Arc::new(|_, _| {}))
        .with_binaries(run.bin_dir.as_deref());
    let answering = crate::ops::server::wait_for_active(&run.context(), &inventory, &reach)
        .await
        .map_err(|failure| {
        failure.hint("`k3sup-rs up` starts what is down; an upgrade wants a cluster that works")
    })?;
    let view = answering.view;
    if let Some(target) = &target {
        let nodes = versions(&inventory, &view, run.limit.as_deref(), target)?;
        skew::judge(store(&inventory), &nodes).map_err(|finding| leaving::refused(&finding))?;
    }
    if !run.check {
        let which = run.limit.as_deref().unwrap_or("all nodes");
        let to = target.as_deref().unwrap_or("the K3s of the inventory");
        let question = format!("Upgrade {which} of cluster {} to {to}?", inventory.cluster_name);
        ask::confirm(&question, run.yes)?;
    }
    let is_k3s = inventory.distribution == Distribution::K3s;
    let finished =
        playbook::run_on(run, inventory, &mut Some(asked), "upgrade.yml", Purpose::Tend).await?;
    playbook::ended(&finished.summary, run.check)?;
    if run.check || run.output != Format::Text || args.to.is_none() {
        return Ok(());
    }
    match target {
        _ if is_k3s && names => output::line(
            "\nSay so in the inventory, too (k3s_version or k3s_binary): `k3sup-rs up` installs what stands there.",
        ),
        _ if is_k3s => Ok(()),
        Some(target) if target != crate::version::own() => output::line(&format!(
            "\nThe nodes run {target} now, and this program is {}: use the new one on this machine, too. `k3sup-rs up` of \
             an older program leaves newer binaries as they are.",
            crate::version::own()
        )),
        _ => Ok(()),
    }
}

/// Returns whether the inventory has air-gap images that the command line does not replace.
fn names_old_images(inventory: &Inventory) -> bool {
    let is_given = |name: &&str| inventory.extra.contains_key(*name);
    if inventory.distribution != Distribution::K3s
        || ["k3s_airgap_images", "k3s_bin_dir"].iter().any(is_given)
    {
        return false;
    }
    let has_archive = |directory: &str| {
        let mut files = std::fs::read_dir(directory).into_iter().flatten().flatten();
        files.any(|file| file.file_name().to_string_lossy().starts_with("k3s-airgap-images"))
    };
    let value = |name| said(inventory, name).unwrap_or_default();
    !value("k3s_airgap_images").is_null() || value("k3s_bin_dir").as_str().is_some_and(has_archive)
}

/// The nodes that are there: those inside `--limit` go to `target`.
fn versions(
    inventory: &Inventory,
    view: &ClusterView,
    limit: Option<&str>,
    target: &str,
) -> Result<Vec<NodeVersion>, Failure> {
    let bad = |why| Failure::new(ExitCode::BadInput, format!("--limit: {why}"));
    let select = |pattern| fleet(inventory, Secret::default()).select(pattern).map_err(bad);
    let limit = limit.map(select).transpose()?;
    let goes = |name: &String| limit.as_ref().is_none_or(|names| names.contains(name));
    let ready = view.nodes.iter().filter(|node| node.ready);
    let versions = ready.map(|node| NodeVersion {
        node: node.name.clone(),
        is_server: node.roles.iter().any(|role| role == "control-plane" || role == "etcd"),
        now: Some(node.version.clone()),
        to: goes(&node.name).then(|| target.to_owned()),
    });
    Ok(versions.collect())
}

/// What keeps the cluster's data.
fn store(inventory: &Inventory) -> Store {
    match inventory.distribution {
        Distribution::Embedded => Store::Own,
        Distribution::K3s if said(inventory, "datastore_endpoint") != Ok(Json::Null) => {
            Store::Other
        }
        Distribution::K3s => Store::Etcd,
    }
}

/// What the inventory, or the command line, says of the first server.
fn said(inventory: &Inventory, name: &str) -> Result<Json, String> {
    if let Some(Var::Plain(value)) = inventory.extra.get(name) {
        return Ok(value.clone());
    }
    let Some(host) = inventory.servers().next() else { return Ok(Json::Null) };
    let template = Json::from(format!("{{{{ {name} | default(none) }}}}"));
    let found = Engine::new().evaluate(&template, &host.vars);
    found.map(|found| found.value).map_err(|error| error.to_string())
}

/// Another build of this program, or this very one; gives its version.
fn own_build(inventory: &mut Inventory, to: Option<&str>) -> Result<Option<String>, Failure> {
    let Some(to) = to else { return Ok(Some(crate::version::own().to_owned())) };
    let bad = |why: String| Failure::new(ExitCode::BadInput, why);
    let path = match std::fs::canonicalize(to) {
        Ok(path) => path,
        Err(_) if Version::parse(to).is_some() => {
            return Err(bad(format!("there is no place to get version {to} from"))
                .hint("give the binary: `--to ./k3sup-rs`"));
        }
        Err(error) => return Err(bad(format!("{to}: {error}"))),
    };
    let version = crate::version::of_file(&path)
        .map_err(|error| bad(format!("{to}: {error}")))?
        .ok_or_else(|| bad(format!("{to} is no build of k3sup-rs")))?;
    let path = path.to_str().ok_or_else(|| bad(format!("{to}: the path is not UTF-8")))?;
    inventory.set_extra("upgrade_to", path);
    Ok(Some(version))
}

/// K3s from a file, a version, a channel, or as the inventory says; gives its version when it is known.
async fn k3s(inventory: &mut Inventory, to: Option<&str>) -> Result<Option<String>, Failure> {
    let Some(to) = to else { return newest(inventory).await };
    let bad = |why: String| Failure::new(ExitCode::BadInput, why);
    if Path::new(to).is_file() {
        let path = std::fs::canonicalize(to).map_err(|error| bad(format!("{to}: {error}")))?;
        let path = path.to_str().ok_or_else(|| bad(format!("{to}: the path is not UTF-8")))?;
        for other in ["k3s_version", "k3s_channel", "k3s_bin_dir", "k3s_download"] {
            inventory.set_extra(other, Json::Null);
        }
        inventory.set_extra("k3s_binary", path);
        let bytes = std::fs::read(path).map_err(|error| bad(format!("{to}: {error}")))?;
        return Ok(crate::version::of_k3s(&bytes));
    }
    let minor = to.strip_prefix('v').and_then(|rest| rest.split_once('.'));
    let is_minor = minor
        .is_some_and(|(major, minor)| major.parse::<u32>().is_ok() && minor.parse::<u32>().is_ok());
    let is_channel = is_minor || CHANNELS.contains(&to);
    if Version::parse(to).is_none() && !is_channel {
        return Err(bad(format!("{to} is neither a file nor a version of K3s")).hint(
            "versions are written like v1.36.3+k3s1, channels are `stable`, `latest` or `v1.36`",
        ));
    }
    for other in ["k3s_binary", "k3s_channel"] {
        inventory.set_extra(other, Json::Null);
    }
    if is_channel {
        for other in ["k3s_bin_dir", "k3s_version"] {
            inventory.set_extra(other, Json::Null);
        }
        inventory.set_extra("k3s_channel", to);
        return newest(inventory).await;
    }
    inventory.set_extra("k3s_version", to);
    Ok(Some(to.to_owned()))
}

/// What the inventory names, or else the newest of its channel, which is then named for all nodes.
async fn newest(inventory: &mut Inventory) -> Result<Option<String>, Failure> {
    let known = |name: &str| match name {
        // Where a channel leads is asked for here, whoever downloads.
        "k3s_download" => Ok(Json::Null),
        _ => said(inventory, name),
    };
    // Which architecture the hosts have is known later; its file is then of the same version.
    match k3s_named(known, std::env::consts::ARCH) {
        Ok(Named::File(version)) => return Ok(version),
        Ok(Named::Release(version)) => return Ok(Some(version)),
        Ok(Named::Nothing) => {}
        Err(_) => return Ok(None),
    }
    let version = k3s_newest(known).await?;
    inventory.set_extra("k3s_channel", Json::Null);
    inventory.set_extra("k3s_version", version.as_str());
    Ok(Some(version))
}
