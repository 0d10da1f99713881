//! The files under `<data-dir>/server/tls`: long-lived CAs, and leaf certificates that are renewed
//! at startup.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use super::authority::{Authority, CertificatePurpose, KeyPairPem, LeafSpec};
use super::inspect::{CertificateInfo, validity};
use super::{PkiError, files};
use crate::member::MemberId;
use crate::pki::inspect::CertificateView;
use crate::secret::Secret;

/// A leaf with fewer days left is reissued at startup (K3s's `CertificateRenewDays`).
pub const RENEW_DAYS: u64 = 120;

/// The organisation of an administrator's certificate, as named by Kubernetes.
pub const ADMIN_GROUP: &str = "system:masters";

/// The organisation of the client certificate that a server uses with other servers.
pub const SERVER_GROUP: &str = "system:servers";

/// The organisation of an agent's certificate.
pub const NODE_GROUP: &str = "system:nodes";

/// The prefix of the common name in an agent's certificate. The node name follows.
pub const NODE_PREFIX: &str = "system:node:";

/// The suffix of the DNS name that encodes a member ID.
const MEMBER_DOMAIN: &str = ".member.k3sup";

/// Returns the name in a member's peer certificate that proves its ID. A peer that dials the member
/// expects this name, so a reassigned address is detected.
pub fn member_name_for(id: MemberId) -> String {
    format!("{id:016x}{MEMBER_DOMAIN}")
}

/// Returns the member ID that a peer certificate proves.
pub fn member_id_of(info: &CertificateInfo) -> Option<MemberId> {
    info.sans.iter().find_map(|name| {
        let digits = name.strip_suffix(MEMBER_DOMAIN)?;
        MemberId::from_str_radix(digits, 16).ok().filter(|id| *id != 0)
    })
}

/// An error from reading or writing the certificate directory.
#[derive(Debug, thiserror::Error)]
pub enum TlsDirectoryError {
    /// A file system error. The message includes the path.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A file has invalid content.
    #[error("{path}: {source}")]
    Content {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        source: PkiError,
    },
    /// A certificate could not be created.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// The certificate or the key of a pair is missing.
    #[error("{0} is missing; copy it from another server of the cluster, or start with empty data")]
    Missing(PathBuf),
}

/// The three CAs.
#[derive(Clone, Debug)]
pub struct Authorities {
    /// The CA for server certificates.
    pub server: Authority,
    /// The CA for client certificates.
    pub client: Authority,
    /// The CA for member certificates.
    pub peer: Authority,
}

/// The identity for which leaf certificates are issued.
#[derive(Clone, Debug)]
pub struct LeafIdentity {
    /// The node's name.
    pub node_name: String,
    /// The member's name.
    pub member_name: String,
    /// The member ID.
    pub member_id: MemberId,
    /// All names and addresses that clients may use for this server.
    pub sans: Vec<String>,
    /// The addresses that other members use for this server.
    pub peer_addresses: Vec<String>,
}

/// The leaf certificates of a server.
#[derive(Clone, Debug)]
pub struct LeafCertificates {
    /// The serving certificate for the client API and the supervisor.
    pub serving: KeyPairPem,
    /// The server and client certificate for connections between members.
    pub peer: KeyPairPem,
    /// The administrator's certificate, for the client bundle.
    pub admin: KeyPairPem,
    /// The client certificate for other servers' supervisors.
    pub supervisor: KeyPairPem,
}

/// The certificate files of one data directory.
#[derive(Clone, Debug)]
pub struct TlsDirectory {
    root: PathBuf,
}

pub(super) const SERVER_CA: &str = "server-ca";
pub(super) const CLIENT_CA: &str = "client-ca";
pub(super) const PEER_CA: &str = "etcd/peer-ca";
const SERVING: &str = "etcd/server-client";
const PEER: &str = "etcd/peer-server-client";
const ADMIN: &str = "client-admin";
const SUPERVISOR: &str = "client-supervisor";

impl TlsDirectory {
    /// Returns the tree under `data_dir` without accessing the disk.
    pub fn new(data_dir: &Path) -> Self {
        Self { root: data_dir.join("server/tls") }
    }

    /// Returns a tree whose files are directly in `root`.
    pub(super) fn from_root(root: PathBuf) -> Self {
        Self { root }
    }

    /// Returns `<data-dir>/server/tls`.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the path of the CA with which clients verify servers.
    pub fn server_ca_path(&self) -> PathBuf {
        self.root.join(format!("{SERVER_CA}.crt"))
    }

    /// Returns the path of the bundle of all trusted server CAs. During a rollover it holds two.
    pub fn ca_bundle_path(&self) -> PathBuf {
        self.root.join("server-ca-bundle.crt")
    }

    /// Returns the paths of the administrator's certificate and key.
    pub fn admin_paths(&self) -> (PathBuf, PathBuf) {
        (self.certificate_path(ADMIN), self.key_path(ADMIN))
    }

    /// Creates the directories with mode 0700, and tightens the mode of existing ones.
    pub fn prepare(&self) -> io::Result<()> {
        if let Some(server) = self.root.parent() {
            files::create_private_directory(server)?;
        }
        files::create_private_directory(&self.root)?;
        files::create_private_directory(&self.root.join("etcd"))
    }

    /// Returns the paths of the certificate and the key of each CA.
    pub fn authority_paths(&self) -> Vec<PathBuf> {
        [SERVER_CA, CLIENT_CA, PEER_CA]
            .map(|name| [self.certificate_path(name), self.key_path(name)])
            .concat()
    }

    /// Reads the CAs from disk. Returns `None` if there are none at all.
    pub fn authorities(&self) -> Result<Option<Authorities>, TlsDirectoryError> {
        if self.authority_paths().iter().all(|path| matches!(path.try_exists(), Ok(false))) {
            return Ok(None);
        }
        let read = |name| {
            let pair = self
                .read_pair(name)?
                .ok_or_else(|| TlsDirectoryError::Missing(self.key_path(name)))?;
            Authority::from_pem(pair).map_err(|source| TlsDirectoryError::Content {
                path: self.certificate_path(name),
                source,
            })
        };
        Ok(Some(Authorities {
            server: read(SERVER_CA)?,
            client: read(CLIENT_CA)?,
            peer: read(PEER_CA)?,
        }))
    }

    /// Generates new CAs and writes them.
    pub fn create_authorities(&self) -> Result<Authorities, TlsDirectoryError> {
        let authorities = Authorities {
            server: Authority::create("k3sup-server-ca")?,
            client: Authority::create("k3sup-client-ca")?,
            peer: Authority::create("k3sup-peer-ca")?,
        };
        self.write_authorities(&authorities)?;
        Ok(authorities)
    }

    /// Writes CAs, either newly generated or received from the cluster being joined.
    pub fn write_authorities(&self, authorities: &Authorities) -> Result<(), TlsDirectoryError> {
        self.prepare()?;
        self.write_pair(CLIENT_CA, authorities.client.pair())?;
        self.write_pair(PEER_CA, authorities.peer.pair())?;
        self.write_pair(SERVER_CA, authorities.server.pair())
    }

    /// Returns the leaves of `owner`. A leaf on disk is reused unless it is about to expire, was
    /// issued by another CA or has other names; otherwise a new one is issued.
    pub fn leaves(
        &self,
        authorities: &Authorities,
        owner: &LeafIdentity,
    ) -> Result<LeafCertificates, TlsDirectoryError> {
        self.make_leaves(authorities, owner, false)
    }

    /// Issues new leaves for `owner`, regardless of those on disk.
    pub fn new_leaves(
        &self,
        authorities: &Authorities,
        owner: &LeafIdentity,
    ) -> Result<LeafCertificates, TlsDirectoryError> {
        self.make_leaves(authorities, owner, true)
    }

    fn make_leaves(
        &self,
        authorities: &Authorities,
        owner: &LeafIdentity,
        force: bool,
    ) -> Result<LeafCertificates, TlsDirectoryError> {
        self.prepare()?;
        let mut peer_sans = owner.peer_addresses.clone();
        peer_sans.push(member_name_for(owner.member_id));
        let leaf = |common_name: &str, group: Option<&str>, sans: &[String], purpose| LeafSpec {
            common_name: common_name.to_owned(),
            organization: group.map(str::to_owned),
            sans: sans.to_vec(),
            purpose,
        };
        let serving = leaf(&owner.node_name, None, &owner.sans, CertificatePurpose::Server);
        let peer = leaf(&owner.member_name, None, &peer_sans, CertificatePurpose::Peer);
        let admin = leaf("system:admin", Some(ADMIN_GROUP), &[], CertificatePurpose::Client);
        let supervisor_name = format!("system:server:{}", owner.node_name);
        let supervisor =
            leaf(&supervisor_name, Some(SERVER_GROUP), &[], CertificatePurpose::Client);
        let leaves = LeafCertificates {
            serving: self.load_or_issue(SERVING, &authorities.server, &serving, force)?,
            peer: self.load_or_issue(PEER, &authorities.peer, &peer, force)?,
            admin: self.load_or_issue(ADMIN, &authorities.client, &admin, force)?,
            supervisor: self.load_or_issue(SUPERVISOR, &authorities.client, &supervisor, force)?,
        };
        self.link_etcd_names()?;
        Ok(leaves)
    }

    /// Returns the certificate details that `status` shows.
    pub fn views(&self) -> Vec<CertificateView> {
        let names = [SERVER_CA, CLIENT_CA, PEER_CA, SERVING, PEER, ADMIN, SUPERVISOR];
        names
            .iter()
            .filter_map(|name| {
                let info = self.certificate_info(name)?;
                Some(CertificateView {
                    file: format!("server/tls/{name}.crt"),
                    subject: info.common_name,
                    issuer: info.issuer,
                    not_after_unix_s: info.not_after_unix_s,
                })
            })
            .collect()
    }

    fn load_or_issue(
        &self,
        name: &str,
        authority: &Authority,
        leaf: &LeafSpec,
        force: bool,
    ) -> Result<KeyPairPem, TlsDirectoryError> {
        if !force
            && let Some(pair) = self.read_pair(name)?
            && is_reusable(&pair, authority, leaf)
        {
            return Ok(pair);
        }
        let pair = authority.issue(leaf)?;
        self.write_pair(name, &pair)?;
        Ok(pair)
    }

    /// Creates symbolic links with the file names that K3s's documentation uses for etcdctl.
    fn link_etcd_names(&self) -> io::Result<()> {
        let links = [
            ("etcd/server-ca.crt", "../server-ca.crt"),
            ("etcd/client.crt", "../client-admin.crt"),
            ("etcd/client.key", "../client-admin.key"),
        ];
        for (link, target) in links {
            match std::os::unix::fs::symlink(target, self.root.join(link)) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    fn certificate_info(&self, name: &str) -> Option<CertificateInfo> {
        let pem = std::fs::read_to_string(self.certificate_path(name)).ok()?;
        CertificateInfo::from_pem(&pem).ok()
    }

    fn read_pair(&self, name: &str) -> Result<Option<KeyPairPem>, TlsDirectoryError> {
        let certificate = files::read_private(&self.certificate_path(name))?;
        let key = files::read_private(&self.key_path(name))?;
        Ok(certificate
            .zip(key)
            .map(|(certificate, key)| KeyPairPem { certificate, key: Secret::new(key) }))
    }

    /// Writes the key first, so that an interrupted write never leaves a certificate without its
    /// key.
    fn write_pair(&self, name: &str, pair: &KeyPairPem) -> Result<(), TlsDirectoryError> {
        files::write_private(&self.key_path(name), pair.key.expose().as_bytes())?;
        files::write_private(&self.certificate_path(name), pair.certificate.as_bytes())?;
        Ok(())
    }

    pub(super) fn certificate_path(&self, name: &str) -> PathBuf {
        self.root.join(format!("{name}.crt"))
    }

    fn key_path(&self, name: &str) -> PathBuf {
        self.root.join(format!("{name}.key"))
    }
}

/// Returns whether a pair on disk matches `leaf`, was issued by `authority` and is not about to
/// expire.
fn is_reusable(pair: &KeyPairPem, authority: &Authority, leaf: &LeafSpec) -> bool {
    let (Ok(info), Ok(issuer)) = (
        CertificateInfo::from_pem(&pair.certificate),
        CertificateInfo::from_pem(authority.certificate()),
    ) else {
        return false;
    };
    let mut sans = leaf.sans.clone();
    sans.sort();
    // If the CA is not valid yet either, the clock is behind and a new leaf would not help.
    let has_started = |pem: &str| validity(pem).is_some_and(|period| period.start <= unix_now());
    info.issuer == issuer.common_name
        && (has_started(&pair.certificate) || !has_started(authority.certificate()))
        && info.common_name == leaf.common_name
        && info.organization == leaf.organization.clone().unwrap_or_default()
        && info.sans == sans
        && info.days_left(unix_now()) >= RENEW_DAYS
        && super::authority::public_key(&pair.key)
            .is_ok_and(|key| has_public_key(&pair.certificate, &key))
}

/// Returns whether the certificate is for this public key (PEM).
fn has_public_key(certificate: &str, public_key: &str) -> bool {
    let (Ok(der), Ok((_, key))) = (
        super::inspect::first_der(certificate),
        x509_parser::pem::parse_x509_pem(public_key.as_bytes()),
    ) else {
        return false;
    };
    x509_parser::parse_x509_certificate(&der)
        .is_ok_and(|(_, certificate)| certificate.public_key().raw == key.contents)
}

fn unix_now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}
