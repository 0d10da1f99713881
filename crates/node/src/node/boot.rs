//! Decides how a server starts, from its data on disk and its configuration. Performs no I/O.

use k3sup_rs_core::pki::{Token, TokenError};

use super::config::ServerConfig;
use super::identity::{MemberPhase, NodeMemberIdentity};

/// The way in which a server starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerStartMode {
    /// Resume as the member recorded in the data directory.
    Resume(NodeMemberIdentity),
    /// Create a new cluster.
    Bootstrap {
        /// Whether neither `cluster-init` nor `server` was set. If so, the caller logs that it is
        /// creating a single-node cluster.
        implicit: bool,
    },
    /// Join the cluster of this token.
    Join(Token),
    /// The server was removed from its cluster: move its data aside and join with a new member ID.
    Rejoin(Token),
}

/// The reason that a server refuses to start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartRefusal {
    /// The server was removed and has no address to rejoin.
    #[error(
        "tombstone file has been detected but --server is empty: backup and delete \
         ${{datadir}}/server/db to create a new cluster, or set --server to rejoin the cluster"
    )]
    Tombstone,
    /// The only server of a cluster has lost its data.
    #[error(
        "the data directory has no cluster, and cluster-init is false: mount the disk with the data, \
         or run `k3sup-rs restore`"
    )]
    DataMissing,
    /// There is no token to join with.
    #[error("token is required to join a cluster")]
    NoToken,
    /// Both `--cluster-init` and `--server` are set.
    #[error(
        "--cluster-init and --server are both set and there is no data to decide between \
             them: remove one"
    )]
    Both,
    /// The token is invalid.
    #[error("{0}")]
    Token(#[from] TokenError),
    /// The token names a CA that a new cluster cannot have.
    #[error(
        "the token is for an existing cluster (it has a CA hash), but this server would \
             create a new one: set --server to join, or give only the part of the token after \
             `server:`"
    )]
    Pinned,
}

/// Decides how to start. As in K3s, existing data overrides `cluster-init`, `server` and `token`,
/// except when rejoining after a removal. `identity` is the member recorded in the data directory,
/// and `removed` is set if that member was removed from its cluster.
pub fn decide_start_mode(
    identity: Option<NodeMemberIdentity>,
    removed: bool,
    config: &ServerConfig,
) -> Result<ServerStartMode, StartRefusal> {
    let joins = config.node.server.is_some();
    let token = || {
        let text = config.node.token.as_ref().ok_or(StartRefusal::NoToken)?;
        let token = Token::parse(text.expose())?;
        // Fail now rather than after contacting the server.
        if token.ca_hash.is_none() { Err(TokenError::NoHash.into()) } else { Ok(token) }
    };
    match identity {
        Some(identity) if !removed => Ok(ServerStartMode::Resume(identity)),
        Some(_) if joins => token().map(ServerStartMode::Rejoin),
        Some(_) => Err(StartRefusal::Tombstone),
        None if joins && config.cluster_init == Some(true) => Err(StartRefusal::Both),
        None if joins => token().map(ServerStartMode::Join),
        None if config.cluster_init == Some(false) => Err(StartRefusal::DataMissing),
        None => {
            if let Some(text) = &config.node.token
                && Token::parse(text.expose())?.ca_hash.is_some()
            {
                return Err(StartRefusal::Pinned);
            }
            Ok(ServerStartMode::Bootstrap { implicit: config.cluster_init.is_none() })
        }
    }
}

/// Returns whether the member still has to initialize its new cluster.
pub fn needs_initialization(identity: &NodeMemberIdentity) -> bool {
    identity.phase == MemberPhase::Bootstrapping
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::config::ConfigValues;
    use super::*;

    type Given<'a> = &'a [(&'static str, &'static str)];

    const FULL: &str =
        "K102cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824::server:x";

    fn config(given: &[(&'static str, &str)]) -> ServerConfig {
        let mut values = vec![("node-name", vec!["s1"]), ("node-ip", vec!["127.9.0.1"])];
        values.extend(given.iter().map(|(name, text)| (*name, vec![*text])));
        let values = ConfigValues::from_command_line(values);
        ServerConfig::from_values(&values, Path::new("/x/config.yaml")).unwrap()
    }

    fn identity() -> NodeMemberIdentity {
        NodeMemberIdentity {
            cluster_id: 1,
            member_id: 2,
            member_name: "s1-00000001".into(),
            phase: MemberPhase::Member,
            supersedes: Vec::new(),
            restore_id: None,
        }
    }

    #[test]
    fn data_on_disk_decides() {
        let on_disk = identity();
        for given in [
            &[][..],
            &[("cluster-init", "true")],
            &[("server", "https://x:1"), ("token", "short")],
            &[("server", "https://x:1"), ("cluster-init", "true")],
            &[("token", FULL)],
        ] {
            let start = decide_start_mode(Some(on_disk.clone()), false, &config(given));
            assert_eq!(start, Ok(ServerStartMode::Resume(on_disk.clone())), "{given:?}");
        }
    }

    #[test]
    fn without_data_the_configuration_decides() {
        let server = ("server", "https://x:1");
        let full = Token::parse(FULL).unwrap();
        let cases: &[(Given<'_>, Result<ServerStartMode, StartRefusal>)] = &[
            (&[], Ok(ServerStartMode::Bootstrap { implicit: true })),
            (&[("cluster-init", "true")], Ok(ServerStartMode::Bootstrap { implicit: false })),
            (&[("token", "short")], Ok(ServerStartMode::Bootstrap { implicit: true })),
            (&[("cluster-init", "true"), ("token", FULL)], Err(StartRefusal::Pinned)),
            (&[("cluster-init", "false")], Err(StartRefusal::DataMissing)),
            (&[server], Err(StartRefusal::NoToken)),
            (&[server, ("token", "short")], Err(TokenError::NoHash.into())),
            (&[server, ("token", FULL)], Ok(ServerStartMode::Join(full))),
            (&[server, ("cluster-init", "true")], Err(StartRefusal::Both)),
        ];
        for (given, expected) in cases {
            assert_eq!(&decide_start_mode(None, false, &config(given)), expected, "{given:?}");
        }
    }

    #[test]
    fn removed_member_rejoins_or_reports_the_tombstone() {
        let refused = decide_start_mode(Some(identity()), true, &config(&[])).unwrap_err();
        assert!(refused.to_string().contains("tombstone file has been detected but --server"));
        assert!(refused.to_string().contains("${datadir}/server/db"));
        let given = [("server", "https://x:1"), ("token", FULL)];
        let start = decide_start_mode(Some(identity()), true, &config(&given));
        assert_eq!(start, Ok(ServerStartMode::Rejoin(Token::parse(FULL).unwrap())));
    }
}
