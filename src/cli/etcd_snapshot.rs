//! `k3sup-rs etcd-snapshot`: K3s's command of the same name, which sends requests to a running
//! server from its host.

use std::path::PathBuf;
use std::time::Duration;

use k3sup_rs_cluster::snapshots::schedule::parse_duration;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_node::node::config::S3Config;
use k3sup_rs_node::node::snapshots::api::{
    SnapshotApiResponse, SnapshotList, SnapshotOperation, SnapshotRequest, rfc3339,
};
use k3sup_rs_node::node::wire::WireSecret;
use k3sup_rs_ops::snapshot_api::SnapshotApi;

use super::output;

/// Arguments of `etcd-snapshot`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples (run on a server):
  k3sup-rs etcd-snapshot save   named on-demand-NODE-SECONDS
  k3sup-rs etcd-snapshot save --name before-upgrade --s3=false
  k3sup-rs etcd-snapshot ls -o json
  k3sup-rs etcd-snapshot delete on-demand-server1-1755900000
  k3sup-rs etcd-snapshot prune --snapshot-retention 3

The server performs the operation. Options that are not given default to the server's configuration.")]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Take a snapshot now
    Save(EtcdSnapshotOptions),
    /// List the snapshots on this server and in S3
    #[command(visible_aliases = ["list", "l"])]
    Ls {
        #[command(flatten)]
        common: EtcdSnapshotOptions,
        /// Output format
        #[arg(long, short, default_value = "table", value_parser = ["table", "json", "yaml"])]
        output: String,
    },
    /// Delete snapshots from this server and from S3
    Delete {
        /// Snapshot names
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        common: EtcdSnapshotOptions,
    },
    /// Delete the oldest snapshots with a given name prefix
    Prune {
        #[command(flatten)]
        common: EtcdSnapshotOptions,
        /// Number of snapshots to keep [default: the server's retention]
        #[arg(long, visible_alias = "etcd-snapshot-retention")]
        snapshot_retention: Option<usize>,
    },
}

/// Options shared by all `etcd-snapshot` subcommands.
#[derive(Debug, clap::Args)]
struct EtcdSnapshotOptions {
    /// Data directory of the node [env: `K3S_DATA_DIR`] [default: /var/lib/k3sup]
    #[arg(long, short, value_name = "DIR", env = "K3S_DATA_DIR", hide_env = true)]
    data_dir: Option<PathBuf>,
    /// Server to connect to
    #[arg(
        long,
        short = 's',
        visible_alias = "server",
        value_name = "URL",
        default_value = "https://127.0.0.1:6443"
    )]
    etcd_server: String,
    /// Token to use instead of the credentials in the data directory; visible to other users of
    /// this host
    #[arg(long, short = 't', value_name = "TOKEN")]
    etcd_token: Option<Secret>,
    /// File containing the token
    #[arg(long, value_name = "FILE", conflicts_with = "etcd_token")]
    etcd_token_file: Option<PathBuf>,
    /// Prefix of the snapshot name [default: on-demand; for prune, the server's configured name]
    #[arg(long, visible_alias = "etcd-snapshot-name", value_name = "NAME")]
    name: Option<String>,
    /// Snapshot directory on the server
    #[arg(long, visible_aliases = ["etcd-snapshot-dir", "snapshot-dir"], value_name = "DIR")]
    dir: Option<String>,
    /// Compress the snapshot into a zip archive
    #[arg(long, visible_alias = "etcd-snapshot-compress", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    snapshot_compress: Option<bool>,
    #[command(flatten)]
    s3: S3Flags,
}

/// Options that replace the server's S3 configuration as a whole, as in K3s.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "S3")]
struct S3Flags {
    /// Enable or disable S3
    #[arg(long, visible_alias = "etcd-s3", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    s3: Option<bool>,
    /// S3 endpoint, as a host and port or a URL
    #[arg(long, visible_alias = "etcd-s3-endpoint", value_name = "ENDPOINT")]
    s3_endpoint: Option<String>,
    /// Path on the server to the endpoint's CA certificate
    #[arg(long, visible_alias = "etcd-s3-endpoint-ca", value_name = "FILE")]
    s3_endpoint_ca: Option<String>,
    /// Do not verify the endpoint's certificate
    #[arg(long, visible_alias = "etcd-s3-skip-ssl-verify")]
    s3_skip_ssl_verify: bool,
    /// Use plain HTTP
    #[arg(long, visible_alias = "etcd-s3-insecure")]
    s3_insecure: bool,
    /// Access key
    #[arg(
        long,
        visible_alias = "etcd-s3-access-key",
        env = "AWS_ACCESS_KEY_ID",
        value_name = "KEY"
    )]
    s3_access_key: Option<String>,
    /// Secret key; prefer the environment variable
    #[arg(
        long,
        visible_alias = "etcd-s3-secret-key",
        env = "AWS_SECRET_ACCESS_KEY",
        hide_env_values = true,
        value_name = "KEY"
    )]
    s3_secret_key: Option<Secret>,
    /// Session token for temporary credentials
    #[arg(
        long,
        visible_alias = "etcd-s3-session-token",
        env = "AWS_SESSION_TOKEN",
        hide_env_values = true,
        value_name = "TOKEN"
    )]
    s3_session_token: Option<Secret>,
    /// Bucket
    #[arg(long, visible_alias = "etcd-s3-bucket", value_name = "NAME")]
    s3_bucket: Option<String>,
    /// Bucket lookup type: auto, dns or path
    #[arg(long, visible_alias = "etcd-s3-bucket-lookup-type", value_name = "TYPE")]
    s3_bucket_lookup_type: Option<String>,
    /// Region
    #[arg(long, visible_alias = "etcd-s3-region", value_name = "NAME")]
    s3_region: Option<String>,
    /// Prefix for all object names
    #[arg(long, visible_alias = "etcd-s3-folder", value_name = "NAME")]
    s3_folder: Option<String>,
    /// Timeout for each S3 operation
    #[arg(long, visible_alias = "etcd-s3-timeout", value_name = "TIME", value_parser = parse_duration)]
    s3_timeout: Option<Duration>,
}

impl S3Flags {
    /// Reports options that would not reach the server.
    fn check(&self) -> Result<(), Failure> {
        // Credentials in the environment may be meant for other programs.
        let is_option = |value: Option<&str>, variable: &str| {
            value.is_some_and(|value| std::env::var(variable).ok().as_deref() != Some(value))
        };
        let [secret_key, session_token] =
            [&self.s3_secret_key, &self.s3_session_token].map(|it| it.as_ref().map(Secret::expose));
        let options = [
            ("bucket", self.s3_bucket.is_some()),
            ("endpoint", self.s3_endpoint.is_some()),
            ("endpoint-ca", self.s3_endpoint_ca.is_some()),
            ("skip-ssl-verify", self.s3_skip_ssl_verify),
            ("insecure", self.s3_insecure),
            ("access-key", is_option(self.s3_access_key.as_deref(), "AWS_ACCESS_KEY_ID")),
            ("secret-key", is_option(secret_key, "AWS_SECRET_ACCESS_KEY")),
            ("session-token", is_option(session_token, "AWS_SESSION_TOKEN")),
            ("bucket-lookup-type", self.s3_bucket_lookup_type.is_some()),
            ("region", self.s3_region.is_some()),
            ("folder", self.s3_folder.is_some()),
            ("timeout", self.s3_timeout.is_some()),
        ];
        let Some((name, _)) = options.into_iter().find(|(_, is_given)| *is_given) else {
            return Ok(());
        };
        if self.s3 == Some(false) {
            output::warn_unused("--s3=false", [("--s3-*", true)]);
        } else if self.s3_bucket.is_none() {
            let message = format!("--s3-{name} requires --s3-bucket");
            return Err(Failure::new(ExitCode::BadInput, message)
                .hint("the --s3-* options replace all of the server's S3 settings"));
        }
        Ok(())
    }

    /// Returns the S3 configuration, or `None` if no bucket was given.
    fn config(&self) -> Option<S3Config> {
        let bucket = self.s3_bucket.clone()?;
        let default = S3Config::default();
        let to_wire = |secret: &Option<Secret>| WireSecret(secret.clone().unwrap_or_default());
        Some(S3Config {
            endpoint: self.s3_endpoint.clone().unwrap_or(default.endpoint),
            endpoint_ca: self.s3_endpoint_ca.clone().unwrap_or_default(),
            skip_ssl_verify: self.s3_skip_ssl_verify,
            insecure: self.s3_insecure,
            access_key: self.s3_access_key.clone().unwrap_or_default(),
            secret_key: to_wire(&self.s3_secret_key),
            session_token: to_wire(&self.s3_session_token),
            bucket,
            bucket_lookup_type: self
                .s3_bucket_lookup_type
                .clone()
                .unwrap_or(default.bucket_lookup_type),
            region: self.s3_region.clone().unwrap_or(default.region),
            folder: self.s3_folder.clone().unwrap_or_default(),
            retention: default.retention,
            proxy: String::new(),
            timeout: self.s3_timeout.unwrap_or(default.timeout),
        })
    }
}

impl EtcdSnapshotOptions {
    fn request(&self, operation: SnapshotOperation) -> SnapshotRequest {
        SnapshotRequest {
            operation,
            name: self.name.iter().cloned().collect(),
            dir: self.dir.clone(),
            compress: self.snapshot_compress,
            retention: None,
            s3: self.s3.config(),
            without_s3: self.s3.s3 == Some(false),
        }
    }

    async fn send(&self, request: &SnapshotRequest) -> Result<serde_json::Value, Failure> {
        let api = SnapshotApi {
            url: self.etcd_server.clone(),
            data_dir: self.data_dir.clone(),
            token: self.etcd_token.clone(),
            token_file: self.etcd_token_file.clone(),
        };
        api.send(request).await
    }
}

/// Sends the request to the server and prints the result.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let common = match &args.command {
        Command::Save(common)
        | Command::Ls { common, .. }
        | Command::Delete { common, .. }
        | Command::Prune { common, .. } => common,
    };
    common.s3.check()?;
    let is_save = matches!(args.command, Command::Save(_));
    let takes_name = is_save || matches!(args.command, Command::Prune { .. });
    let unused = [
        ("--name", common.name.is_some() && !takes_name),
        ("--snapshot-compress", common.snapshot_compress.is_some() && !is_save),
    ];
    output::warn_unused("this subcommand", unused);
    let request = match &args.command {
        Command::Save(_) => common.request(SnapshotOperation::Save),
        Command::Ls { .. } => common.request(SnapshotOperation::List),
        Command::Delete { names, .. } => {
            SnapshotRequest { name: names.clone(), ..common.request(SnapshotOperation::Delete) }
        }
        Command::Prune { snapshot_retention, .. } => SnapshotRequest {
            retention: *snapshot_retention,
            ..common.request(SnapshotOperation::Prune)
        },
    };
    let response = common.send(&request).await?;
    let parse_error = |error: serde_json::Error| {
        Failure::new(ExitCode::Error, format!("cannot parse the server's response: {error}"))
    };
    if let Command::Ls { output, .. } = &args.command {
        return list(&serde_json::from_value(response).map_err(parse_error)?, output);
    }
    let response: SnapshotApiResponse = serde_json::from_value(response).map_err(parse_error)?;
    for name in &response.created {
        output::line(&format!("Snapshot {name} saved."))?;
    }
    for name in &response.deleted {
        output::line(&format!("Snapshot {name} deleted."))?;
    }
    if !response.problems.is_empty() {
        return Err(Failure::new(ExitCode::Error, response.problems.join("\n")));
    }
    let is_in_s3 = response.snapshots.iter().any(|view| view.location.starts_with("s3://"));
    if is_save && common.s3.s3 == Some(true) && !is_in_s3 {
        let message =
            "the snapshot is only on disk: --s3 is set, but the server has no S3 settings";
        return Err(Failure::new(ExitCode::Error, message).hint("name a bucket with --s3-bucket"));
    }
    Ok(())
}

fn list(list: &SnapshotList, format: &str) -> Result<(), Failure> {
    match format {
        "json" => output::json(list)?,
        "yaml" => {
            let text = k3sup_rs_core::yaml::to_text(list)
                .map_err(|error| Failure::new(ExitCode::Error, error))?;
            output::write_all(text.as_bytes())?;
        }
        _ => {
            let mut rows = output::table(["Name", "Location", "Size", "Created"]);
            for view in &list.snapshots {
                rows.add_row([
                    view.name.clone(),
                    view.location.clone(),
                    view.bytes.to_string(),
                    rfc3339(view.created_unix_s),
                ]);
            }
            output::line(&output::render(&mut rows))?;
        }
    }
    if list.problems.is_empty() {
        return Ok(());
    }
    Err(Failure::new(ExitCode::Error, list.problems.join("\n")))
}
