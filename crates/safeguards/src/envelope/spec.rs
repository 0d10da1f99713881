//! What each command that changes a cluster may do. Its safeguards follow from that.

use k3sup_rs_cluster::safety::SafetyRule;

use self::Effect::{DeletesFiles, DeletesObjects, ReplacesKeys, Revokes, StopsCluster, StopsNodes};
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
    pub(crate) effects: &'static [Effect],
    pub(crate) restarts: Restarts,
    /// Whether timers and pipelines run it, so that it must not ask.
    pub(super) is_unattended: bool,
}

/// Something that a command may do, and that running it again would not undo or would repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// It stops nodes, or a member's service, while the others keep the cluster running.
    StopsNodes,
    /// It stops the whole cluster, or takes nodes down for good.
    StopsCluster,
    /// It deletes or overwrites objects or members in the store.
    DeletesObjects,
    /// It deletes or overwrites data that no snapshot of the store would hold or outlast.
    DeletesFiles,
    /// It replaces keys or CAs, which are in the store.
    ReplacesKeys,
    /// It makes a token or plain Secrets worthless, which a snapshot would preserve.
    Revokes,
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

/// The nodes that a command restarts as they are, and to which the rules for a restart apply first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Restarts {
    /// None, or those that a plan names.
    None,
    /// All targets.
    All(RestartKind),
    /// All targets, if they run K3s. The built-in node makes the change while it runs.
    K3s(RestartKind),
    /// The servers, if they run K3s.
    K3sServers(RestartKind),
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
    /// A snapshot would not undo the command.
    Never,
}

impl OperationSpec {
    /// Returns the phases that precede the command's playbook.
    pub fn phases(&self) -> Vec<Phase> {
        [Phase::MAINTENANCE, self.needs].concat()
    }

    /// Returns whether the command asks before it changes anything.
    pub fn asks(&self) -> bool {
        !self.effects.is_empty() && !self.is_unattended
    }

    pub(super) fn snapshot(&self) -> SnapshotPolicy {
        let may = |effect| self.effects.contains(&effect);
        match self.restarts {
            Restarts::All(RestartKind::Outage) => SnapshotPolicy::IfPossible,
            _ if !may(DeletesObjects) && !may(ReplacesKeys) => SnapshotPolicy::Never,
            // The command applies the whole inventory, so its plan shows whether it deletes anything.
            _ if self.settings == SettingsPolicy::Record => SnapshotPolicy::IfDestructive,
            _ => SnapshotPolicy::Required,
        }
    }

    /// Returns whether the command goes on if a check cannot be made. Only one that stops working nodes
    /// beside running applications does not. The others are repairs, or touch no node.
    pub(crate) fn tolerates_unknowns(&self) -> bool {
        !self.effects.contains(&StopsNodes) || self.identity != IdentityPolicy::Exact
    }

    /// Returns whether every server that was ready at the start must be ready at the end.
    pub(super) fn verifies_servers(&self) -> bool {
        self.effects.contains(&StopsNodes)
    }

    /// Returns whether the command can stop between two nodes, and sees in its next run which are left.
    pub(super) fn takes_deadline(&self) -> bool {
        matches!(self.restarts, Restarts::All(RestartKind::Reboot | RestartKind::NewBinary))
    }

    /// Returns whether the hosts' history lists the command.
    pub(super) fn is_recorded(&self) -> bool {
        self.resume != Resume::Unneeded
    }

    pub(super) fn named(command: &str) -> Option<&'static Self> {
        Self::ALL.iter().copied().find(|spec| spec.command == command)
    }
}

/// A command that changes nothing for good, and that no conflict or setting concerns.
const HARMLESS: OperationSpec = OperationSpec {
    command: "",
    goal: Goal::Own,
    identity: IdentityPolicy::Exact,
    resume: Resume::Unneeded,
    explains: &[],
    markers: &[],
    settings: SettingsPolicy::Ignore,
    needs: &[],
    effects: &[],
    restarts: Restarts::None,
    is_unattended: false,
};

const SETS_UP_NODES: &[Phase] = &[
    Phase::ResolveRelease,
    Phase::CheckBootstrap,
    Phase::RequireToken,
    Phase::ReadWorkloads,
    Phase::CheckSnapshots,
    Phase::Preflight,
    Phase::RequireServers,
];

/// Defines a constant for each command, and `ALL`, so that the generated tests miss none. Each must
/// state its goal and its effects.
macro_rules! specifications {
    ($($name:ident $command:literal { goal: $goal:expr, effects: $effects:expr, $($field:ident: $value:expr,)* })*) => {
        impl OperationSpec {
            $(
                #[doc = concat!("The policy of `", $command, "`.")]
                pub const $name: &Self = &Self { command: $command, goal: $goal, effects: $effects, $($field: $value,)* ..HARMLESS };
            )*

            /// All commands that change a cluster.
            pub const ALL: &[&Self] = &[$(Self::$name),*];
        }
    };
}

specifications! {
    UP "up" {
        goal: Goal::Deployed,
        effects: &[StopsNodes, DeletesObjects],
        resume: Resume::RepeatOrUp,
        settings: SettingsPolicy::Record,
        needs: SETS_UP_NODES,
        is_unattended: true,
    }
    JOIN "join" {
        // The node is ready.
        goal: Goal::Own,
        effects: &[],
        identity: IdentityPolicy::GeneratedInventory,
        needs: SETS_UP_NODES,
    }
    UPGRADE "upgrade" {
        goal: Goal::Upgraded,
        effects: &[StopsNodes],
        resume: Resume::RepeatOrUp,
        markers: &[Marker::Binary(".upgrading")],
        needs: &[Phase::ResolveRelease],
        restarts: Restarts::All(RestartKind::NewBinary),
    }
    RESTART "restart" {
        goal: Goal::Working("Restarted"),
        effects: &[StopsNodes],
        resume: Resume::Continue(&[]),
        needs: &[Phase::RequireServers, Phase::RequireAddresses],
        restarts: Restarts::All(RestartKind::Service),
    }
    REBOOT "reboot" {
        goal: Goal::Working("Rebooted"),
        effects: &[StopsNodes],
        resume: Resume::Continue(&["--all"]),
        // Unlike a restart, a reboot may give a host its address back.
        needs: &[Phase::RequireServers],
        restarts: Restarts::All(RestartKind::Reboot),
    }
    OS_UPGRADE "os upgrade" {
        goal: Goal::Working("Upgraded the packages, and rebooted"),
        effects: &[StopsNodes],
        resume: Resume::Repeat,
        restarts: Restarts::All(RestartKind::Reboot),
    }
    STOP "stop" {
        // The services have stopped, and no container runs.
        goal: Goal::Own,
        effects: &[StopsCluster],
        restarts: Restarts::All(RestartKind::Outage),
    }
    START "start" {
        goal: Goal::Started,
        effects: &[],
    }
    REMOVE "remove" {
        goal: Goal::Removed,
        effects: &[StopsNodes, DeletesObjects],
        resume: Resume::RepeatOrUp,
        settings: SettingsPolicy::Review,
        // `up` follows, which must not find bad input once the node has left.
        needs: &[Phase::ReadWorkloads],
    }
    REPLACE "replace" {
        goal: Goal::Replaced,
        effects: &[StopsNodes, DeletesObjects],
        resume: Resume::RepeatOrUp,
        settings: SettingsPolicy::Review,
        needs: &[Phase::ReadWorkloads],
    }
    ROTATE_CERTIFICATES "certificate rotate" {
        goal: Goal::Recertified,
        effects: &[StopsNodes],
        resume: Resume::Repeat,
        restarts: Restarts::K3s(RestartKind::NewCertificates),
        is_unattended: true,
    }
    ROTATE_CA "certificate rotate-ca" {
        goal: Goal::Working("Updated the CAs of"),
        effects: &[StopsNodes, ReplacesKeys],
        resume: Resume::Repeat,
        // The CA identifies a cluster of K3s, and the advice for two clusters is to erase one.
        explains: &[SafetyRule::TwoClusters, SafetyRule::DifferentCa],
        markers: &[
            Marker::Data("server/tls/next"),
            Marker::Data("server/tls/previous"),
            Marker::Data("server/tls/last-stage"),
            Marker::Data("server/k3sup-next-ca"),
        ],
        needs: &[Phase::RequireAllNodes],
        restarts: Restarts::K3s(RestartKind::Service),
    }
    ENCRYPT_SECRETS "secrets-encrypt enable" {
        // The datastore holds no Secret in plain text.
        goal: Goal::Own,
        effects: &[StopsNodes, Revokes],
        resume: Resume::Repeat,
        settings: SettingsPolicy::RecordOne("config.secrets-encryption"),
        restarts: Restarts::K3sServers(RestartKind::Service),
    }
    ROTATE_KEYS "secrets-encrypt rotate-keys" {
        goal: Goal::Working("Rotated the keys of"),
        effects: &[StopsNodes, ReplacesKeys],
        resume: Resume::Repeat,
        restarts: Restarts::K3sServers(RestartKind::Service),
    }
    ROTATE_TOKEN "token rotate" {
        goal: Goal::Revoked,
        effects: &[StopsNodes, Revokes],
        resume: Resume::RepeatOrUp,
        restarts: Restarts::K3s(RestartKind::NewToken),
    }
    RESTORE "restore" {
        goal: Goal::Restored("Restored the cluster"),
        effects: &[StopsCluster, DeletesFiles],
        identity: IdentityPolicy::NewMembers,
        resume: Resume::Fence,
        settings: SettingsPolicy::Review,
        needs: &[Phase::ResolveRelease, Phase::RequireToken, Phase::ReadWorkloads],
    }
    RECOVER "recover" {
        goal: Goal::Restored("Recovered the cluster"),
        effects: &[StopsCluster, DeletesFiles],
        identity: IdentityPolicy::NewMembers,
        resume: Resume::Fence,
        settings: SettingsPolicy::Review,
        needs: &[Phase::ResolveRelease, Phase::RequireToken, Phase::ReadWorkloads],
    }
    RESTORE_NAMESPACE "restore --namespace" {
        // The API has accepted each object.
        goal: Goal::Own,
        effects: &[DeletesObjects],
        identity: IdentityPolicy::SameCluster,
        resume: Resume::Repeat,
    }
    DEFRAG "defrag" {
        // Each member reports its new size.
        goal: Goal::Own,
        effects: &[StopsNodes],
        identity: IdentityPolicy::SameCluster,
    }
    VERIFY "verify" {
        // No acknowledged write is lost.
        goal: Goal::Own,
        effects: &[StopsCluster],
        resume: Resume::RepeatOrUp,
    }
    RESET "reset" {
        // The services have stopped, and their files are deleted.
        goal: Goal::Own,
        effects: &[StopsCluster, DeletesFiles],
        identity: IdentityPolicy::Erases,
        resume: Resume::RepeatOrUp,
    }
    SAVE_SNAPSHOT "snapshot save" {
        // The server reports the saved file.
        goal: Goal::Own,
        effects: &[],
        identity: IdentityPolicy::SameCluster,
    }
    PUSH_SNAPSHOT "snapshot push" {
        // The destination has accepted the file.
        goal: Goal::Own,
        effects: &[],
        identity: IdentityPolicy::SameCluster,
    }
    REMOVE_SNAPSHOTS "snapshot rm" {
        // Each location has confirmed the deletion.
        goal: Goal::Own,
        effects: &[DeletesFiles],
        identity: IdentityPolicy::SameCluster,
    }
    PRUNE_SNAPSHOTS "snapshot prune" {
        // Each location has confirmed the deletion.
        goal: Goal::Own,
        effects: &[DeletesFiles],
        identity: IdentityPolicy::SameCluster,
        settings: SettingsPolicy::Review,
    }
    BACK_UP_VOLUMES "volume backup" {
        // restic reports a complete backup of each volume.
        goal: Goal::Own,
        effects: &[],
        settings: SettingsPolicy::Review,
    }
    RESTORE_VOLUME "volume restore" {
        // restic has verified the restored files.
        goal: Goal::Own,
        effects: &[DeletesFiles],
    }
    FIX_HOSTS "preflight --fix" {
        // The checks run again.
        goal: Goal::Own,
        effects: &[DeletesFiles],
    }
}
