//! The arguments of `k3sup-rs snapshot`.

use std::path::PathBuf;

use k3sup_rs_core::secret::Secret;
use k3sup_rs_node::node::snapshots::bundle::Key;

use crate::cli::output::Format;
use crate::cli::target::Target;
use crate::ops::Context;
use crate::ops::snapshot::KeySource;

/// Which cluster, and how to show what was done.
#[derive(Debug, clap::Args)]
pub struct Common {
    #[command(flatten)]
    pub(super) target: Target,
    /// How to show it
    #[arg(long, value_enum, default_value_t)]
    pub(super) output: Format,
}

/// What verbs have that change something.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Hold {
    /// Take the lock although another operator holds it
    #[arg(long)]
    pub(super) break_lock: bool,
}

/// How a snapshot is taken.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot save -i inventory.yaml
  k3sup-rs snapshot save -i inventory.yaml --name before-upgrade --on server2
  k3sup-rs snapshot save -i inventory.yaml --all           one on each server")]
pub struct Save {
    #[command(flatten)]
    pub(super) common: Common,
    /// What its name begins with; the server's name and the time follow
    #[arg(long, default_value = "on-demand")]
    pub(super) name: String,
    /// On this server
    #[arg(long, value_name = "SERVER")]
    pub(super) on: Option<String>,
    /// On every server
    #[arg(long, conflicts_with = "on")]
    pub(super) all: bool,
    /// Only say what would be done; ends with 7
    #[arg(long, short = 'C')]
    pub(super) check: bool,
    #[command(flatten)]
    pub(super) hold: Hold,
}

/// Which cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot ls -i inventory.yaml
  k3sup-rs snapshot ls -i inventory.yaml --output json

VERIFIED says how long ago a file was read to its end and found right, and NO when it was not yet.")]
pub struct Ls {
    #[command(flatten)]
    pub(super) common: Common,
}

/// Which snapshots are read.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot verify -i inventory.yaml               the newest of each place
  k3sup-rs snapshot verify on-demand-server1-1755900000 -i inventory.yaml
  k3sup-rs snapshot verify --all -i inventory.yaml

Servers read their own files; what is in S3 is fetched and read here. Ends with 1 when one is not right.")]
pub struct Verify {
    /// Their names [default: the newest of each place]
    pub(super) names: Vec<String>,
    /// All of them
    #[arg(long, conflicts_with = "names")]
    pub(super) all: bool,
    #[command(flatten)]
    pub(super) common: Common,
}

/// Which ones go.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot rm on-demand-server1-1755900000 -i inventory.yaml
  k3sup-rs snapshot rm on-demand-server1-1755900000 -i inventory.yaml --from s3 --yes
  k3sup-rs snapshot rm on-demand-server1-1755900000 -i inventory.yaml --check")]
pub struct Rm {
    /// Their names
    #[arg(required = true)]
    pub(super) names: Vec<String>,
    #[command(flatten)]
    pub(super) how: How,
}

/// Which ones stay.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot prune -i inventory.yaml                as many stay as the inventory says
  k3sup-rs snapshot prune --keep 3 -i inventory.yaml --check
  k3sup-rs snapshot prune --keep 1 --name before-upgrade -i inventory.yaml

Counts for each server by itself, on its disk and in S3: no server's snapshots push out another's.")]
pub struct Prune {
    /// How many of each server stay [default: the inventory's, else 5]
    #[arg(long, value_name = "COUNT")]
    pub(super) keep: Option<usize>,
    /// What their names begin with [default: that of scheduled ones]
    #[arg(long)]
    pub(super) name: Option<String>,
    #[command(flatten)]
    pub(super) how: How,
}

#[derive(Debug, clap::Args)]
pub(super) struct How {
    #[command(flatten)]
    pub(super) common: Common,
    /// Only from this server, or `s3`
    #[arg(long, value_name = "PLACE")]
    pub(super) from: Option<String>,
    /// Only say what would go; ends with 7 when something would
    #[arg(long, short = 'C')]
    pub(super) check: bool,
    /// Do not ask
    #[arg(long, short)]
    pub(super) yes: bool,
    #[command(flatten)]
    pub(super) hold: Hold,
}

/// Which snapshot, and where to.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot fetch latest -i inventory.yaml -o backup.age --recipient age1…
  k3sup-rs snapshot fetch on-demand-server1-1755900000 -i inventory.yaml -o backup.age   asks for a passphrase
  k3sup-rs snapshot fetch latest -i inventory.yaml -o plain.snap --plain

A bundle holds the snapshot, what is known of it and of its cluster, and the token. Without the token
a snapshot of K3s is of no use; who has both has the cluster: it is always encrypted.")]
pub struct Fetch {
    /// Name of the snapshot, or `latest`
    pub(super) name: String,
    #[command(flatten)]
    pub(super) common: Common,
    /// The new file
    #[arg(long = "file", short = 'o', value_name = "FILE")]
    pub(super) file: PathBuf,
    /// From this server, or `s3`
    #[arg(long, value_name = "PLACE")]
    pub(super) from: Option<String>,
    #[command(flatten)]
    pub(super) key: SealKey,
    /// Only the snapshot itself, without the token, not encrypted
    #[arg(long, conflicts_with_all = ["recipient", "passphrase_file"])]
    pub(super) plain: bool,
}

/// For whom it is encrypted.
#[derive(Debug, clap::Args)]
pub(super) struct SealKey {
    /// Encrypt to this recipient of age; may be repeated
    #[arg(long, value_name = "age1…")]
    pub(super) recipient: Vec<String>,
    /// Encrypt to the passphrase in this file
    #[arg(long, value_name = "FILE", conflicts_with = "recipient")]
    pub(super) passphrase_file: Option<PathBuf>,
}

/// What goes where.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot push backup.age -i inventory.yaml --identity key.txt
  k3sup-rs snapshot push backup.age -i inventory.yaml --to server2      asks for the passphrase
  k3sup-rs snapshot push plain.snap -i inventory.yaml --as on-demand-server1-1755900000

A bundle's token is kept for the cluster when none is known here yet.")]
pub struct Push {
    /// The bundle or the snapshot
    pub(super) file: PathBuf,
    #[command(flatten)]
    pub(super) common: Common,
    /// To this server [default: the first that is reached]
    #[arg(long, value_name = "SERVER")]
    pub(super) to: Option<String>,
    /// Its name there [default: the bundle's, or the file's]
    #[arg(long = "as", value_name = "NAME")]
    pub(super) name: Option<String>,
    #[command(flatten)]
    pub(super) key: BundleKey,
    /// Only say what would be done; ends with 7
    #[arg(long, short = 'C')]
    pub(super) check: bool,
    #[command(flatten)]
    pub(super) hold: Hold,
}

/// The key that decrypts a bundle. Without one, the passphrase is asked for.
#[derive(Debug, Default, clap::Args)]
pub struct BundleKey {
    /// File with the age identity that decrypts a bundle
    #[arg(long, value_name = "FILE")]
    pub(super) identity: Option<PathBuf>,
    /// File with the passphrase of a bundle
    #[arg(long, value_name = "FILE", conflicts_with = "identity")]
    pub(super) passphrase_file: Option<PathBuf>,
}

impl Common {
    /// Returns the context for an operation that changes nothing on the servers.
    pub(super) fn context(&self) -> Context {
        self.target.context(self.output)
    }

    /// Returns the context for an operation that takes the cluster's lock.
    pub(super) fn locking_context(&self, check: bool, hold: Hold) -> Context {
        let mut context = self.context();
        context.options.check = check;
        context.options.break_lock = hold.break_lock;
        context
    }
}

impl How {
    pub(super) fn context(&self) -> Context {
        let mut context = self.common.locking_context(self.check, self.hold);
        context.options.assume_yes = self.yes;
        context
    }
}

impl SealKey {
    pub(super) fn source(self) -> KeySource {
        if self.recipient.is_empty() {
            return self.passphrase_file.map_or(KeySource::Ask, KeySource::PassphraseFile);
        }
        KeySource::Key(Key::Keys(self.recipient.iter().map(Secret::new).collect()))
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
