//! The arguments of `k3sup-rs snapshot`.

use std::path::PathBuf;

use k3sup_rs_backup::Selector;
use k3sup_rs_core::risk::Risk;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_node::node::snapshots::bundle::BundleCryptoKey;
use k3sup_rs_ops::Context;
use k3sup_rs_ops::snapshot::{KeySource, SnapshotAccess};

use crate::cli::options::ReviewArgs;
use crate::cli::output::Format;
use crate::cli::target::Target;

/// Options shared by all `snapshot` subcommands.
#[derive(Debug, clap::Args)]
pub(crate) struct SnapshotCommonArgs {
    #[command(flatten)]
    pub(super) target: Target,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    pub(super) output: Format,
}

/// Lock options of the subcommands that make changes.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct SnapshotLockArgs {
    /// Take the cluster lock even if another operator holds it
    #[arg(long)]
    pub(super) break_lock: bool,
}

/// Arguments of `snapshot save`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot save -i inventory.yaml
  k3sup-rs snapshot save -i inventory.yaml --name before-upgrade --on server2
  k3sup-rs snapshot save -i inventory.yaml --all   one snapshot on each server")]
pub(crate) struct Save {
    #[command(flatten)]
    pub(super) common: SnapshotCommonArgs,
    /// Name prefix; the server name and a timestamp are appended
    #[arg(long, default_value = "on-demand")]
    pub(super) name: String,
    /// Take the snapshot on this server
    #[arg(long, value_name = "SERVER")]
    pub(super) on: Option<String>,
    /// Take a snapshot on every server
    #[arg(long, conflicts_with = "on")]
    pub(super) all: bool,
    /// Only show what would be done, and exit with 7
    #[arg(long, short = 'C')]
    pub(super) check: bool,
    #[command(flatten)]
    pub(super) hold: SnapshotLockArgs,
}

/// Arguments of `snapshot ls`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot ls -i inventory.yaml
  k3sup-rs snapshot ls -i inventory.yaml --output json

VERIFIED shows how long ago the file last passed a full integrity check, or NO if it has not been
checked.")]
pub(crate) struct Ls {
    #[command(flatten)]
    pub(super) common: SnapshotCommonArgs,
}

/// Arguments of `snapshot verify`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot verify -i inventory.yaml   the newest in each location
  k3sup-rs snapshot verify on-demand-server1-1755900000 -i inventory.yaml
  k3sup-rs snapshot verify --all -i inventory.yaml
  k3sup-rs snapshot verify backup.age --identity key.txt   a file; needs no inventory

Servers verify their own files. Snapshots in S3 are downloaded and verified on this machine. Exits
with 1 if a snapshot is damaged, or if a bundle's token does not open its snapshot.")]
pub(crate) struct Verify {
    /// Snapshot names, `latest`, or local snapshot or bundle files [default: the newest in each location]
    pub(super) names: Vec<String>,
    /// Verify all snapshots
    #[arg(long, conflicts_with = "names")]
    pub(super) all: bool,
    #[command(flatten)]
    pub(super) key: BundleKey,
    #[command(flatten)]
    pub(super) common: SnapshotCommonArgs,
}

/// Arguments of `snapshot rm`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot rm on-demand-server1-1755900000 -i inventory.yaml
  k3sup-rs snapshot rm on-demand-server1-1755900000 -i inventory.yaml --from s3 --yes
  k3sup-rs snapshot rm on-demand-server1-1755900000 -i inventory.yaml --check")]
pub(crate) struct Rm {
    /// Snapshot names
    #[arg(required = true)]
    pub(super) names: Vec<String>,
    #[command(flatten)]
    pub(super) how: SnapshotRemovalArgs,
}

/// Arguments of `snapshot prune`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot prune -i inventory.yaml   use the inventory's retention
  k3sup-rs snapshot prune --keep 3 -i inventory.yaml --check
  k3sup-rs snapshot prune --keep 1 --name before-upgrade -i inventory.yaml

Retention is counted separately for each server, on disk and in S3, so one server's snapshots never
displace another's.")]
pub(crate) struct Prune {
    /// Number of snapshots to keep per server [default: the inventory's retention, otherwise 5]
    #[arg(long, value_name = "COUNT")]
    pub(super) keep: Option<usize>,
    /// Name prefix of the snapshots to prune [default: the prefix of scheduled snapshots]
    #[arg(long)]
    pub(super) name: Option<String>,
    #[command(flatten)]
    pub(super) removal: SnapshotRemovalArgs,
    #[command(flatten)]
    pub(super) review: ReviewArgs,
}

#[derive(Debug, clap::Args)]
pub(super) struct SnapshotRemovalArgs {
    #[command(flatten)]
    pub(super) common: SnapshotCommonArgs,
    /// Delete only from this server, or from `s3`
    #[arg(long, value_name = "PLACE")]
    pub(super) from: Option<String>,
    /// Only show what would be deleted; exits with 7 if there is anything
    #[arg(long, short = 'C')]
    pub(super) check: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(super) yes: bool,
    /// Continue although a cluster would have no good snapshot left
    #[arg(long)]
    allow_last_snapshot: bool,
    #[command(flatten)]
    pub(super) hold: SnapshotLockArgs,
}

/// Arguments of `snapshot fetch`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot fetch latest --file backup.age --recipient age1…
  k3sup-rs snapshot fetch on-demand-server1-1755900000 --file backup.age   prompt for a passphrase
  k3sup-rs snapshot fetch latest --file plain.snap --plain

A bundle contains the snapshot, metadata about the snapshot and its cluster, and the token. A
snapshot cannot be restored without the token, and anyone with both controls the cluster, so bundles
are always encrypted.")]
pub(crate) struct Fetch {
    /// Name of the snapshot, or `latest`
    pub(super) name: String,
    #[command(flatten)]
    pub(super) common: SnapshotCommonArgs,
    /// File to create
    #[arg(long, value_name = "FILE")]
    pub(super) file: PathBuf,
    /// Fetch from this server, or from `s3`
    #[arg(long, value_name = "PLACE")]
    pub(super) from: Option<String>,
    #[command(flatten)]
    pub(super) key: BundleEncryptionArgs,
    /// Fetch only the snapshot, unencrypted and without the token
    #[arg(long, conflicts_with_all = ["recipient", "passphrase_file"])]
    pub(super) plain: bool,
}

/// Bundle encryption options.
#[derive(Debug, clap::Args)]
pub(super) struct BundleEncryptionArgs {
    /// Encrypt to this age recipient; may be repeated
    #[arg(long, value_name = "age1…")]
    pub(super) recipient: Vec<String>,
    /// Encrypt with the passphrase in this file
    #[arg(long, value_name = "FILE", conflicts_with = "recipient")]
    pub(super) passphrase_file: Option<PathBuf>,
}

/// Arguments of `snapshot push`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot push backup.age -i inventory.yaml --identity key.txt
  k3sup-rs snapshot push backup.age -i inventory.yaml --to server2   prompt for the passphrase
  k3sup-rs snapshot push plain.snap -i inventory.yaml --as on-demand-server1-1755900000

The bundle's token is kept on this machine, where `restore` finds it.")]
pub(crate) struct Push {
    /// Bundle or snapshot file
    pub(super) file: PathBuf,
    #[command(flatten)]
    pub(super) common: SnapshotCommonArgs,
    /// Upload to this server [default: the first reachable one]
    #[arg(long, value_name = "SERVER")]
    pub(super) to: Option<String>,
    /// Name on the server [default: the name in the bundle, or the file name]
    #[arg(long = "as", value_name = "NAME")]
    pub(super) name: Option<String>,
    #[command(flatten)]
    pub(super) key: BundleKey,
    /// Only show what would be done, and exit with 7
    #[arg(long, short = 'C')]
    pub(super) check: bool,
    #[command(flatten)]
    pub(super) lock: SnapshotLockArgs,
}

/// Options for finding a snapshot and decrypting its Secrets.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct SnapshotAccessArgs {
    /// Take the snapshot from this server, or from `s3`
    #[arg(long, value_name = "PLACE")]
    from: Option<String>,
    /// File containing the token that the cluster had when the snapshot was taken [default: the
    /// bundle's or the cluster's]
    #[arg(long, value_name = "FILE")]
    pub(super) token_file: Option<PathBuf>,
    /// Encryption configuration of the API server, if the snapshot does not contain it
    #[arg(long, value_name = "FILE")]
    encryption_config: Option<PathBuf>,
}

/// Options of the subcommands that read the contents of a snapshot.
#[derive(Debug, clap::Args)]
pub(super) struct SnapshotContentArgs {
    #[command(flatten)]
    pub(super) common: SnapshotCommonArgs,
    #[command(flatten)]
    pub(super) key: BundleKey,
    #[command(flatten)]
    pub(super) access: SnapshotAccessArgs,
}

/// Arguments of `snapshot show`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot show latest                            counts and sizes by kind and namespace
  k3sup-rs snapshot show ./snapshot.db -n shop all         list a namespace; needs no inventory
  k3sup-rs snapshot show latest -n shop deployment/web     one object as YAML
  k3sup-rs snapshot show latest -n shop secret/db --show-secrets")]
pub(crate) struct Show {
    /// Name of a snapshot, a local snapshot or bundle file, `s3://BUCKET/FOLDER/NAME`, or `latest`
    pub(super) snapshot: String,
    /// List the objects of a kind or of `all` kinds, or print one object
    #[arg(value_name = "KIND[/NAME]")]
    pub(super) selector: Option<Selector>,
    /// Show only this namespace
    #[arg(long, short)]
    pub(super) namespace: Option<String>,
    /// Do not mask the values of a Secret
    #[arg(long = "show-secrets", requires = "selector")]
    pub(super) reveals_secrets: bool,
    #[command(flatten)]
    pub(super) content: SnapshotContentArgs,
}

/// Arguments of `snapshot diff`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot diff latest                      what has changed since the newest snapshot
  k3sup-rs snapshot diff latest -n shop --fields     with the fields that differ
  k3sup-rs snapshot diff monday.db tuesday.db        two files; needs no inventory")]
pub(crate) struct Diff {
    /// Name of a snapshot, a local snapshot or bundle file, `s3://BUCKET/FOLDER/NAME`, or `latest`
    #[arg(value_name = "A")]
    pub(super) before: String,
    /// Snapshot to compare it with [default: the running cluster]
    #[arg(value_name = "B")]
    pub(super) after: Option<String>,
    /// Compare only this namespace
    #[arg(long, short)]
    pub(super) namespace: Option<String>,
    /// Compare only this kind or object
    #[arg(long, value_name = "KIND[/NAME]")]
    pub(super) only: Option<Selector>,
    /// Show the fields that differ
    #[arg(long)]
    pub(super) fields: bool,
    /// Include Leases, Events and status changes
    #[arg(long)]
    pub(super) all: bool,
    /// Do not mask the values of Secrets
    #[arg(long, requires = "fields")]
    pub(super) show_secrets: bool,
    #[command(flatten)]
    pub(super) content: SnapshotContentArgs,
}

/// Arguments of `snapshot rehearse`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot rehearse --from s3               the newest snapshot in S3
  k3sup-rs snapshot rehearse backup.age --identity key.txt --api-server ./kube-apiserver
  k3sup-rs snapshot rehearse --from s3 --volumes     also the files of all volumes
  k3sup-rs snapshot rehearse --keep                  look around with kubectl

The copy runs on this machine's loopback address, without controllers, and the cluster is not
changed. Exits with 0 only if the token opens the snapshot and its objects can be read.")]
pub(crate) struct Rehearse {
    /// Name of a snapshot, a local snapshot or bundle file, `s3://BUCKET/FOLDER/NAME`, or `latest`
    #[arg(default_value = "latest")]
    pub(super) snapshot: String,
    /// The kube-apiserver to start [default: one of the snapshot's version in `kubernetes_bin_dir`
    /// or PATH]
    #[arg(long, value_name = "FILE")]
    pub(super) api_server: Option<PathBuf>,
    /// Print the path of a kubeconfig, and keep the copy running until Ctrl-C
    #[arg(long)]
    pub(super) keep: bool,
    /// Also restore the volumes' backups on this machine, and verify their files
    #[arg(long)]
    pub(super) volumes: bool,
    /// The same for this claim only, as NAMESPACE/NAME or a unique NAME (repeatable)
    #[arg(long, value_name = "CLAIM")]
    pub(super) claim: Vec<String>,
    /// Directory with room for the largest volume [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    pub(super) scratch_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(super) content: SnapshotContentArgs,
}

impl SnapshotAccessArgs {
    pub(in crate::cli) fn with_key(self, key: BundleKey) -> SnapshotAccess {
        SnapshotAccess {
            key: key.source(),
            from: self.from,
            token_file: self.token_file,
            encryption_config: self.encryption_config,
        }
    }
}

impl SnapshotContentArgs {
    pub(super) fn into_parts(self) -> (Context, SnapshotAccess, Format) {
        (self.common.context(), self.access.with_key(self.key), self.common.output)
    }
}

/// The key that decrypts a bundle. Without one, the user is prompted for the passphrase.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct BundleKey {
    /// File containing the age identity that decrypts a bundle
    #[arg(long, value_name = "FILE")]
    pub(super) identity: Option<PathBuf>,
    /// File containing the passphrase of a bundle
    #[arg(long, value_name = "FILE", conflicts_with = "identity")]
    pub(super) passphrase_file: Option<PathBuf>,
}

impl SnapshotCommonArgs {
    /// Returns the context for an operation that changes nothing on the servers.
    pub(super) fn context(&self) -> Context {
        self.target.context(self.output)
    }

    /// Returns the context for an operation that takes the cluster's lock. With `check`, the
    /// operation only shows what it would do.
    pub(super) fn locking_context(&self, check: bool, lock: SnapshotLockArgs) -> Context {
        let mut context = self.context();
        context.options.check = check;
        context.options.break_lock = lock.break_lock;
        context
    }
}

impl SnapshotRemovalArgs {
    pub(super) fn context(&self) -> Context {
        let mut context = self.common.locking_context(self.check, self.hold);
        context.options.assume_yes = self.yes;
        context
            .options
            .accepted_risks
            .extend(self.allow_last_snapshot.then_some(Risk::LastSnapshot));
        context
    }
}

impl BundleEncryptionArgs {
    pub(super) fn source(self) -> KeySource {
        if self.recipient.is_empty() {
            return self.passphrase_file.map_or(KeySource::Ask, KeySource::PassphraseFile);
        }
        KeySource::Key(BundleCryptoKey::Keys(self.recipient.iter().map(Secret::new).collect()))
    }
}

impl BundleKey {
    pub(in crate::cli) fn source(self) -> KeySource {
        match self.identity {
            Some(file) => KeySource::IdentityFile(file),
            None => self.passphrase_file.map_or(KeySource::Ask, KeySource::PassphraseFile),
        }
    }
}
