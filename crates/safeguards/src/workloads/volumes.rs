//! Reads `volume_backup`, and provides the variables of the playbooks in `volumes/`.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use k3sup_rs_ansible::playbook::Play;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::release::{DownloadError, ReleaseDownloader};
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::{ApiAnswer, ApiQuery, Read, ReadResult};
use k3sup_rs_runner::waiter::Waiter;
use k3sup_rs_template::{Engine, Var, Vars};
use k3sup_rs_volumes::{Config, Request, RestoreOptions, Settings, Volume};
use serde_json::{Value as Json, json};

use super::programs::{given_program, go_architecture};
use crate::Run;
use crate::distribution::run_host;
use crate::observe::ClusterRun as _;
use crate::transaction::{self, api};
pub use crate::workloads::files::{destinations, files_for_restic, writes_file};

/// Returns the claims in a host's `volume_restore_except`.
pub fn skipped_claims(vars: &Vars) -> Vec<String> {
    let claims = NodeSettings::of(vars).volume_restore_except();
    claims.split(',').map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned).collect()
}

/// Returns a warning for each name in the `volume_restore_except` of `hosts` that none of `volumes` has.
pub fn unknown_skipped_claims<'a>(
    hosts: impl Iterator<Item = &'a Vars>,
    volumes: &[Volume],
) -> Vec<String> {
    let names: std::collections::BTreeSet<_> = hosts.flat_map(skipped_claims).collect();
    let local = volumes.iter().filter(|it| it.is_local_and_bound());
    let claims: Vec<_> = local.map(|it| it.claim.as_str()).collect();
    let unknown = names.iter().filter(|name| !claims.contains(&name.as_str()));
    let describe = |name| {
        format!(
            "`volume_restore_except` names {name}, which is none of the claims to restore ({}), so it has no effect",
            if claims.is_empty() { "there are none".to_owned() } else { claims.join(", ") }
        )
    };
    unknown.map(describe).collect()
}

/// The variable with the hosts whose volumes are restored only after the repairs.
const LATE_HOSTS_VARIABLE: &str = "k3sup_late_volume_hosts";

/// The time that the API of repaired servers gets to list the volumes.
const API_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

const WITH_DEFAULTS: &str = "{{ volume_backup | combine({'schedule': k3sup_setting('volume_backup.schedule'), \
    'retention': k3sup_setting('volume_backup.retention') | int, \
    'keep_daily': k3sup_setting('volume_backup.keep_daily') | int, \
    'keep_weekly': k3sup_setting('volume_backup.keep_weekly') | int, \
    'keep_monthly': k3sup_setting('volume_backup.keep_monthly') | int, \
    'off_site': k3sup_setting('volume_backup.off_site') | bool}) }}";

fn refusal(reason: impl std::fmt::Display) -> Failure {
    Failure::new(ExitCode::BadInput, format!("`volume_backup`: {reason}"))
        .hint("nothing was changed")
}

/// Returns a host's `volume_backup`, if it has one.
pub fn settings(engine: &Engine, vars: &Vars) -> Result<Option<Settings>, Failure> {
    if vars.get("volume_backup").is_none() {
        return Ok(None);
    }
    let value = engine.evaluate(&json!(WITH_DEFAULTS), vars).map_err(refusal)?.value;
    // The parser's message may quote a secret.
    let settings: Settings = serde_json::from_value(value)
        .map_err(|_| refusal("it is invalid; see docs/operations/volumes.md"))?;
    settings.validate().map_err(refusal)?;
    Ok(Some(settings))
}

/// Returns whether commands bring back the files that a host's volumes lack.
pub fn restores_files(vars: &Vars) -> bool {
    vars.get("volume_backup").is_some() && NodeSettings::of(vars).volume_restore()
}

/// Returns the path of restic on the control node. Without `may_download`, there may be none.
pub async fn restic(
    engine: &Engine,
    vars: &Vars,
    architecture: &str,
    may_download: bool,
) -> Result<Option<PathBuf>, Failure> {
    if let Some(given) =
        given_program(engine, vars, "volume_restic_binary", architecture).map_err(refusal)?
    {
        return Ok(Some(given));
    }
    let settings = NodeSettings::of(vars);
    let (site, version) = (settings.volume_restic_url(), settings.volume_restic_version());
    let architecture =
        if architecture.starts_with("armv") { "arm" } else { go_architecture(architecture) };
    download(&site, version.trim_start_matches('v'), architecture, may_download).await.map_err(
        |error| {
            Failure::new(
                ExitCode::Error,
                format!("cannot get restic {version} for `volume_backup`: {error}"),
            )
            .hint("without internet access, set `volume_restic_binary`. Nothing was changed")
        },
    )
}

async fn download(
    site: &str,
    version: &str,
    architecture: &str,
    may_download: bool,
) -> Result<Option<PathBuf>, DownloadError> {
    let (tag, name) = (format!("v{version}"), format!("restic_{version}_linux_{architecture}"));
    let program = ReleaseDownloader::cache_dir("restic")?.join(&tag).join(&name);
    if may_download && !program.is_file() {
        let file = format!("{name}.bz2");
        let [url, sums] =
            [&file, "SHA256SUMS"].map(|it| format!("{}/{tag}/{it}", site.trim_end_matches('/')));
        if let Some(path) = ReleaseDownloader::new("restic")?
            .fetch_release_file(&tag, &file, &url, &sums, false)
            .await?
        {
            decompress(&path, &program).map_err(|source| DownloadError::Io { path, source })?;
        }
    }
    Ok(program.is_file().then_some(program))
}

fn decompress(archive: &Path, destination: &Path) -> std::io::Result<()> {
    let mut content = Vec::new();
    bzip2::read::MultiBzDecoder::new(std::fs::File::open(archive)?).read_to_end(&mut content)?;
    k3sup_rs_core::fs::write_atomic(destination, &content)
}

/// Refuses to give an agent the keys with which `servers` store snapshots, because those hold all Secrets.
pub fn check_agent_keys<'a>(
    config: &Config,
    servers: impl Iterator<Item = &'a Vars>,
) -> Result<(), Failure> {
    let secret_keys =
        |settings: NodeSettings<'_>| [settings.s3_secret_key(), settings.etcd_s3_secret_key()];
    let mut keys = servers.map(NodeSettings::of).flat_map(secret_keys).flatten();
    if keys.any(|key| config.environment.values().any(|it| it.0.expose() == key)) {
        return Err(refusal(
            "agents would get the keys of the snapshots' bucket; give the volumes keys of their own",
        ));
    }
    Ok(())
}

/// Sets `k3sup_volume_config`, `k3sup_volume_mount` and `k3sup_restic` on the nodes with `volume_backup`.
/// Those that are about to start get `k3sup_volume_restore`, or `k3sup_creates_cluster` in a new cluster.
pub(super) async fn prepare(run: &mut Run<'_>) -> Result<(), Failure> {
    let (mut variables, mut starting) = (Vec::new(), Vec::new());
    let (engine, fleet) = (&run.context.engine, &run.fleet);
    for host in run
        .hosts
        .iter()
        .map(|host| run_host(run, host))
        .filter(|it| !it.is_read_only && matches!(it.role, Some(Role::Server | Role::Agent)))
    {
        let vars = host.inventory_vars;
        let (Some(facts), Some(layout), Some(settings)) =
            (host.facts, host.layout, settings(engine, vars)?)
        else {
            continue;
        };
        let root = facts.lab_root.as_deref().unwrap_or_default();
        let mut config = settings.config(
            &fleet.cluster_name,
            run.cluster.node_name(host.name),
            fleet.distribution,
            layout,
            root,
        );
        config.inventory_files = destinations(engine, vars, root);
        if host.role == Some(Role::Agent) {
            let servers = fleet.hosts.iter().filter(|it| it.role == Some(Role::Server));
            check_agent_keys(&config, servers.map(|it| &it.vars))?;
        }
        if let Some(path) =
            restic(engine, vars, &facts.architecture, !run.context.options.check).await?
        {
            variables.push((host.name.to_owned(), "k3sup_restic", Var::Plain(json!(path))));
        }
        if let Some(mount) = settings.mount() {
            variables.push((
                host.name.to_owned(),
                "k3sup_volume_mount",
                Var::data(json!(mount), false),
            ));
        }
        variables.push((host.name.to_owned(), "k3sup_volume_config", secret_text(&json!(config))));
        if !run.cluster.is_ready(host.name) && restores_files(vars) {
            starting.push((host.name.to_owned(), config));
        }
    }
    for (host, name, value) in variables {
        set_variable(run, host, name, value);
    }
    // A restore takes the volumes from its snapshot.
    if !transaction::applies(run) {
        return Ok(());
    }
    if run.cluster.has_working_api() {
        return request_restores(run, starting, Duration::ZERO).await;
    }
    // A new cluster has no volumes.
    if run.cluster.has_data() {
        run.cluster.unlisted_volumes = starting;
    } else {
        for (host, _) in starting {
            set_variable(run, host, "k3sup_creates_cluster", Var::Plain(json!(true)));
        }
    }
    Ok(())
}

/// Before the play that restores volumes after the repairs, selects the reinstalled hosts whose volumes
/// could not be listed at the start, and sets their `k3sup_volume_restore`.
pub(crate) async fn prepare_late_restores(run: &mut Run<'_>, play: &Play) -> Result<(), Failure> {
    if !play.hosts.text.contains(LATE_HOSTS_VARIABLE) || run.context.options.check {
        return Ok(());
    }
    let mut new_hosts = Vec::new();
    for (name, config) in std::mem::take(&mut run.cluster.unlisted_volumes) {
        let host = run.hosts.iter_mut().find(|host| host.name() == name && !host.is_out);
        let Some(host) = host else { continue };
        let path = config.progress_file().with_file_name("config.json").display().to_string();
        let (user, read) = (host.observing_user(), Read::Path { path, follow: true, hash: false });
        let file = host.read_uncached(&run.context, user.as_deref(), read).await;
        // A node that was only stopped must start even if the API stays down.
        if !matches!(file, Ok(Ok(ReadResult::Path(Some(_))))) {
            new_hosts.push((name, config));
        }
    }
    let names = new_hosts.iter().map(|(name, _)| name.as_str()).collect();
    Arc::make_mut(&mut run.special_vars).insert(LATE_HOSTS_VARIABLE.to_owned(), Var::Plain(names));
    request_restores(run, new_hosts, API_TIMEOUT).await
}

/// Sets `k3sup_volume_restore` on `hosts`. The API gets `timeout` to list the volumes.
async fn request_restores(
    run: &mut Run<'_>,
    hosts: Vec<(String, Config)>,
    timeout: Duration,
) -> Result<(), Failure> {
    if hosts.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = hosts.iter().map(|(name, _)| name.as_str()).collect();
    let subject = format!("the volumes of {}", names.join(", "));
    let mut waiter = Waiter::new(&subject, timeout, POLL_INTERVAL);
    let all = loop {
        match list_volumes(run).await {
            Ok(all) => break all,
            Err(reason) if waiter.retry(&*run.context, &reason).await? => {
                run.reobserve_cluster().await;
            }
            Err(reason) => {
                let message = format!("cannot list {subject}: {reason}");
                return Err(Failure::new(ExitCode::HostFailed, message).hint(
                    "to start nodes without restoring their volumes, add -e volume_restore=false",
                ));
            }
        }
    };
    let vars = run.fleet.hosts.iter().map(|it| &it.vars);
    for warning in unknown_skipped_claims(vars, &all) {
        run.context.warn(warning);
    }
    for (host, config) in hosts {
        let mut own = all.clone();
        own.retain(|it| {
            it.is_local_and_bound() && it.may_be_on(run.cluster.node_name(&host), &Json::Null)
        });
        let mut options = RestoreOptions::default();
        let vars = run.fleet.hosts.iter().filter(|it| it.name == host).map(|it| &it.vars);
        options.skipped = vars.flat_map(skipped_claims).collect();
        let request = json!((config, Request::Restore(own, options)));
        set_variable(run, host, "k3sup_volume_restore", secret_text(&request));
    }
    Ok(())
}

fn set_variable(run: &mut Run<'_>, host: String, name: &str, value: Var) {
    run.cluster.extra_host_vars.entry(host).or_default().insert(name.to_owned(), value);
}

fn secret_text(value: &Json) -> Var {
    Var::data(json!(value.to_string()), true)
}

async fn list_volumes(run: &mut Run<'_>) -> Result<Vec<Volume>, String> {
    let volumes = list(run, "persistentvolumes").await?;
    Ok(Volume::all(&volumes, &list(run, "persistentvolumeclaims").await?))
}

async fn list(run: &mut Run<'_>, resource: &str) -> Result<Vec<Json>, String> {
    match api::ask(run, ApiQuery::Get(format!("/api/v1/{resource}")))
        .await
        .map_err(|error| error.message)?
    {
        ApiAnswer::Response(response) => {
            let body = response.map_err(|error| error.message)?;
            let list: Json = serde_json::from_str(&body.0).map_err(|error| error.to_string())?;
            Ok(list.get("items").and_then(Json::as_array).cloned().unwrap_or_default())
        }
        _ => Err("the host sent an unexpected reply".to_owned()),
    }
}
