use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use super::inspect::CertificateInfo;
use super::token::{Token, TokenError, ca_hash, generate_password};
use super::tree::{LeafIdentity, TlsDirectory, member_id_of, member_name_for};
use super::*;
use crate::secret::Secret;

const HASH: &str = "2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824";

fn owner() -> LeafIdentity {
    LeafIdentity {
        node_name: "server1".into(),
        member_name: "server1-0123abcd".into(),
        member_id: 0xfeed,
        sans: vec!["server1".into(), "127.0.0.1".into(), "::1".into()],
        peer_addresses: vec!["127.9.0.1".into()],
    }
}

#[test]
fn tokens_are_parsed_as_in_k3s() {
    let full = Token::parse(&format!("K10{HASH}::server:s3cret\n")).unwrap();
    assert_eq!(full.ca_hash.as_deref(), Some(HASH));
    assert_eq!((full.user.as_str(), full.password.expose()), ("server", "s3cret"));
    assert_eq!(full.text().expose(), format!("K10{HASH}::server:s3cret"));

    let short = Token::parse("s3cret").unwrap();
    assert_eq!((short.ca_hash, short.password.expose()), (None, "s3cret"));
    let with_colon = Token::parse(&format!("K10{HASH}::server:a:b")).unwrap();
    assert_eq!(with_colon.password.expose(), "a:b");

    for (text, error) in [
        ("", "token must not be empty"),
        ("  \n", "token must not be empty"),
        ("K10abc::server:x", "invalid token CA hash length"),
        (&format!("K10{}::server:x", "z".repeat(64)), "invalid token CA hash length"),
        (&format!("K10{HASH}::server"), "invalid token format"),
        (&format!("K10{HASH}::server:"), "invalid token format"),
        (&format!("K10{HASH}::server:a b"), "invalid token format"),
        (&format!("K10{HASH}"), "invalid token format"),
        ("two words", "invalid token format"),
    ] {
        assert_eq!(Token::parse(text).unwrap_err().to_string(), error, "{text:?}");
    }
}

#[test]
fn a_token_never_shows_its_password() {
    let token = Token::parse(&format!("K10{HASH}::server:hunter2")).unwrap();
    assert!(!format!("{token:?}").contains("hunter2"));
}

#[test]
fn the_pin_holds_for_one_ca_only() {
    let token = Token::full("hello", "server", Secret::new("x"));
    assert_eq!(token.ca_hash.as_deref(), Some(HASH));
    assert_eq!(token.check_ca("hello"), Ok(()));
    assert_eq!(
        token.check_ca("hello\n"),
        Err(TokenError::WrongCa { token: HASH.into(), found: ca_hash("hello\n") })
    );
    assert_eq!(Token::parse("short").unwrap().check_ca("hello"), Err(TokenError::NoHash));
}

#[test]
fn passwords_have_128_bits_and_differ() {
    let (one, two) = (generate_password().unwrap(), generate_password().unwrap());
    assert_eq!(one.expose().len(), 32);
    assert_ne!(one, two);
}

#[test]
fn every_file_is_private_whatever_was_there() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(directory.path().join("server/tls")).unwrap();
    std::fs::set_permissions(
        directory.path().join("server/tls"),
        std::fs::Permissions::from_mode(0o755),
    )
    .unwrap();
    let tree = TlsDirectory::new(directory.path());
    let authorities = tree.create_authorities().unwrap();
    tree.leaves(&authorities, &owner()).unwrap();

    let mut checked = 0;
    for folder in ["", "etcd"] {
        let folder = tree.root().join(folder);
        assert_eq!(std::fs::metadata(&folder).unwrap().permissions().mode() & 0o777, 0o700);
        for entry in std::fs::read_dir(&folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_file() {
                let mode = std::fs::metadata(&path).unwrap().permissions().mode() & 0o777;
                assert_eq!(mode, 0o600, "{}", path.display());
                checked += 1;
            }
        }
    }
    assert_eq!(checked, 17);

    let key = tree.root().join("client-admin.key");
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o644)).unwrap();
    tree.leaves(&authorities, &owner()).unwrap();
    assert_eq!(std::fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn leaves_stay_until_something_about_them_changes() {
    let directory = tempfile::tempdir().unwrap();
    let tree = TlsDirectory::new(directory.path());
    assert!(tree.authorities().unwrap().is_none());
    let authorities = tree.create_authorities().unwrap();
    let first = tree.leaves(&authorities, &owner()).unwrap();
    let read = tree.authorities().unwrap().unwrap();
    let again = tree.leaves(&read, &owner()).unwrap();
    assert_eq!(first.serving.certificate, again.serving.certificate);

    let mut renamed = owner();
    renamed.sans.push("lb.example".into());
    let changed = tree.leaves(&read, &renamed).unwrap();
    assert_ne!(first.serving.certificate, changed.serving.certificate);
    assert_eq!(first.peer.certificate, changed.peer.certificate);
    let facts = CertificateInfo::from_pem(&changed.serving.certificate).unwrap();
    assert_eq!(facts.sans, ["127.0.0.1", "::1", "lb.example", "server1"]);
}

#[test]
fn peer_certificate_contains_the_member_id() {
    let directory = tempfile::tempdir().unwrap();
    let tree = TlsDirectory::new(directory.path());
    let authorities = tree.create_authorities().unwrap();
    let leaves = tree.leaves(&authorities, &owner()).unwrap();
    let facts = CertificateInfo::from_pem(&leaves.peer.certificate).unwrap();
    assert_eq!(facts.common_name, "server1-0123abcd");
    assert_eq!(member_id_of(&facts), Some(0xfeed));
    assert_eq!(member_name_for(0xfeed), "000000000000feed.member.k3sup");
    let serving = CertificateInfo::from_pem(&leaves.serving.certificate).unwrap();
    assert_eq!(member_id_of(&serving), None);
}

#[test]
fn incomplete_key_pair_is_reported_and_not_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let tree = TlsDirectory::new(directory.path());
    tree.create_authorities().unwrap();
    std::fs::remove_file(tree.root().join("etcd/peer-ca.key")).unwrap();
    let error = tree.authorities().unwrap_err().to_string();
    assert!(error.contains("etcd/peer-ca.key is missing"), "{error}");
}

#[test]
fn tls_configurations_can_be_built_from_the_tree() {
    let directory = tempfile::tempdir().unwrap();
    let tree = TlsDirectory::new(directory.path());
    let authorities = tree.create_authorities().unwrap();
    let leaves = tree.leaves(&authorities, &owner()).unwrap();
    let ca = authorities.client.certificate();
    for auth in [tls::ClientAuth::Required, tls::ClientAuth::Optional] {
        let config = tls::server(&leaves.serving, ca, auth, &tls::ALPN_HTTP).unwrap();
        assert_eq!(config.alpn_protocols, [b"h2".to_vec(), b"http/1.1".to_vec()]);
    }
    tls::client(authorities.server.certificate(), Some(&leaves.admin), &[]).unwrap();
    assert!(tls::client("not pem", None, &[]).is_err());
}

fn handshake(
    client: &Arc<rustls::ClientConfig>,
    server: &Arc<rustls::ServerConfig>,
    name: &'static str,
) -> Result<rustls::ClientConnection, rustls::Error> {
    let name = name.try_into().unwrap();
    let mut client = rustls::ClientConnection::new(Arc::clone(client), name).unwrap();
    let mut server = rustls::ServerConnection::new(Arc::clone(server)).unwrap();
    let mut bytes = Vec::new();
    while client.is_handshaking() {
        client.write_tls(&mut bytes).unwrap();
        server.read_tls(&mut bytes.as_slice()).unwrap();
        server.process_new_packets().unwrap();
        bytes.clear();
        server.write_tls(&mut bytes).unwrap();
        client.read_tls(&mut bytes.as_slice()).unwrap();
        client.process_new_packets()?;
        bytes.clear();
    }
    Ok(client)
}

#[test]
fn keys_are_exchanged_on_the_cheapest_curve() {
    let directory = tempfile::tempdir().unwrap();
    let tree = TlsDirectory::new(directory.path());
    let authorities = tree.create_authorities().unwrap();
    let serving = tree.leaves(&authorities, &owner()).unwrap().serving;
    let auth = tls::ClientAuth::Optional;
    let server = tls::server(&serving, authorities.client.certificate(), auth, &[]).unwrap();
    let client = tls::client(authorities.server.certificate(), None, &[]).unwrap();
    let client = handshake(&client, &server, "server1").unwrap();
    assert_eq!(client.negotiated_key_exchange_group().unwrap().name(), rustls::NamedGroup::X25519);
    assert_eq!(client.handshake_kind(), Some(rustls::HandshakeKind::Full), "an extra round trip");
}

#[test]
fn existing_config_presents_a_replaced_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let tree = TlsDirectory::new(directory.path());
    let authorities = tree.create_authorities().unwrap();
    let first = tree.leaves(&authorities, &owner()).unwrap();
    let mut renamed = owner();
    renamed.sans.push("lb.example".into());
    let second = tree.leaves(&authorities, &renamed).unwrap();

    let ca = authorities.client.certificate();
    let presented = tls::ReloadableCert::new(&first.serving).unwrap();
    let auth = tls::ClientAuth::Optional;
    let server = tls::server_with_reloadable_cert(Arc::clone(&presented), ca, auth, &[]).unwrap();
    let client = tls::client(authorities.server.certificate(), None, &[]).unwrap();
    let seen = |server: &Arc<rustls::ServerConfig>| {
        handshake(&client, server, "server1").unwrap().peer_certificates().unwrap()[0].to_vec()
    };
    let der = |pem: &str| tls::certificates(pem).unwrap()[0].to_vec();
    assert_eq!(seen(&server), der(&first.serving.certificate));
    presented.replace(&second.serving).unwrap();
    assert_eq!(seen(&server), der(&second.serving.certificate));
}

/// Returns a self-signed certificate for `name`, marked as a CA like those from openssl.
fn self_signed(name: &str, not_after: i32) -> KeyPairPem {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(not_after, 1, 1);
    let certificate = params.self_signed(&key).unwrap().pem();
    KeyPairPem { certificate, key: Secret::new(key.serialize_pem()) }
}

#[test]
fn pinned_self_signed_certificate_is_trusted() {
    let connect = |presented: &KeyPairPem, trusted: &str, name: &'static str| {
        let presented = tls::ReloadableCert::new(presented).unwrap();
        let server =
            tls::server_with_versions(rustls::DEFAULT_VERSIONS, presented, None, &[]).unwrap();
        let client = tls::client(trusted, None, &[]).unwrap();
        handshake(&client, &server, name).map(drop).map_err(|error| error.to_string())
    };
    let minio = self_signed("minio.lab", 2100);
    assert_eq!(connect(&minio, &minio.certificate, "minio.lab"), Ok(()));
    let refused = connect(&minio, &minio.certificate, "other.lab").unwrap_err();
    assert!(refused.contains("not valid for name"), "{refused}");
    assert!(connect(&minio, &self_signed("minio.lab", 2100).certificate, "minio.lab").is_err());
    let old = self_signed("minio.lab", 2020);
    let refused = connect(&old, &old.certificate, "minio.lab").unwrap_err();
    assert!(refused.contains("xpired"), "{refused}");
}

#[test]
fn the_umask_does_not_narrow_the_mode_of_a_file() {
    use std::os::unix::fs::PermissionsExt;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    files::write(&path, b"one", 0o666).unwrap();
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o666);
}

#[test]
fn up_to_date_file_is_not_rewritten() {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    let inode = || std::fs::metadata(&path).unwrap().ino();
    files::write(&path, b"one", 0o600).unwrap();
    // Keep the file open, so that its inode number is not reused.
    let first = (std::fs::File::open(&path).unwrap(), inode());
    files::write(&path, b"one", 0o600).unwrap();
    assert_eq!(inode(), first.1);
    files::write(&path, b"one", 0o640).unwrap();
    assert_ne!(inode(), first.1);
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o640);
    files::write(&path, b"two", 0o640).unwrap();
    assert_eq!(std::fs::read(&path).unwrap(), b"two");
}
