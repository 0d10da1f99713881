//! Reads `volume_backup`, and provides the variables of the playbooks in `volumes/`.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use k3sup_rs_ansible::template::{Engine, Var, Vars};
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_cluster::protocol::{ApiAnswer, ApiQuery};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::RunState as _;
use k3sup_rs_distribution::release::{DownloadError, ReleaseDownloader};
use k3sup_rs_distribution::settings::eval_host_var;
use k3sup_rs_volumes::{Config, Request, RestoreOptions, Settings, Volume};
use serde_json::{Value as Json, json};

use super::programs::{given_program, go_architecture};
use crate::Run;
use crate::transaction::{self, api};

const WITH_DEFAULTS: &str = "{{ volume_backup | combine({'schedule': k3sup_setting('volume_backup.schedule'), \
    'retention': k3sup_setting('volume_backup.retention') | int}) }}";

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
pub fn restores_files(engine: &Engine, vars: &Vars) -> bool {
    vars.get("volume_backup").is_some()
        && engine.condition("k3sup_setting('volume_restore') | bool", vars) != Ok(false)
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
    let setting = |name| {
        eval_host_var(engine, vars, &format!("k3sup_setting('volume_restic_{name}')"))
            .unwrap_or_default()
    };
    let (site, version) = (setting("url"), setting("version"));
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
    engine: &Engine,
    config: &Config,
    servers: impl Iterator<Item = &'a Vars>,
) -> Result<(), Failure> {
    let expressions = ["snapshot.s3.secret_key", "config['etcd-s3-secret-key']"];
    let mut keys =
        servers.flat_map(|vars| expressions.map(|it| eval_host_var(engine, vars, it))).flatten();
    if keys.any(|key| config.environment.values().any(|it| it.0.expose() == key)) {
        return Err(refusal(
            "agents would get the keys of the snapshots' bucket; give the volumes keys of their own",
        ));
    }
    Ok(())
}

/// Sets `k3sup_volume_config` and `k3sup_restic` on the nodes with `volume_backup`, and
/// `k3sup_volume_restore` on those of them that are about to start.
pub(super) async fn prepare(run: &mut Run<'_>) -> Result<(), Failure> {
    let (mut variables, mut starting) = (Vec::new(), Vec::new());
    let (engine, fleet) = (&run.context.engine, &run.fleet);
    for host in run
        .hosts()
        .iter()
        .filter(|it| !it.is_read_only && matches!(it.role, Some(Role::Server | Role::Agent)))
    {
        let vars = host.inventory_vars;
        let (Some(facts), Some(layout), Some(settings)) =
            (host.facts, host.layout, settings(engine, vars)?)
        else {
            continue;
        };
        let root = facts.lab_root.as_deref().unwrap_or_default();
        let config = settings.config(
            &fleet.cluster_name,
            run.cluster.node_name(host.name),
            fleet.distribution,
            layout,
            root,
        );
        if host.role == Some(Role::Agent) {
            let servers = fleet.hosts.iter().filter(|it| it.role == Some(Role::Server));
            check_agent_keys(engine, &config, servers.map(|it| &it.vars))?;
        }
        if let Some(path) = restic(engine, vars, &facts.architecture, !run.is_check_mode()).await? {
            variables.push((host.name.to_owned(), "k3sup_restic", Var::Plain(json!(path))));
        }
        variables.push((host.name.to_owned(), "k3sup_volume_config", secret_text(&json!(config))));
        if !run.cluster.is_ready(host.name) && restores_files(engine, vars) {
            starting.push((host.name.to_owned(), config));
        }
    }
    // A new cluster has no volumes, and a restore takes them from its snapshot.
    if !starting.is_empty() && run.cluster.has_working_api() && transaction::applies(run) {
        let all = Volume::all(
            &list(run, "persistentvolumes").await?,
            &list(run, "persistentvolumeclaims").await?,
        );
        for (host, config) in starting {
            let mut own = all.clone();
            own.retain(|it| {
                it.is_local_and_bound() && it.may_be_on(run.cluster.node_name(&host), &Json::Null)
            });
            let request = json!((config, Request::Restore(own, RestoreOptions::default())));
            variables.push((host, "k3sup_volume_restore", secret_text(&request)));
        }
    }
    for (host, name, value) in variables {
        run.cluster.extra_host_vars.entry(host).or_default().insert(name.to_owned(), value);
    }
    Ok(())
}

fn secret_text(value: &Json) -> Var {
    Var::data(json!(value.to_string()), true)
}

async fn list(run: &mut Run<'_>, resource: &str) -> Result<Vec<Json>, Failure> {
    let reason = match api::ask(run, ApiQuery::Get(format!("/api/v1/{resource}"))).await {
        Ok(ApiAnswer::Response(Ok(body))) => {
            let list: Json = serde_json::from_str(&body.0).unwrap_or_default();
            return Ok(list.get("items").and_then(Json::as_array).cloned().unwrap_or_default());
        }
        Ok(ApiAnswer::Response(Err(error))) => error.message,
        other => other.err().unwrap_or_default(),
    };
    Err(Failure::new(ExitCode::HostFailed, format!("cannot list the {resource}: {reason}"))
        .hint("to start nodes without restoring their volumes, add -e volume_restore=false"))
}
