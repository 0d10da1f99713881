//! A fingerprint that identifies an executor binary with exactly this protocol, without running it.

use k3sup_rs_core::member::LogEnd;
use k3sup_rs_core::pki::inspect::CertificateView;

// Messages also carry these types, whose sources are in another crate. A change to their fields
// does not compile until it is repeated here, and this file is one of the sources.
const _: fn(LogEnd) -> (u64, u64) = |LogEnd { term, index }| (term, index);
const _: fn(CertificateView) -> (String, String, String, u64) =
    |CertificateView { file, subject, issuer, not_after_unix_s }| {
        (file, subject, issuer, not_after_unix_s)
    };

/// The sources that determine the message format.
const SOURCES: &[&[u8]] = &[
    env!("CARGO_PKG_VERSION").as_bytes(),
    include_bytes!("lib.rs"),
    include_bytes!("answers.rs"),
    include_bytes!("conditions.rs"),
    include_bytes!("files.rs"),
    include_bytes!("helm.rs"),
    include_bytes!("http.rs"),
    include_bytes!("kubernetes.rs"),
    include_bytes!("logs.rs"),
    include_bytes!("machine.rs"),
    include_bytes!("maintenance.rs"),
    include_bytes!("mark.rs"),
    include_bytes!("measure.rs"),
    include_bytes!("parts.rs"),
    include_bytes!("pods.rs"),
    include_bytes!("store.rs"),
    include_bytes!("layout.rs"),
    include_bytes!("snapshots/mod.rs"),
    include_bytes!("snapshots/status.rs"),
    include_bytes!("view.rs"),
    include_bytes!("k3s/installed/mod.rs"),
    include_bytes!("health/aspect.rs"),
    include_bytes!("health/claims.rs"),
    include_bytes!("health/objects.rs"),
    include_bytes!("health/probes.rs"),
    include_bytes!("health/rollouts.rs"),
    include_bytes!("health/shares.rs"),
    include_bytes!("health/workloads.rs"),
];

/// The 128-bit FNV-1a hash of those sources. It is embedded in every binary that uses it.
pub static PROTOCOL_FINGERPRINT: [u8; 16] = {
    let mut hash: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    let mut sources = SOURCES;
    while let [source, others @ ..] = sources {
        let mut bytes = *source;
        while let [byte, rest @ ..] = bytes {
            hash = (hash ^ *byte as u128).wrapping_mul((1 << 88) + 0x13b);
            bytes = rest;
        }
        sources = others;
    }
    hash.to_le_bytes()
};

/// Returns whether `binary` contains this program's [`PROTOCOL_FINGERPRINT`].
pub fn has_protocol_fingerprint(binary: &[u8]) -> bool {
    let pattern = PROTOCOL_FINGERPRINT.map(|byte| format!("\\x{byte:02x}")).concat();
    regex::bytes::Regex::new(&format!("(?-u){pattern}")).is_ok_and(|mark| mark.is_match(binary))
}
