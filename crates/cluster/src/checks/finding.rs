//! The results of checks.

use k3sup_rs_core::advice::{Refusal, Remedy};
use k3sup_rs_core::error::{ExitCode, Failure};
use serde::{Serialize, Serializer};

macro_rules! checks {
    ($($name:ident $word:literal $why:literal;)*) => {
        /// The available checks, in table order.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Check { $(#[doc = $why] $name,)* }

        impl Check {
            /// All checks.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the name of the check, as printed and documented.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $word,)* }
            }

            /// Returns the reason that the check matters.
            pub const fn why(self) -> &'static str {
                match self { $(Self::$name => $why,)* }
            }
        }
    };
}

checks! {
    Reach "reach" "an unreachable host can be neither inspected nor changed";
    System "system" "services are run by systemd or OpenRC, and the binaries are for 64-bit Intel and ARM";
    Processors "cpus" "a server that is starved of CPU misses heartbeats, and the leader is lost";
    ControlGroups "cgroups" "container memory is managed by cgroups, and the kubelet does not start without them";
    Memory "memory" "the kernel kills processes when memory runs out";
    Disk "disk" "a store that cannot write stops, and so does everything that depends on it";
    DiskSpeed "fsync" "each write is acknowledged when a quorum has it on disk; a slow disk slows all \
         writes, and a very slow one causes leader loss";
    Clock "clock" "certificates and leases depend on the clock, and K3s exits when files appear newer \
         than the datastore";
    Identity "identity" "two machines with the same name, ID or address replace each other in the cluster";
    Ports "ports" "a node does not start when another process uses its port";
    Network "network" "members and nodes talk to each other on these ports";
    RoundTrip "rtt" "each write waits for a round trip to another server, and heartbeats must arrive in time";
    Route "route" "a node's address is derived from the default route, and K3s does not start without one";
    Data "data" "existing data determines what a server does, and another cluster's data must not be \
         taken over";
    Servers "servers" "an even number of servers survives no more failures than one fewer";
    Settings "settings" "servers with different settings cannot form a cluster: the second one is rejected \
         when it joins";
    Node "node" "a node that is not ready does nothing for the cluster";
    Quorum "quorum" "without a majority of the voters nothing can be written";
    Members "members" "each offline member reduces the number of failures that the cluster survives";
    Learners "learners" "a learner does not vote, and while there is one no other server can join";
    Lag "lag" "a member that is far behind serves old data and cannot take over";
    Leader "leader" "while there is no leader nothing can be written, and watches may break";
    Alarms "alarms" "while an alarm is active, writes are refused";
    Quota "quota" "a store at its quota raises the alarm NOSPACE and refuses all writes";
    Snapshots "snapshots" "when a quorum of disks is lost, only a snapshot can recover the cluster";
    Certificates "certificates" "when a certificate expires, clients that verify it can no longer connect to the node";
    Kubernetes "kubernetes" "a node runs pods only while its Kubernetes components are healthy and it is schedulable";
    Workloads "workloads" "Kubernetes takes five minutes to replace the pods of a dead node, and a Service without \
         another pod is down until then";
    Volumes "volumes" "a pod cannot move away from a volume that is on one node";
    Dns "dns" "nearly every application resolves names, so an outage of the cluster's DNS affects all of them";
    Endpoint "endpoint" "clients that know only one server lose the cluster with it";
    PodNetwork "pod-network" "nodes are Ready even if their pods cannot reach each other";
}

impl Serialize for Check {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The check passed.
    Good,
    /// The value was not measured.
    Unknown,
    /// The system works, but the problem should be fixed.
    Warning,
    /// The system does not work, or will soon stop working.
    Bad,
}

impl Severity {
    /// Returns the label used in tables.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Good => "ok",
            Self::Unknown => "unknown",
            Self::Warning => "warning",
            Self::Bad => "bad",
        }
    }
}

/// The result of one check for one host or for the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The check that produced the finding.
    pub check: Check,
    /// The host; `None` for the whole cluster.
    pub host: Option<String>,
    /// The severity.
    pub severity: Severity,
    /// The measured value, in short form.
    pub value: String,
    /// The problem and its likely cause; empty if there is no problem.
    pub message: String,
    /// The reason that the check matters.
    pub why: &'static str,
    /// The recommended action.
    pub action: Option<String>,
    /// Whether the user can override the finding with `--force`.
    pub forceable: bool,
    /// Whether `preflight --fix` fixes the problem.
    pub fixable: bool,
}

impl Finding {
    fn new(check: Check, severity: Severity, value: String, message: String) -> Self {
        Self {
            check,
            host: None,
            severity,
            value,
            message,
            why: check.why(),
            action: None,
            forceable: false,
            fixable: false,
        }
    }

    /// Creates a passing finding.
    pub(super) fn passed(check: Check, value: impl Into<String>) -> Self {
        Self::new(check, Severity::Good, value.into(), String::new())
    }

    /// Creates a finding for a value that was not measured, with the reason.
    pub(super) fn unknown(check: Check, reason: impl Into<String>) -> Self {
        Self::new(check, Severity::Unknown, "-".to_owned(), reason.into())
    }

    /// Creates a finding for a problem that should be fixed.
    pub(super) fn warning(
        check: Check,
        value: impl Into<String>,
        message: impl Into<String>,
    ) -> Self {
        Self::new(check, Severity::Warning, value.into(), message.into())
    }

    /// Creates a finding for a failure.
    pub(super) fn failure(
        check: Check,
        value: impl Into<String>,
        message: impl Into<String>,
    ) -> Self {
        Self::new(check, Severity::Bad, value.into(), message.into())
    }

    /// Writes `remedy` into the finding.
    pub(super) fn with_action(mut self, remedy: Remedy) -> Self {
        self.action = Some(remedy.into());
        self
    }

    /// Allows `--force` to override the finding.
    pub(super) fn forceable(mut self) -> Self {
        self.forceable = true;
        self
    }

    /// Marks the problem as fixable by `preflight --fix`.
    pub(super) fn fixable(mut self) -> Self {
        self.fixable = true;
        self
    }

    /// Sets the host that the finding applies to.
    pub(super) fn for_host(mut self, host: &str) -> Self {
        self.host = Some(host.to_owned());
        self
    }

    /// Returns whether the finding stops a run. `force` is whether the user passed `--force`.
    pub fn stops(&self, force: bool) -> bool {
        self.severity == Severity::Bad && !(force && self.forceable)
    }

    /// Formats the problem as one line, prefixed with its host.
    pub fn line(&self) -> String {
        match &self.host {
            Some(host) => format!("{host}: {}", self.message),
            None => self.message.clone(),
        }
    }

    /// Returns the exit code of a run that this finding stops.
    pub fn exit_code(&self) -> ExitCode {
        match self.check {
            Check::Reach => ExitCode::Unreachable,
            Check::Settings => ExitCode::BadInput,
            Check::Data | Check::Quorum => ExitCode::Refused,
            _ if self.forceable => ExitCode::Refused,
            _ => ExitCode::HostFailed,
        }
    }
}

/// Builds the error for a run that these findings stop before it changes anything.
pub fn refusal(blocking: &[&Finding]) -> Failure {
    let lines: Vec<String> = blocking.iter().map(|finding| finding.line()).collect();
    let actions = blocking.iter().filter_map(|finding| finding.action.as_deref());
    let mut remedies = actions.map(Remedy::from_hint);
    let first = remedies.next().unwrap_or_else(|| Remedy::manual("remove the cause"));
    let mut refusal = remedies.fold(Refusal::new(lines.join("\n"), first), Refusal::or);
    if blocking.iter().all(|finding| finding.forceable) {
        refusal = refusal.or(Remedy::again_with("--force").to("continue anyway"));
    }
    let refusal = refusal
        .unchanged("nothing was changed on any host; fix this and run the same command again");
    Failure { code: exit_code(blocking), ..refusal.into() }
}

/// Returns the exit code of a run that these findings stop. Risk of data loss takes precedence,
/// then bad input, then host failures.
pub fn exit_code(findings: &[&Finding]) -> ExitCode {
    let order = [ExitCode::Refused, ExitCode::BadInput, ExitCode::HostFailed];
    let has = |code: &ExitCode| findings.iter().any(|finding| finding.exit_code() == *code);
    order.into_iter().find(has).unwrap_or(ExitCode::Unreachable)
}
