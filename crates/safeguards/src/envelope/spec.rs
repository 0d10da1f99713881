//! The policy of every command that changes a cluster.
//!
//! No field has a default, and a step that a command omits needs a reason. The table in
//! `docs/reference/safeguards.md` and the tests of identity are generated from these specifications.

use k3sup_rs_cluster::safety::SafetyRule;

use super::goal::Goal;
use super::identity::DiscrepancyKind;
use crate::{Phase, RestartKind};

/// The policy of one command for each step of its envelope.
#[derive(Debug)]
pub struct OperationSpec {
    /// The command, as the user types it.
    pub command: &'static str,
    pub(crate) goal: Goal,
    pub(crate) identity: IdentityPolicy,
    pub(crate) resume: Resume,
    /// The obstacles that an unfinished run may cause. Finishing it replaces their own advice.
    pub(crate) explains: &'static [SafetyRule],
    /// The paths that exist on a node while the command is unfinished. Earlier releases left only these.
    pub(crate) markers: &'static [Marker],
    pub(crate) settings: SettingsPolicy,
    /// The phases that its playbook needs besides [`Phase::MAINTENANCE`].
    pub(crate) needs: &'static [Phase],
    pub(crate) restarts: RestartPolicy,
    pub(crate) confirm: Step,
    pub(crate) snapshot: SnapshotPolicy,
    /// Whether every server that was ready at the start must be ready at the end.
    pub(crate) verify: Step,
}

/// Whether the envelope performs a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Always,
    /// It does not, for this reason.
    Never(&'static str),
}

/// The conflicts between hosts and inventory with which a command can run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdentityPolicy {
    /// None.
    Exact,
    /// Any within the right cluster, because the command changes no node.
    SameCluster,
    /// Renamed hosts, because the command creates all members again.
    NewMembers,
    /// Any that do not matter once the hosts are erased.
    Erases,
    /// Those that follow from a generated inventory, which has no name and may lack servers.
    GeneratedInventory,
}

impl IdentityPolicy {
    /// Returns whether the command runs despite `kind`. `is_whole` says that it targets all nodes.
    pub(crate) fn tolerates(self, kind: DiscrepancyKind, is_whole: bool) -> bool {
        use DiscrepancyKind::{ChangedRole, Clone, OtherMembers, RenamedHost, WrongMachine};
        !kind.is_conflict()
            || match self {
                Self::Exact => false,
                Self::SameCluster => {
                    matches!(kind, RenamedHost | WrongMachine | Clone | ChangedRole)
                        || kind == DiscrepancyKind::RunsElsewhere
                }
                Self::NewMembers => kind == RenamedHost,
                Self::Erases => is_whole && matches!(kind, RenamedHost | WrongMachine | Clone),
                Self::GeneratedInventory => kind == OtherMembers,
            }
    }
}

/// The way in which an unfinished run of a command is completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resume {
    /// By running it again.
    Repeat,
    /// The same. If the command has these arguments, it skips the nodes that it has finished, because
    /// nothing on a node shows whether it has been restarted.
    Continue(&'static [&'static str]),
    /// By running it again, or by a complete `up`.
    RepeatOrUp,
    /// By the command that its fence names. It replaces all other unfinished operations.
    Fence,
    /// It leaves no node between two states. Such a command is not recorded.
    Unneeded,
}

/// The nodes that a command restarts. It is refused if one of them would not start again from its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestartPolicy {
    /// All targets.
    Nodes(RestartKind),
    /// All targets, if they run K3s. The built-in node makes the change while it runs.
    K3sNodes(RestartKind),
    /// The servers, if they run K3s.
    K3sServers(RestartKind),
    /// The nodes that the plan restarts with new settings.
    Planned,
    /// All nodes, at a later boot. The power may fail in any case, so a disk that would not return is only a warning.
    Outage,
    /// The envelope checks none, for this reason.
    Never(&'static str),
}

/// A path that shows an unfinished operation.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Marker {
    /// A path in a server's data directory.
    Data(&'static str),
    /// A suffix of the node's binary.
    Binary(&'static str),
}

/// What a command does with the inventory's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SettingsPolicy {
    /// It applies none.
    Ignore,
    /// It applies the setting with this name, and records only that.
    RecordOne(&'static str),
    /// It applies some of them, so it looks for slips.
    Review,
    /// It applies all of them, so it also records them.
    Record,
}

impl SettingsPolicy {
    /// Returns whether the inventory is compared with what was last applied.
    pub(crate) fn compares(self) -> bool {
        matches!(self, Self::Review | Self::Record)
    }
}

/// The snapshot that precedes a command's changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotPolicy {
    /// One is saved if the store serves. The command deletes nothing, so it does not depend on it.
    IfPossible,
    /// One is saved if the store serves, and the command waits for it.
    Required,
    /// The same, if the plan deletes objects or installs another release of K3s.
    IfDestructive,
    /// The envelope saves none, for this reason.
    Never(&'static str),
}

impl OperationSpec {
    /// Returns the phases that precede the command's playbook.
    pub fn phases(&self) -> Vec<Phase> {
        [Phase::MAINTENANCE, self.needs].concat()
    }

    /// Returns whether the command asks before it changes anything.
    pub fn asks(&self) -> bool {
        self.confirm == Step::Always
    }

    /// Returns whether the hosts' history lists the command.
    pub(super) fn is_recorded(&self) -> bool {
        self.resume != Resume::Unneeded
    }

    pub(super) fn named(command: &str) -> Option<&'static Self> {
        Self::ALL.iter().copied().find(|spec| spec.command == command)
    }
}

const STORE_UNCHANGED: SnapshotPolicy = SnapshotPolicy::Never("it leaves the stored data alone");
const STOPS_NO_NODE: Step = Step::Never("it stops no node");
const RESTARTS_NO_NODE: RestartPolicy = RestartPolicy::Never("it restarts no node");
const UP_FOLLOWS: RestartPolicy = RestartPolicy::Never("the `up` that follows writes the files");
const RESETS_ONE_SERVER: RestartPolicy =
    RestartPolicy::Never("it checks the server that it resets");
const DELETES_NOTHING: Step = Step::Never("it deletes nothing");
const UNATTENDED: Step = Step::Never("scripts run it unattended");
const WAITS_FOR_NODES: Step = Step::Never("its last play waits for every node");
const COMPARES_MEMBERS: Step = Step::Never("it compares the members' data instead");

const SETS_UP_NODES: &[Phase] = &[
    Phase::ResolveRelease,
    Phase::CheckBootstrap,
    Phase::RequireToken,
    Phase::ReadWorkloads,
    Phase::CheckSnapshots,
    Phase::Preflight,
    Phase::RequireServers,
];

/// Defines a constant for each command, and `ALL`, so that the generated tests miss none.
macro_rules! specifications {
    ($($name:ident $command:literal { $($field:ident: $value:expr,)* })*) => {
        impl OperationSpec {
            $(
                #[doc = concat!("The policy of `", $command, "`.")]
                pub const $name: &Self = &Self { command: $command, $($field: $value),* };
            )*

            /// All commands that change a cluster.
            pub const ALL: &[&Self] = &[$(Self::$name),*];
        }
    };
}

specifications! {
    UP "up" {
        goal: Goal::Deployed,
        identity: IdentityPolicy::Exact,
        resume: Resume::RepeatOrUp,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Record,
        needs: SETS_UP_NODES,
        restarts: RestartPolicy::Planned,
        confirm: UNATTENDED,
        snapshot: SnapshotPolicy::IfDestructive,
        verify: WAITS_FOR_NODES,
    }
    JOIN "join" {
        goal: Goal::Own("the node is ready"),
        identity: IdentityPolicy::GeneratedInventory,
        resume: Resume::Unneeded,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        needs: SETS_UP_NODES,
        restarts: RESTARTS_NO_NODE,
        confirm: UNATTENDED,
        snapshot: SnapshotPolicy::Never("it only adds a node"),
        verify: WAITS_FOR_NODES,
    }
    UPGRADE "upgrade" {
        goal: Goal::Upgraded,
        identity: IdentityPolicy::Exact,
        resume: Resume::RepeatOrUp,
        explains: &[],
        markers: &[Marker::Binary(".upgrading")],
        settings: SettingsPolicy::Ignore,
        needs: &[Phase::ResolveRelease],
        restarts: RestartPolicy::Nodes(RestartKind::NewBinary),
        confirm: Step::Always,
        snapshot: SnapshotPolicy::Never("it needs `pre-upgrade`, which is never deleted"),
        verify: Step::Always,
    }
    RESTART "restart" {
        goal: Goal::Working("Restarted"),
        identity: IdentityPolicy::Exact,
        resume: Resume::Continue(&[]),
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        needs: &[Phase::RequireServers, Phase::RequireAddresses],
        restarts: RestartPolicy::Nodes(RestartKind::Service),
        confirm: Step::Always,
        snapshot: STORE_UNCHANGED,
        verify: Step::Always,
    }
    REBOOT "reboot" {
        goal: Goal::Working("Rebooted"),
        identity: IdentityPolicy::Exact,
        resume: Resume::Continue(&["--all"]),
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        // Unlike a restart, a reboot may give a host its address back.
        needs: &[Phase::RequireServers],
        restarts: RestartPolicy::Nodes(RestartKind::Reboot),
        confirm: Step::Always,
        snapshot: STORE_UNCHANGED,
        verify: Step::Always,
    }
    OS_UPGRADE "os upgrade" {
        goal: Goal::Working("Upgraded the packages, and rebooted"),
        identity: IdentityPolicy::Exact,
        resume: Resume::Repeat,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        needs: &[],
        restarts: RestartPolicy::Nodes(RestartKind::Reboot),
        confirm: Step::Always,
        snapshot: STORE_UNCHANGED,
        verify: Step::Always,
    }
    STOP "stop" {
        goal: Goal::Own("the services have stopped, and no container runs"),
        identity: IdentityPolicy::Exact,
        resume: Resume::Unneeded,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        needs: &[],
        restarts: RestartPolicy::Outage,
        confirm: Step::Always,
        snapshot: SnapshotPolicy::IfPossible,
        verify: Step::Never("it stops all nodes"),
    }
    START "start" {
        goal: Goal::Started,
        identity: IdentityPolicy::Exact,
        resume: Resume::Unneeded,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        needs: &[],
        restarts: RESTARTS_NO_NODE,
        confirm: UNATTENDED,
        snapshot: STORE_UNCHANGED,
        verify: WAITS_FOR_NODES,
    }
    REMOVE "remove" {
        goal: Goal::Removed,
        identity: IdentityPolicy::Exact,
        resume: Resume::RepeatOrUp,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Review,
        // `up` follows, which must not find bad input once the node has left.
        needs: &[Phase::ReadWorkloads],
        restarts: UP_FOLLOWS,
        confirm: Step::Always,
        snapshot: SnapshotPolicy::Required,
        verify: Step::Always,
    }
    REPLACE "replace" {
        goal: Goal::Replaced,
        identity: IdentityPolicy::Exact,
        resume: Resume::RepeatOrUp,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Review,
        needs: &[Phase::ReadWorkloads],
        restarts: UP_FOLLOWS,
        confirm: Step::Always,
        snapshot: SnapshotPolicy::Required,
        verify: Step::Always,
    }
    ROTATE_CERTIFICATES "certificate rotate" {
        goal: Goal::Recertified,
        identity: IdentityPolicy::Exact,
        resume: Resume::Repeat,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        needs: &[],
        restarts: RestartPolicy::K3sNodes(RestartKind::NewCertificates),
        confirm: UNATTENDED,
        snapshot: STORE_UNCHANGED,
        verify: Step::Always,
    }
    ROTATE_CA "certificate rotate-ca" {
        goal: Goal::Working("Updated the CAs of"),
        identity: IdentityPolicy::Exact,
        resume: Resume::Repeat,
        // The CA identifies a cluster of K3s, and the advice for two clusters is to erase one.
        explains: &[SafetyRule::TwoClusters, SafetyRule::DifferentCa],
        markers: &[
            Marker::Data("server/tls/next"),
            Marker::Data("server/tls/previous"),
            Marker::Data("server/tls/last-stage"),
            Marker::Data("server/k3sup-next-ca"),
        ],
        settings: SettingsPolicy::Ignore,
        needs: &[Phase::RequireAllNodes],
        restarts: RestartPolicy::K3sNodes(RestartKind::Service),
        confirm: Step::Always,
        snapshot: SnapshotPolicy::Required,
        verify: Step::Always,
    }
    ENCRYPT_SECRETS "secrets-encrypt enable" {
        goal: Goal::Own("the datastore holds no Secret in plain text"),
        identity: IdentityPolicy::Exact,
        resume: Resume::Repeat,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::RecordOne("config.secrets-encryption"),
        needs: &[],
        restarts: RestartPolicy::K3sServers(RestartKind::Service),
        confirm: Step::Always,
        snapshot: SnapshotPolicy::Never("it would hold the Secrets in plain text"),
        verify: Step::Always,
    }
    ROTATE_KEYS "secrets-encrypt rotate-keys" {
        goal: Goal::Working("Rotated the keys of"),
        identity: IdentityPolicy::Exact,
        resume: Resume::Repeat,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        needs: &[],
        restarts: RestartPolicy::K3sServers(RestartKind::Service),
        confirm: Step::Always,
        snapshot: SnapshotPolicy::Required,
        verify: Step::Always,
    }
    ROTATE_TOKEN "token rotate" {
        goal: Goal::Revoked,
        identity: IdentityPolicy::Exact,
        resume: Resume::RepeatOrUp,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        needs: &[],
        restarts: RestartPolicy::K3sNodes(RestartKind::NewToken),
        confirm: Step::Always,
        snapshot: SnapshotPolicy::Never("the revoked token would open it"),
        verify: Step::Always,
    }
    RESTORE "restore" {
        goal: Goal::Restored("Restored the cluster"),
        identity: IdentityPolicy::NewMembers,
        resume: Resume::Fence,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Review,
        needs: &[Phase::ResolveRelease, Phase::RequireToken, Phase::ReadWorkloads],
        restarts: RESETS_ONE_SERVER,
        confirm: Step::Always,
        snapshot: SnapshotPolicy::Never("it saves `before-restore` just before it stops the servers"),
        verify: COMPARES_MEMBERS,
    }
    RECOVER "recover" {
        goal: Goal::Restored("Recovered the cluster"),
        identity: IdentityPolicy::NewMembers,
        resume: Resume::Fence,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Review,
        needs: &[Phase::ResolveRelease, Phase::RequireToken, Phase::ReadWorkloads],
        restarts: RESETS_ONE_SERVER,
        confirm: Step::Always,
        snapshot: SnapshotPolicy::Never("there is no quorum, and the old data is kept"),
        verify: COMPARES_MEMBERS,
    }
    RESTORE_NAMESPACE "restore --namespace" {
        goal: Goal::Own("the API has accepted each object"),
        identity: IdentityPolicy::SameCluster,
        resume: Resume::Repeat,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        needs: &[],
        restarts: RESTARTS_NO_NODE,
        confirm: Step::Always,
        snapshot: SnapshotPolicy::Required,
        verify: STOPS_NO_NODE,
    }
    DEFRAG "defrag" {
        goal: Goal::Own("each member reports its new size"),
        identity: IdentityPolicy::SameCluster,
        resume: Resume::Unneeded,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        needs: &[],
        restarts: RESTARTS_NO_NODE,
        confirm: Step::Always,
        snapshot: SnapshotPolicy::Never("the disk may be full, and no key changes"),
        verify: Step::Always,
    }
    VERIFY "verify" {
        goal: Goal::Own("no acknowledged write is lost"),
        identity: IdentityPolicy::Exact,
        resume: Resume::RepeatOrUp,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        needs: &[],
        restarts: RestartPolicy::Never("it tests whether nodes start again"),
        confirm: Step::Always,
        snapshot: SnapshotPolicy::Never("it writes only keys of its own"),
        verify: COMPARES_MEMBERS,
    }
    RESET "reset" {
        goal: Goal::Own("the services have stopped, and their files are deleted"),
        identity: IdentityPolicy::Erases,
        resume: Resume::RepeatOrUp,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        needs: &[],
        restarts: RESTARTS_NO_NODE,
        confirm: Step::Always,
        snapshot: SnapshotPolicy::Never("it would be erased with its server"),
        verify: Step::Never("it stops nodes for good"),
    }
    SAVE_SNAPSHOT "snapshot save" {
        goal: Goal::Own("the server reports the saved file"),
        identity: IdentityPolicy::SameCluster,
        resume: Resume::Unneeded,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        needs: &[],
        restarts: RESTARTS_NO_NODE,
        confirm: DELETES_NOTHING,
        snapshot: STORE_UNCHANGED,
        verify: STOPS_NO_NODE,
    }
    PUSH_SNAPSHOT "snapshot push" {
        goal: Goal::Own("the destination has accepted the file"),
        identity: IdentityPolicy::SameCluster,
        resume: Resume::Unneeded,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        needs: &[],
        restarts: RESTARTS_NO_NODE,
        confirm: DELETES_NOTHING,
        snapshot: STORE_UNCHANGED,
        verify: STOPS_NO_NODE,
    }
    REMOVE_SNAPSHOTS "snapshot rm" {
        goal: Goal::Own("each location has confirmed the deletion"),
        identity: IdentityPolicy::SameCluster,
        resume: Resume::Unneeded,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        needs: &[],
        restarts: RESTARTS_NO_NODE,
        confirm: Step::Always,
        snapshot: STORE_UNCHANGED,
        verify: STOPS_NO_NODE,
    }
    PRUNE_SNAPSHOTS "snapshot prune" {
        goal: Goal::Own("each location has confirmed the deletion"),
        identity: IdentityPolicy::SameCluster,
        resume: Resume::Unneeded,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Review,
        needs: &[],
        restarts: RESTARTS_NO_NODE,
        confirm: Step::Always,
        snapshot: STORE_UNCHANGED,
        verify: STOPS_NO_NODE,
    }
    BACK_UP_VOLUMES "volume backup" {
        goal: Goal::Own("restic reports a complete backup of each volume"),
        identity: IdentityPolicy::Exact,
        resume: Resume::Unneeded,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Review,
        needs: &[],
        restarts: RESTARTS_NO_NODE,
        confirm: UNATTENDED,
        snapshot: STORE_UNCHANGED,
        verify: STOPS_NO_NODE,
    }
    RESTORE_VOLUME "volume restore" {
        goal: Goal::Own("restic has verified the restored files"),
        identity: IdentityPolicy::Exact,
        resume: Resume::Unneeded,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        needs: &[],
        restarts: RESTARTS_NO_NODE,
        confirm: Step::Always,
        snapshot: STORE_UNCHANGED,
        verify: STOPS_NO_NODE,
    }
    FIX_HOSTS "preflight --fix" {
        goal: Goal::Own("the checks run again"),
        identity: IdentityPolicy::Exact,
        resume: Resume::Unneeded,
        explains: &[],
        markers: &[],
        settings: SettingsPolicy::Ignore,
        needs: &[],
        restarts: RESTARTS_NO_NODE,
        confirm: Step::Always,
        snapshot: STORE_UNCHANGED,
        verify: STOPS_NO_NODE,
    }
}
