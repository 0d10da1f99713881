//! The connections that a host tries, and their results.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// A test that a host runs, and that changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HealthProbe {
    /// The host's API server reaches the kubelet of this Node.
    Kubelet(String),
    /// This kernel setting is on.
    Sysctl(String),
    /// This address accepts a TCP connection.
    Connect(SocketAddr),
    /// Packets reach the pod with this address, and return.
    Pod(IpAddr),
    /// A DNS server resolves a name.
    Resolve {
        /// The DNS server.
        server: SocketAddr,
        /// The name.
        name: String,
        /// The correct answer.
        address: IpAddr,
    },
    /// The second address accepts a TCP connection from the local pod that has the first.
    ConnectFromPod(IpAddr, SocketAddr),
    /// The DNS settings that a kubelet gives its pods are the cluster's, or work as well.
    KubeletDns {
        /// The kubelet's Node.
        node: String,
        /// The address of the DNS Service.
        service: IpAddr,
        /// The DNS domain of the Services.
        domain: String,
        /// The address of the Service `default/kubernetes`.
        api: IpAddr,
    },
    /// This DNS server answers for a name outside the cluster, if the host's own name server does.
    Upstream(SocketAddr),
    /// Like [`Self::Connect`], with one short attempt, for a port that may well be closed.
    ConnectOnce(SocketAddr),
    /// The first address accepts a TCP connection if the second, to which it is forwarded, does.
    Forward(SocketAddr, SocketAddr),
}

/// The result of a [`HealthProbe`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HealthProbeResult {
    /// An attempt succeeded.
    Passed,
    /// All attempts failed, for this reason.
    Failed(String),
    /// The pod did not respond, and the host has only its default route to it.
    NoRoute,
    /// The DNS server responded, but not with the correct address.
    WrongAnswer,
    /// The probe says nothing about its target, for this reason.
    Inconclusive(String),
    /// The pod did not respond, and a policy rule gives the host this route to it.
    PolicyRoute(String),
}
