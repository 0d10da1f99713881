//! Snapshot commands: `snapshot save|status|restore`. `etcdutl` shares the last two.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use k3sup_rs_core::error::{ExitCode, Failure, chain};
use k3sup_rs_node::etcd::config::Config;
use k3sup_rs_node::etcd::restore::EtcdRestoreOptions;
use k3sup_rs_node::etcd::source;
use k3sup_rs_node::node::database;
use k3sup_rs_node::node::database::{DatabaseStatus, HashCheck};
use k3sup_rs_node::node::snapshots::inspect::content;
use k3sup_rs_store::rpc::pb::etcdserverpb::SnapshotRequest;
use k3sup_rs_store::store::types::Revision;
use serde_json::{Value as Json, json};

use super::connection::Connection;
use super::endpoints::format_size;
use super::printer::{Fields, PrintableResponse, ResponsePrinter, Table};
use super::status_to_failure;
use crate::output;

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Save a snapshot of the endpoint's member to a file with mode 0600
    Save {
        /// Snapshot file
        file: PathBuf,
    },
    /// Print the hash, revision, key count and size of a file written by `snapshot save`
    Status {
        /// Snapshot file
        file: PathBuf,
    },
    /// Restore a snapshot into the data directory of a member of a new cluster
    ///
    /// Accepts files from `snapshot save` (etcd or k3sup-rs) and `etcd-snapshot save` (K3s or
    /// k3sup-rs). Restore every member of --initial-cluster from the same snapshot, then start each
    /// with `k3sup-rs etcd`, using the same names and URLs. To restore a cluster of servers, use
    /// `k3sup-rs restore`.
    Restore(Box<RestoreArgs>),
}

#[derive(Debug, clap::Args)]
pub(super) struct RestoreArgs {
    /// Snapshot file
    file: PathBuf,

    /// Member name
    #[arg(long, default_value = "default")]
    name: String,

    /// Data directory, which must be empty or not exist [default: NAME.etcd]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// All members and their peer URLs: NAME=URL,… [default: this member only]
    #[arg(long, value_name = "MEMBERS")]
    initial_cluster: Option<String>,

    /// Token that distinguishes this cluster from others
    #[arg(long, default_value = "etcd-cluster", value_name = "TOKEN")]
    initial_cluster_token: String,

    /// The member's peer URLs, comma-separated
    #[arg(long, default_value = "http://localhost:2380", value_name = "URLS")]
    initial_advertise_peer_urls: String,

    /// Skip the integrity check; required for a database copied from a data directory, which has no
    /// hash
    #[arg(long)]
    skip_hash_check: bool,

    /// Increase the snapshot's latest revision by this amount
    #[arg(long, default_value_t = 0, value_name = "NUMBER", requires = "mark_compacted",
        value_parser = clap::value_parser!(i64).range(0..=i64::MAX / 4))]
    bump_revision: Revision,

    /// Mark all earlier revisions as compacted, so that watchers resynchronize
    #[arg(long, requires = "bump_revision")]
    mark_compacted: bool,
}

pub(super) async fn run(
    connection: &Connection,
    printer: ResponsePrinter,
    command: Command,
) -> Result<(), Failure> {
    match command {
        Command::Save { file } => save(connection, &file).await,
        Command::Status { file } => status(printer, &file),
        Command::Restore(args) => restore(*args),
    }
}

async fn save(connection: &Connection, file: &Path) -> Result<(), Failure> {
    if connection.endpoints().len() != 1 {
        let reason = "snapshot must be requested to one selected node, not multiple";
        return Err(Failure::new(ExitCode::BadInput, reason));
    }
    let mut client = connection.client()?;
    let mut chunks = connection.request(client.maintenance.snapshot(SnapshotRequest {})).await?;
    let io_failure = |error: std::io::Error| {
        Failure::new(ExitCode::Error, format!("{}: {error}", file.display()))
    };
    let directory = file.parent().filter(|parent| !parent.is_empty());
    let mut temp_file = tempfile::Builder::new()
        .prefix(".snapshot-")
        .suffix(".part")
        .tempfile_in(directory.unwrap_or(Path::new(".")))
        .map_err(io_failure)?;
    while let Some(response) = chunks.message().await.map_err(status_to_failure)? {
        temp_file.write_all(&response.blob).map_err(io_failure)?;
    }
    temp_file.as_file().sync_all().map_err(io_failure)?;
    temp_file.persist(file).map_err(|error| io_failure(error.error))?;
    output::line(&format!("Snapshot saved at {}", file.display()))
}

fn status(printer: ResponsePrinter, path: &Path) -> Result<(), Failure> {
    let file_failure =
        |reason: String| Failure::new(ExitCode::Error, format!("{}: {reason}", path.display()));
    let file = content(path).map_err(|reason| Failure::new(ExitCode::BadInput, reason))?;
    if !database::is_bolt_file(&file) {
        return Err(file_failure("not an etcd database".to_owned())
            .hint("list snapshots from `etcd-snapshot save` with `k3sup-rs etcd-snapshot ls`"));
    }
    let read = || database::status(&file, database::find_extent(&file, HashCheck::IfThere)?);
    let status = read().map_err(|error| file_failure(chain(&error)))?;
    printer.print_rows(&SnapshotStatusOutput(status))
}

/// The status of a snapshot file.
struct SnapshotStatusOutput(DatabaseStatus);

impl PrintableResponse for SnapshotStatusOutput {
    fn json(&self) -> Json {
        let Self(status) = self;
        json!({
            "hash": status.hash,
            "revision": status.revision,
            "totalKey": status.total_keys,
            "totalSize": status.bytes,
        })
    }

    fn fields(&self, fields: &mut Fields) {
        let Self(status) = self;
        fields.plain("Hash", status.hash);
        fields.plain("Revision", status.revision);
        fields.plain("Keys", status.total_keys);
        fields.plain("Size", status.bytes);
    }

    fn table(&self) -> Option<Table> {
        let Self(status) = self;
        let row = vec![
            format!("{:x}", status.hash),
            status.revision.to_string(),
            status.total_keys.to_string(),
            format_size(i64::try_from(status.bytes).unwrap_or(i64::MAX)),
        ];
        Some((vec!["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE"], vec![row]))
    }
}

fn restore(args: RestoreArgs) -> Result<(), Failure> {
    let mut flags = vec![
        format!("--name={}", args.name),
        format!("--initial-cluster-token={}", args.initial_cluster_token),
        format!("--initial-advertise-peer-urls={}", args.initial_advertise_peer_urls),
    ];
    flags.extend(args.data_dir.map(|dir| format!("--data-dir={}", dir.display())));
    flags.extend(args.initial_cluster.map(|members| format!("--initial-cluster={members}")));
    let config = Config::new(&source::gather(&flags, std::iter::empty())?)?;
    let check = if args.skip_hash_check { HashCheck::Skipped } else { HashCheck::Needed };
    let restore = EtcdRestoreOptions {
        snapshot: args.file,
        check,
        bump: args.bump_revision,
        compact: args.mark_compacted,
    };
    let revision = restore.run(&config)?;
    output::error(&format!(
        "restored {} at revision {revision} for member {} of {} in {}",
        restore.snapshot.display(),
        config.name,
        config.initial.len(),
        config.data_dir.display(),
    ));
    Ok(())
}
