//! `--etcd-snapshot-*` and `--etcd-s3*`: K3s's flags and defaults.

use std::path::PathBuf;
use std::time::Duration;

use k3sup_rs_cluster::snapshots::check_base;
use k3sup_rs_cluster::snapshots::endpoint::is_plain_http;
use k3sup_rs_cluster::snapshots::schedule::{Schedule, parse_duration};
use k3sup_rs_core::secret::Secret;
use serde::{Deserialize, Serialize};

use super::parse::ConfigValueReader;
use crate::node::wire::WireSecret;

/// The default snapshot schedule, as in K3s.
const SCHEDULE_DEFAULT: &str = "0 */12 * * *";

/// The default base name of scheduled snapshots, as in K3s.
const NAME_DEFAULT: &str = "etcd-snapshot";

/// The default number of snapshots that a server keeps, as in K3s.
const RETENTION_DEFAULT: usize = 5;

/// The default total timeout for the S3 operations of one snapshot, as in K3s.
const S3_TIMEOUT_DEFAULT: Duration = Duration::from_secs(300);

/// The settings for taking and retaining snapshots.
#[derive(Clone, Debug)]
pub struct SnapshotConfig {
    /// The schedule; `None` with `--etcd-disable-snapshots`.
    pub schedule: Option<Schedule>,
    /// The base name of scheduled snapshots.
    pub name: String,
    /// The number of scheduled snapshots to keep on this server; 0 keeps all.
    pub retention: usize,
    /// The snapshot directory, if it is not the default under the data directory.
    pub dir: Option<PathBuf>,
    /// Whether to compress snapshots as zip archives.
    pub compress: bool,
    /// The S3 settings, if snapshots are uploaded.
    pub s3: Option<S3Config>,
}

/// The S3 location and connection settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct S3Config {
    /// `host[:port]`, or a URL.
    pub endpoint: String,
    /// The endpoint's CA certificate: a file, or base64-encoded PEM, which K3s also accepts.
    pub endpoint_ca: String,
    /// Do not verify the endpoint's certificate.
    pub skip_ssl_verify: bool,
    /// Whether to use plain HTTP.
    pub insecure: bool,
    /// The access key ID.
    pub access_key: String,
    /// The secret access key.
    pub secret_key: WireSecret,
    /// The session token for temporary credentials.
    pub session_token: WireSecret,
    /// Bucket.
    pub bucket: String,
    /// `auto`, `dns` or `path`: whether the bucket is in the host name.
    pub bucket_lookup_type: String,
    /// Region.
    pub region: String,
    /// The prefix of all object names; empty for the root of the bucket.
    pub folder: String,
    /// The number of scheduled snapshots to keep per server; 0 keeps all.
    pub retention: usize,
    /// Proxy.
    pub proxy: String,
    /// The timeout for one operation, including retries.
    pub timeout: Duration,
}

impl Default for S3Config {
    fn default() -> Self {
        Self {
            endpoint: "s3.amazonaws.com".to_owned(),
            endpoint_ca: String::new(),
            skip_ssl_verify: false,
            insecure: false,
            access_key: String::new(),
            secret_key: WireSecret(Secret::default()),
            session_token: WireSecret(Secret::default()),
            bucket: String::new(),
            bucket_lookup_type: "auto".to_owned(),
            region: "us-east-1".to_owned(),
            folder: String::new(),
            retention: RETENTION_DEFAULT,
            proxy: String::new(),
            timeout: S3_TIMEOUT_DEFAULT,
        }
    }
}

impl Default for SnapshotConfig {
    fn default() -> Self {
        Self {
            schedule: Schedule::parse(SCHEDULE_DEFAULT).ok(),
            name: NAME_DEFAULT.to_owned(),
            retention: RETENTION_DEFAULT,
            dir: None,
            compress: false,
            s3: None,
        }
    }
}

impl SnapshotConfig {
    pub(super) fn read(reader: &mut ConfigValueReader<'_>) -> Self {
        let default = Self::default();
        let disabled = reader.switch("etcd-disable-snapshots");
        let text = reader.string("etcd-snapshot-schedule-cron");
        let schedule = match text.as_deref().map(Schedule::parse) {
            None => default.schedule,
            Some(Ok(schedule)) => Some(schedule),
            Some(Err(error)) => {
                reader.add_error(format!("--etcd-snapshot-schedule-cron: {error}"));
                None
            }
        };
        let name = reader.string("etcd-snapshot-name").unwrap_or(default.name);
        if let Err(error) = check_base(&name) {
            reader.add_error(format!("--etcd-snapshot-name `{name}` {error}"));
        }
        let local_retention = reader.count("etcd-snapshot-retention");
        let s3 = reader.switch("etcd-s3").then(|| S3Config::read(reader, local_retention));
        Self {
            schedule: schedule.filter(|_| !disabled),
            name,
            retention: local_retention.unwrap_or(default.retention),
            dir: reader.path("etcd-snapshot-dir"),
            compress: reader.switch("etcd-snapshot-compress"),
            s3,
        }
    }
}

impl S3Config {
    /// Reads the S3 settings. `local_retention`, if set, also applies to S3 unless S3 has its own
    /// retention, as in K3s.
    fn read(reader: &mut ConfigValueReader<'_>, local_retention: Option<usize>) -> Self {
        let default = Self::default();
        let text = |reader: &ConfigValueReader<'_>, name: &str, fallback: &str| {
            reader.string(name).unwrap_or_else(|| fallback.to_owned())
        };
        let timeout = reader.string("etcd-s3-timeout").map(|text| parse_duration(&text));
        let timeout = timeout.transpose().unwrap_or_else(|error| {
            reader.add_error(format!("--etcd-s3-timeout: {error}"));
            None
        });
        let retention = reader.count("etcd-s3-retention").or(local_retention);
        let secret = |reader: &ConfigValueReader<'_>, name: &str| {
            WireSecret(reader.string(name).map_or_default(Secret::new))
        };
        let config = Self {
            endpoint: text(reader, "etcd-s3-endpoint", &default.endpoint),
            endpoint_ca: text(reader, "etcd-s3-endpoint-ca", ""),
            skip_ssl_verify: reader.switch("etcd-s3-skip-ssl-verify"),
            insecure: reader.switch("etcd-s3-insecure"),
            access_key: text(reader, "etcd-s3-access-key", ""),
            secret_key: secret(reader, "etcd-s3-secret-key"),
            session_token: secret(reader, "etcd-s3-session-token"),
            bucket: text(reader, "etcd-s3-bucket", ""),
            bucket_lookup_type: text(reader, "etcd-s3-bucket-lookup-type", "auto"),
            region: text(reader, "etcd-s3-region", &default.region),
            folder: text(reader, "etcd-s3-folder", ""),
            retention: retention.unwrap_or(default.retention),
            proxy: text(reader, "etcd-s3-proxy", ""),
            timeout: timeout.unwrap_or(default.timeout),
        };
        if let Err(error) = config.check() {
            reader.add_error(format!("--etcd-s3-{error}"));
        }
        config
    }

    /// Returns whether the endpoint uses plain HTTP, because of `insecure` or its URL scheme.
    pub fn is_plain(&self) -> bool {
        self.insecure || is_plain_http(&self.endpoint)
    }

    /// Checks that all required settings are present and valid.
    ///
    /// # Errors
    /// Returns a message that starts with the name of the offending setting.
    pub fn check(&self) -> Result<(), String> {
        if self.bucket.is_empty() {
            return Err("bucket is required with S3".to_owned());
        }
        if !matches!(self.bucket_lookup_type.as_str(), "auto" | "dns" | "path") {
            let lookup_type = &self.bucket_lookup_type;
            return Err(format!(
                "bucket-lookup-type must be auto, dns or path, found `{lookup_type}`"
            ));
        }
        if self.access_key.is_empty() != self.secret_key.0.is_empty() {
            return Err("access-key and secret-key must be set together: one is missing".to_owned());
        }
        Ok(())
    }
}
