//! The certificates with which each server CA has signed its successor.
//!
//! Most programs in pods read the cluster's CA once. Servers send these certificates after their
//! own, so such a program keeps accepting them after a CA rotation. This gives the holder of an old
//! CA's key no access, because no server trusts that CA.
//!
//! The store passes them on to new servers. Each server also keeps them next to its CAs, which stay
//! in use when an older snapshot is restored.

use std::io;
use std::path::PathBuf;

use k3sup_rs_core::pki::inspect::CertificateInfo;
use k3sup_rs_core::pki::token::split;
use k3sup_rs_core::pki::{KeyPairPem, TlsDirectory, files};

/// The number of rotations that a pod can outlive. TLS libraries limit the length of a chain.
const CHAIN_LENGTH_MAX: usize = 5;

fn path(tree: &TlsDirectory) -> PathBuf {
    tree.root().join("server-ca-cross.crt")
}

/// Returns this server's cross-certificates as PEM.
pub(crate) fn read(tree: &TlsDirectory) -> io::Result<String> {
    Ok(files::read_private(&path(tree))?.unwrap_or_default())
}

/// Adds those of `certificates` that this server lacks, and returns whether there were any.
pub(crate) fn add(tree: &TlsDirectory, certificates: &str) -> io::Result<bool> {
    let known = read(tree)?;
    let missing: String =
        split(certificates).into_iter().filter(|it| !known.contains(it)).collect();
    if !missing.is_empty() {
        files::write_private(&path(tree), (known + &missing).as_bytes())?;
    }
    Ok(!missing.is_empty())
}

/// Returns the one of `certificates` that names the issuer of `certificate`.
pub(super) fn find_issuer<'a>(certificates: &'a str, certificate: &str) -> Option<&'a str> {
    let issuer = CertificateInfo::from_pem(certificate).ok()?.issuer;
    let is_issuer =
        |pem: &&str| CertificateInfo::from_pem(pem).is_ok_and(|it| it.common_name == issuer);
    split(certificates).into_iter().find(is_issuer)
}

/// Returns `serving` followed by the chain from its CA back to the earlier ones.
pub(crate) fn with_chain(tree: &TlsDirectory, serving: &KeyPairPem) -> io::Result<KeyPairPem> {
    let known = read(tree)?;
    let chain =
        std::iter::successors(Some(serving.certificate.as_str()), |last| find_issuer(&known, last));
    Ok(KeyPairPem {
        certificate: chain.take(1 + CHAIN_LENGTH_MAX).collect(),
        key: serving.key.clone(),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use k3sup_rs_core::pki::{Authority, tls};
    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::UnixTime;

    use super::super::credentials::serving_leaf;
    use super::*;

    fn accepts(ca: &Authority, serving: &KeyPairPem) -> bool {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(tls::certificates(ca.certificate()).unwrap());
        let provider = k3sup_rs_core::pki::tls::provider();
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build().unwrap();
        let (chain, name) =
            (tls::certificates(&serving.certificate).unwrap(), "api".try_into().unwrap());
        verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], UnixTime::now()).is_ok()
    }

    #[test]
    fn a_client_outlives_five_rotations_and_a_new_client_refuses_the_old_ca() {
        let directory = tempfile::tempdir().unwrap();
        let tree = TlsDirectory::new(directory.path());
        tree.prepare().unwrap();
        let cas =
            [0, 1, 2, 3, 4, 5, 6].map(|number| Authority::create(&format!("ca{number}")).unwrap());
        for [old, new] in cas.array_windows() {
            let certificate = old.cross_sign(new).unwrap();
            assert!(add(&tree, &certificate).unwrap() && !add(&tree, &certificate).unwrap());
        }
        let leaf = serving_leaf("api", vec!["api".to_owned()]);
        let serving = |ca: &Authority| with_chain(&tree, &ca.issue(&leaf).unwrap()).unwrap();
        let accepted = cas.each_ref().map(|ca| accepts(ca, &serving(&cas[6])));
        assert_eq!(accepted, [false, true, true, true, true, true, true]);
        assert!(!accepts(&cas[6], &serving(&cas[5])));
    }
}
