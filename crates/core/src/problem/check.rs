//! The checks that find problems, by their documented names.

use serde::{Deserialize, Serialize};

macro_rules! checks {
    ($($name:ident $word:literal $why:literal;)*) => {
        /// The available checks, in table order.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Check {
            $(#[doc = $why] #[serde(rename = $word)] $name,)*
            /// A precondition of one command, which `doctor` does not report.
            #[serde(rename = "command")]
            Command,
        }

        impl Check {
            /// The checks of `preflight` and `doctor`.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the name of the check, as printed and documented.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $word,)* Self::Command => "command" }
            }

            /// Returns the reason that the check matters.
            pub const fn why(self) -> &'static str {
                match self {
                    $(Self::$name => $why,)*
                    Self::Command => "a command does not start unless it can end safely",
                }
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
    Node "node" "a node must run, and start again, with the settings of the inventory";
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
