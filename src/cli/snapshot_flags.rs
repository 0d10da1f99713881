//! The snapshot and S3 flags of `server`, with K3s's names and environment variables.

use k3sup_rs_core::secret::Secret;

use super::server::{CommandLineFlag, single_flag};

/// The schedule and storage of snapshots.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Snapshots")]
#[expect(clippy::struct_field_names, reason = "they are the names of K3s's flags")]
pub(crate) struct SnapshotFlags {
    /// Disable scheduled snapshots
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub(crate) etcd_disable_snapshots: Option<String>,
    /// Snapshot schedule: five cron fields, in local time [default: `0 */12 * * *`]
    #[arg(long, value_name = "CRON")]
    pub(crate) etcd_snapshot_schedule_cron: Option<String>,
    /// Number of scheduled snapshots to keep on this server, 0 for all [default: 5]
    #[arg(long, value_name = "COUNT")]
    pub(crate) etcd_snapshot_retention: Option<String>,
    /// Snapshot directory; a custom one must already exist [default:
    /// `DATA-DIR/server/db/snapshots`]
    #[arg(long, value_name = "DIR")]
    pub(crate) etcd_snapshot_dir: Option<String>,
    /// Prefix of snapshot names [default: etcd-snapshot]
    #[arg(long, value_name = "NAME")]
    pub(crate) etcd_snapshot_name: Option<String>,
    /// Compress snapshots into zip archives
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub(crate) etcd_snapshot_compress: Option<String>,
    /// Copy snapshots to S3
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub(crate) etcd_s3: Option<String>,
    /// S3 endpoint, as a host and port or a URL [default: s3.amazonaws.com]
    #[arg(long, value_name = "ENDPOINT")]
    pub(crate) etcd_s3_endpoint: Option<String>,
    /// CA certificate of the endpoint: a file, or base64-encoded PEM
    #[arg(long, value_name = "FILE")]
    pub(crate) etcd_s3_endpoint_ca: Option<String>,
    /// Do not verify the endpoint's certificate
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub(crate) etcd_s3_skip_ssl_verify: Option<String>,
    /// Use plain HTTP
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub(crate) etcd_s3_insecure: Option<String>,
    /// Access key [env: `AWS_ACCESS_KEY_ID`]
    #[arg(long, value_name = "KEY")]
    pub(crate) etcd_s3_access_key: Option<String>,
    /// Secret key; visible to other users of the host, so prefer the configuration file or the
    /// environment [env: `AWS_SECRET_ACCESS_KEY`]
    #[arg(long, value_name = "KEY")]
    pub(crate) etcd_s3_secret_key: Option<Secret>,
    /// Session token for temporary credentials [env: `AWS_SESSION_TOKEN`]
    #[arg(long, value_name = "TOKEN")]
    pub(crate) etcd_s3_session_token: Option<Secret>,
    /// Bucket
    #[arg(long, value_name = "NAME")]
    pub(crate) etcd_s3_bucket: Option<String>,
    /// Bucket lookup type: auto, dns or path [default: auto]
    #[arg(long, value_name = "TYPE")]
    pub(crate) etcd_s3_bucket_lookup_type: Option<String>,
    /// Region [default: us-east-1]
    #[arg(long, value_name = "NAME")]
    pub(crate) etcd_s3_region: Option<String>,
    /// Prefix for all object names
    #[arg(long, value_name = "NAME")]
    pub(crate) etcd_s3_folder: Option<String>,
    /// Number of scheduled snapshots to keep in S3 per server, 0 for all [default: same as
    /// `--etcd-snapshot-retention`]
    #[arg(long, value_name = "COUNT")]
    pub(crate) etcd_s3_retention: Option<String>,
    /// Proxy for S3 requests
    #[arg(long, value_name = "URL")]
    pub(crate) etcd_s3_proxy: Option<String>,
    /// Timeout for each S3 operation, including retries [default: 5m0s]
    #[arg(long, value_name = "TIME")]
    pub(crate) etcd_s3_timeout: Option<String>,
}

impl SnapshotFlags {
    /// Returns the flag values in the form that the configuration loader takes.
    pub(crate) fn flag_values(&self) -> Vec<CommandLineFlag<'_>> {
        vec![
            single_flag("etcd-disable-snapshots", self.etcd_disable_snapshots.as_deref()),
            single_flag("etcd-snapshot-schedule-cron", self.etcd_snapshot_schedule_cron.as_deref()),
            single_flag("etcd-snapshot-retention", self.etcd_snapshot_retention.as_deref()),
            single_flag("etcd-snapshot-dir", self.etcd_snapshot_dir.as_deref()),
            single_flag("etcd-snapshot-name", self.etcd_snapshot_name.as_deref()),
            single_flag("etcd-snapshot-compress", self.etcd_snapshot_compress.as_deref()),
            single_flag("etcd-s3", self.etcd_s3.as_deref()),
            single_flag("etcd-s3-endpoint", self.etcd_s3_endpoint.as_deref()),
            single_flag("etcd-s3-endpoint-ca", self.etcd_s3_endpoint_ca.as_deref()),
            single_flag("etcd-s3-skip-ssl-verify", self.etcd_s3_skip_ssl_verify.as_deref()),
            single_flag("etcd-s3-insecure", self.etcd_s3_insecure.as_deref()),
            single_flag("etcd-s3-access-key", self.etcd_s3_access_key.as_deref()),
            single_flag("etcd-s3-secret-key", self.etcd_s3_secret_key.as_ref().map(Secret::expose)),
            single_flag(
                "etcd-s3-session-token",
                self.etcd_s3_session_token.as_ref().map(Secret::expose),
            ),
            single_flag("etcd-s3-bucket", self.etcd_s3_bucket.as_deref()),
            single_flag("etcd-s3-bucket-lookup-type", self.etcd_s3_bucket_lookup_type.as_deref()),
            single_flag("etcd-s3-region", self.etcd_s3_region.as_deref()),
            single_flag("etcd-s3-folder", self.etcd_s3_folder.as_deref()),
            single_flag("etcd-s3-retention", self.etcd_s3_retention.as_deref()),
            single_flag("etcd-s3-proxy", self.etcd_s3_proxy.as_deref()),
            single_flag("etcd-s3-timeout", self.etcd_s3_timeout.as_deref()),
        ]
    }
}
