//! Decisions about the keys with which K3s encrypts Secrets.

use serde::Deserialize;

/// The output of `k3s secrets-encrypt status --output=json`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct EncryptionStatus {
    /// Whether Secrets are encrypted. It is absent if the server runs without `secrets-encryption`.
    enable: Option<bool>,
    /// Whether all servers report the same configuration.
    hashmatch: bool,
    stage: String,
}

/// The encryption of one server, as `k3s/secrets-encrypt-status.yml` records it.
#[derive(Debug, Deserialize)]
pub struct ServerEncryption {
    name: String,
    /// Whether the server can run `k3s secrets-encrypt`.
    answers: bool,
    status: EncryptionStatus,
    /// The checksum of the key file, or empty if there is none.
    checksum: String,
    /// The modification time of the key file.
    modified: f64,
    has_keys: bool,
}

/// Returns whether a server will run with `secrets-encryption`, given the inventory's value and an
/// adopted installation's values, of which the last one counts.
pub fn encrypts_secrets(configured: Option<bool>, installed: &[bool]) -> bool {
    configured.or(installed.last().copied()).unwrap_or(false)
}

/// Chooses the server that runs the `k3s secrets-encrypt` commands: the first with the newest keys.
pub fn key_server(servers: &[ServerEncryption]) -> Option<String> {
    let candidates = servers.iter().filter(|server| server.answers);
    candidates.min_by(|a, b| b.modified.total_cmp(&a.modified)).map(|server| server.name.clone())
}

/// Returns whether all servers have the same key file, or none has one.
pub fn keys_in_sync(servers: &[ServerEncryption]) -> bool {
    servers.first().is_some_and(|first| servers.iter().all(|it| it.checksum == first.checksum))
}

/// Returns what enabling encryption does to the configuration in the datastore: `keep` it once a
/// server runs with the setting, `refuse` to replace keys that Secrets may need, or `create` it.
pub fn encryption_setup(servers: &[ServerEncryption]) -> &'static str {
    if servers.iter().any(|server| server.status.enable.is_some()) {
        "keep"
    } else if servers.iter().any(|server| server.has_keys) {
        "refuse"
    } else {
        "create"
    }
}

/// Returns the state of the cluster's encryption. A key may be generated only in the first two.
///
/// - `prepared`: all servers have the same configuration, which has no active key.
/// - `encrypted`: all servers have the same keys.
/// - `rotating`: some servers have yet to load the newest key.
/// - `diverged`: there is no active key, and the configurations differ or are unknown.
pub fn encryption_state(status: &EncryptionStatus, files_in_sync: bool) -> &'static str {
    match (status.enable == Some(true), status.hashmatch && files_in_sync) {
        (false, true) => "prepared",
        (true, true) => "encrypted",
        (true, false) => "rotating",
        (false, false) => "diverged",
    }
}

/// Returns whether K3s gave up its last key rotation. It records the key file's hash when a stage is
/// complete (k3s `pkg/secretsencrypt/config.go`).
pub fn is_rotation_abandoned(status: &EncryptionStatus, is_hash_recorded: bool) -> bool {
    let is_final_stage = ["start", "reencrypt_finished"].contains(&status.stage.as_str());
    status.enable == Some(true) && !(is_hash_recorded && is_final_stage)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(name: &str, answers: bool, modified: f64) -> ServerEncryption {
        let (name, checksum) = (name.to_owned(), modified.to_string());
        let status = EncryptionStatus::default();
        ServerEncryption { name, answers, status, checksum, modified, has_keys: false }
    }

    fn status(enable: bool, hashmatch: bool, stage: &str) -> EncryptionStatus {
        EncryptionStatus { enable: Some(enable), hashmatch, stage: stage.to_owned() }
    }

    #[test]
    fn the_inventory_wins_over_an_adopted_setting() {
        assert!(encrypts_secrets(Some(true), &[]) && encrypts_secrets(None, &[false, true]));
        assert!(!encrypts_secrets(Some(false), &[true]) && !encrypts_secrets(None, &[]));
    }

    #[test]
    fn the_first_control_plane_server_with_the_newest_keys_is_chosen() {
        let servers = [
            server("etcd", false, 9.0),
            server("a", true, 1.0),
            server("b", true, 1.5),
            server("c", true, 1.5),
        ];
        assert_eq!(key_server(&servers).as_deref(), Some("b"));
        assert_eq!(key_server(&servers[..1]), None);
        assert!(keys_in_sync(&servers[2..]) && !keys_in_sync(&servers) && !keys_in_sync(&[]));
    }

    #[test]
    fn existing_keys_are_never_replaced() {
        let mut servers = [server("a", true, 0.0), server("etcd", false, 0.0)];
        assert_eq!(encryption_setup(&servers), "create");
        servers[1].has_keys = true;
        assert_eq!(encryption_setup(&servers), "refuse");
        servers[0].status.enable = Some(false);
        assert_eq!(encryption_setup(&servers), "keep");
    }

    #[test]
    fn both_k3s_and_the_files_must_show_the_same_keys() {
        for (enable, same, different) in
            [(true, "encrypted", "rotating"), (false, "prepared", "diverged")]
        {
            assert_eq!(encryption_state(&status(enable, true, ""), true), same);
            assert_eq!(encryption_state(&status(enable, true, ""), false), different);
            assert_eq!(encryption_state(&status(enable, false, ""), true), different);
        }
    }

    #[test]
    fn a_rotation_is_complete_only_in_a_final_stage_with_its_hash() {
        for (stage, is_recorded, expected) in [
            ("start", true, false),
            ("reencrypt_finished", true, false),
            ("reencrypt_finished", false, true),
            ("rotate", true, true),
        ] {
            assert_eq!(is_rotation_abandoned(&status(true, true, stage), is_recorded), expected);
        }
        assert!(!is_rotation_abandoned(&EncryptionStatus::default(), false));
    }
}
