//! Peer authentication: checks a peer's claimed identity against its certificate.
//!
//! Connections use mutual TLS with the cluster's peer CA, unless configured otherwise. The first
//! frame then names the cluster, the sender and the recipient. Removed members, members of other
//! clusters and members that present another member's certificate are rejected, so they cannot
//! disrupt terms.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;

use super::super::types::MemberNode;
use super::traffic::Traffic;
use super::wire::{HandshakeRefusal, Hello, Lane, VERSION, Welcome};
use crate::store::types::{ClusterId, MemberId};

/// The identity in a peer's leaf certificate. If both fields are `None`, the certificate is valid
/// for any member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerClaim {
    /// The member ID.
    pub id: Option<MemberId>,
    /// The member name, or the node name that is its prefix.
    pub name: Option<String>,
}

/// Extracts the identity from a leaf certificate that was already verified against the CA. Returns
/// `None` if it is not a peer certificate.
pub type Identify = Arc<dyn Fn(&CertificateDer<'_>) -> Option<PeerClaim> + Send + Sync>;

/// Returns the addresses (`host:port`) to which the member with this name may have moved.
pub type LocatePeer = Arc<dyn Fn(&str) -> Vec<String> + Send + Sync>;

/// The TLS settings with which members authenticate each other.
#[derive(Clone)]
pub struct PeerTls {
    /// The configuration for incoming connections. If `identify` is set, it must require a client
    /// certificate from the peer CA.
    pub server: Arc<rustls::ServerConfig>,
    /// The configuration for outgoing connections. It must present this member's certificate when
    /// one is required.
    pub client: Arc<rustls::ClientConfig>,
    /// Extracts the identity from a peer's certificate. If `None`, any peer that passes the TLS
    /// handshake is accepted as a member, as in etcd.
    pub identify: Option<Identify>,
}

/// The members according to the last membership entry in the local log, even if that entry is not
/// yet committed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Roster {
    pub(crate) nodes: BTreeMap<MemberId, MemberNode>,
    /// All members that were ever removed. IDs are never reused.
    pub(crate) removed: BTreeSet<MemberId>,
}

/// This member's identity and known peers, shared by all connections.
pub(crate) struct PeerContext {
    pub(crate) id: MemberId,
    pub(crate) name: String,
    pub(crate) cluster: ClusterId,
    /// The TLS settings, or `None` for plain TCP.
    pub(crate) tls: Option<PeerTls>,
    /// The source of addresses besides those of the roster.
    pub(crate) locate: Option<LocatePeer>,
    pub(crate) roster: ArcSwap<Roster>,
    /// Set when the cluster reports that this member was removed.
    pub(crate) removed: watch::Sender<bool>,
    /// The clusters that this one replaced.
    pub(crate) supersedes: Vec<ClusterId>,
    /// Set when a peer reports that another cluster replaced this one.
    pub(crate) superseded: watch::Sender<Option<ClusterId>>,
    /// Notified when a peer connects, since an unreachable peer may be back online.
    pub(crate) peer_connected: tokio::sync::Notify,
    /// The observer of peer traffic.
    pub(crate) traffic: Arc<dyn Traffic>,
}

impl PeerContext {
    /// Builds the first frame of a connection to `to`. `lane` is the traffic class that the
    /// connection carries.
    pub(crate) fn hello(&self, to: MemberId, lane: Lane) -> Hello {
        Hello {
            version: VERSION,
            cluster: self.cluster,
            from: self.id,
            name: self.name.clone(),
            to,
            lane,
        }
    }

    /// Decides whether to admit the peer that sent `hello` and presented `certificates`.
    pub(crate) fn admit(
        &self,
        hello: &Hello,
        certificates: Option<&[CertificateDer<'_>]>,
    ) -> Result<Welcome, HandshakeRefusal> {
        if hello.version != VERSION {
            return Err(HandshakeRefusal::Version(VERSION));
        }
        if hello.cluster != self.cluster {
            return Err(if self.supersedes.contains(&hello.cluster) {
                HandshakeRefusal::Superseded(self.cluster)
            } else {
                HandshakeRefusal::Cluster
            });
        }
        if hello.to != self.id || hello.from == self.id {
            return Err(HandshakeRefusal::Member(self.id));
        }
        self.verify_certificate(certificates, hello.from, &hello.name)?;
        if self.is_removed(hello.from) {
            return Err(HandshakeRefusal::Removed);
        }
        Ok(Welcome { id: self.id, name: self.name.clone() })
    }

    /// Checks that the member that sent `welcome` and presented `certificates` is the one that was
    /// dialled.
    pub(crate) fn accept(
        &self,
        to: MemberId,
        welcome: &Welcome,
        certificates: Option<&[CertificateDer<'_>]>,
    ) -> Result<(), HandshakeRefusal> {
        if welcome.id != to {
            return Err(HandshakeRefusal::Member(welcome.id));
        }
        self.verify_certificate(certificates, to, &welcome.name)
    }

    /// Whether a member is known to be removed.
    pub(crate) fn is_removed(&self, id: MemberId) -> bool {
        self.roster.load().removed.contains(&id)
    }

    fn verify_certificate(
        &self,
        certificates: Option<&[CertificateDer<'_>]>,
        id: MemberId,
        name: &str,
    ) -> Result<(), HandshakeRefusal> {
        let Some(identify) = self.tls.as_ref().and_then(|tls| tls.identify.as_ref()) else {
            return Ok(());
        };
        let refuse = |reason: String| Err(HandshakeRefusal::Certificate(reason));
        let Some(leaf) = certificates.and_then(<[_]>::first) else {
            return refuse("no certificate was presented".to_owned());
        };
        let Some(claim) = identify(leaf) else {
            return refuse("it is not a member certificate".to_owned());
        };
        if let Some(claimed) = claim.id
            && claimed != id
        {
            return refuse(format!(
                "the certificate was issued to member {claimed:x}, not to member {id:x}"
            ));
        }
        let Some(claimed) = claim.name else { return Ok(()) };
        let roster = self.roster.load();
        let roster_name = roster.nodes.get(&id).map_or("", |node| node.name.as_str());
        for expected in [name, roster_name] {
            if !expected.is_empty() && !name_matches(&claimed, expected) {
                return refuse(format!(
                    "the certificate was issued to {claimed}, not to {expected}"
                ));
            }
        }
        if name.is_empty() && roster_name.is_empty() {
            return refuse("the member did not send its name".to_owned());
        }
        Ok(())
    }
}

/// Returns whether the name in a certificate matches a member name, either exactly or without the
/// member name's `-<8 hex>` suffix.
fn name_matches(claimed: &str, member: &str) -> bool {
    claimed == member
        || member.strip_prefix(claimed).and_then(|rest| rest.strip_prefix('-')).is_some_and(
            |suffix| suffix.len() == 8 && suffix.bytes().all(|byte| byte.is_ascii_hexdigit()),
        )
}

#[cfg(test)]
mod tests {
    use super::name_matches;

    #[test]
    fn node_name_matches_only_its_members() {
        assert!(name_matches("server1", "server1"));
        assert!(name_matches("server1", "server1-0a1b2c3d"));
        assert!(!name_matches("server1", "server10-0a1b2c3d"));
        assert!(!name_matches("server", "server-1-0a1b2c3d"));
        assert!(!name_matches("server1", "server1-0a1b2c3"));
        assert!(!name_matches("server1", "server1-0a1b2c3z"));
    }
}
