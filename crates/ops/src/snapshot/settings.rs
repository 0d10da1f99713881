//! Parses the inventory's `snapshot` variable: the schedule, the retention and S3.

use std::path::PathBuf;

use k3sup_rs_cluster::snapshots::check_base;
use k3sup_rs_cluster::snapshots::schedule::{check_cron_job_schedule, parse_duration};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_node::node::config::S3Config;
use k3sup_rs_node::node::wire::WireSecret;
use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_template::Engine;
use serde::Deserialize;
use serde_json::{Value as Json, json};

use crate::distribution::{self, Descriptor};

/// The default name prefix of scheduled snapshots, the same as in K3s.
const NAME_DEFAULT: &str = "etcd-snapshot";

/// The parts of the inventory's `snapshot` variable that the control node uses.
#[derive(Clone, Debug)]
pub struct SnapshotSettings {
    /// The name prefix of scheduled snapshots.
    pub name: String,
    /// The snapshot directory on the servers, unless it is K3s's default.
    pub dir: Option<String>,
    /// The number of scheduled snapshots that each server keeps.
    pub retention: Option<usize>,
    /// The S3 settings.
    pub s3: Option<S3Config>,
    /// Whether the folder in `s3` is a default, which yields to the one that the servers use.
    pub(crate) has_default_folder: bool,
}

/// An invalid setting in the `snapshot` variable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SettingError {
    #[error("{0}")]
    Schedule(String),
    #[error("s3: {0}")]
    S3(String),
    #[error(
        "s3: config_secret: this setting is for `distribution: k3s`: only Kubernetes has Secrets"
    )]
    SecretUnsupported,
    #[error(
        "s3: config_secret: invalid name: a Secret's name has lower-case letters, digits, `-` and `.`"
    )]
    SecretName,
    #[error("monitor: must be true, false or a mapping")]
    MonitorType,
    #[error("monitor: {}: {}", .0.path(), .0.inner())]
    MonitorField(serde_path_to_error::Error<serde_json::Error>),
    #[error(
        "monitor: this setting is for `distribution: k3s`; built-in nodes report an overdue \
         snapshot themselves (`status`, /metrics)"
    )]
    MonitorUnsupported,
    #[error("monitor: with {0} there are no snapshots to watch")]
    NothingToMonitor(&'static str),
    #[error("monitor: `image` is not a valid image name")]
    MonitorImage,
    #[error("monitor: `max_age_minutes` must be greater than 0")]
    MonitorMaxAge,
}

/// The `snapshot` variable as written in the inventory.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RawSnapshotSettings {
    disabled: bool,
    schedule: Option<String>,
    retention: Option<usize>,
    name: Option<String>,
    compress: bool,
    s3: Option<RawS3Settings>,
    monitor: Json,
}

/// The settings under `monitor` as written, which the manifest's template uses.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RawMonitorSettings {
    image: Option<String>,
    schedule: Option<String>,
    max_age_minutes: Option<u32>,
}

/// The settings under `s3` as written.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RawS3Settings {
    endpoint: Option<String>,
    endpoint_ca: Option<PathBuf>,
    skip_ssl_verify: bool,
    insecure: bool,
    access_key: Option<String>,
    secret_key: Secret,
    session_token: Secret,
    bucket: String,
    bucket_lookup_type: Option<String>,
    region: Option<String>,
    folder: Option<String>,
    retention: Option<usize>,
    proxy: Option<String>,
    timeout: Option<String>,
    /// The Kubernetes Secret from which K3s reads all S3 settings.
    config_secret: Option<String>,
}

impl RawS3Settings {
    fn into_config(self, local_retention: Option<usize>) -> Result<S3Config, SettingError> {
        let default = S3Config::default();
        let timeout =
            self.timeout.map(|text| parse_duration(&text)).transpose().map_err(SettingError::S3)?;
        let config = S3Config {
            endpoint: self.endpoint.unwrap_or(default.endpoint),
            endpoint_ca: self
                .endpoint_ca
                .map_or_default(|path| path.to_string_lossy().into_owned()),
            skip_ssl_verify: self.skip_ssl_verify,
            insecure: self.insecure,
            access_key: self.access_key.unwrap_or_default(),
            secret_key: WireSecret(self.secret_key),
            session_token: WireSecret(self.session_token),
            bucket: self.bucket,
            bucket_lookup_type: self.bucket_lookup_type.unwrap_or(default.bucket_lookup_type),
            region: self.region.unwrap_or(default.region),
            folder: self.folder.unwrap_or_default(),
            retention: self.retention.or(local_retention).unwrap_or(default.retention),
            proxy: self.proxy.unwrap_or_default(),
            timeout: timeout.unwrap_or(default.timeout),
        };
        config.check().map(|()| config).map_err(SettingError::S3)
    }
}

/// Reads the `snapshot` variable of the first server. Unset values get their defaults.
///
/// # Errors
/// Fails if a setting is invalid.
pub fn settings(inventory: &Inventory) -> Result<SnapshotSettings, Failure> {
    let Some(host) = inventory.servers().next() else {
        return Err(Failure::new(ExitCode::BadInput, "no host is in the group `servers`"));
    };
    let engine = Engine::new();
    let invalid_setting = |reason: String| {
        let mark = host.marks.get("snapshot").unwrap_or(&host.mark);
        Failure::new(ExitCode::BadInput, mark.finding(format!("`snapshot`: {reason}")).to_string())
    };
    let rejected = |error: SettingError| invalid_setting(error.to_string());
    let evaluated = |expression: &str| {
        let template = json!(format!("{{{{ {expression} }}}}"));
        engine.evaluate(&template, &host.vars).map(|evaluated| evaluated.value)
    };
    let value = match host.vars.get("snapshot") {
        Some(_) => evaluated("snapshot").map_err(|error| invalid_setting(error.to_string()))?,
        None => Json::Null,
    };
    let raw: RawSnapshotSettings = match value {
        Json::Null => RawSnapshotSettings::default(),
        // The parser's own message names keys, never values of secrets.
        value => serde_path_to_error::deserialize(value).map_err(|error| {
            invalid_setting(format!(
                "{}: {}",
                error.path(),
                without_values(&error.inner().to_string())
            ))
        })?,
    };
    let distribution = distribution::select(inventory.distribution);
    if let Some(text) = &raw.schedule {
        distribution.check_schedule(text).map_err(rejected)?;
    }
    // K3s's own settings pass through as they are.
    if let Ok(Json::String(text)) =
        evaluated("(config | default({}))['etcd-snapshot-schedule-cron']")
    {
        let mark = host.marks.get("config").unwrap_or(&host.mark);
        distribution.check_schedule(&text).map_err(|reason| {
            let reason = format!("`config`: etcd-snapshot-schedule-cron: {reason}");
            Failure::new(ExitCode::BadInput, mark.finding(reason).to_string())
        })?;
    }
    let is_external = host.vars.get("datastore_endpoint").is_some();
    check_monitor(&raw, distribution.descriptor(), is_external).map_err(rejected)?;
    if let Some(name) = raw.s3.as_ref().and_then(|s3| s3.config_secret.as_deref()) {
        check_secret_name(name, distribution.descriptor()).map_err(rejected)?;
    }
    let name = raw.name.unwrap_or_else(|| NAME_DEFAULT.to_owned());
    check_base(&name).map_err(|reason| invalid_setting(format!("the name `{name}` {reason}")))?;
    let configured_dir = || match evaluated("(config | default({}))['etcd-snapshot-dir']") {
        Ok(Json::String(dir)) if !dir.is_empty() => Some(dir),
        _ => None,
    };
    let mut s3 = raw.s3;
    let mut has_default_folder = false;
    if inventory.distribution == Distribution::K3s
        && let Some(s3 @ RawS3Settings { folder: None, config_secret: None, .. }) = &mut s3
    {
        let configured = evaluated("(config | default({}))['etcd-s3-folder']").ok();
        let configured = configured.and_then(|it| Some(it.as_str()?.to_owned()));
        has_default_folder = configured.is_none();
        s3.folder = configured.or_else(|| Some(inventory.cluster_name.clone()));
    }
    let s3 = s3.map(|s3| s3.into_config(raw.retention)).transpose();
    let s3 = s3.map_err(rejected)?;
    if let Some(s3) = &s3 {
        distribution.check_s3_endpoint(&s3.endpoint).map_err(rejected)?;
    }
    Ok(SnapshotSettings {
        name,
        dir: configured_dir(),
        retention: raw.retention,
        s3,
        has_default_folder,
    })
}

/// Validates the settings of the snapshot monitor.
fn check_monitor(
    raw: &RawSnapshotSettings,
    distribution: &Descriptor,
    is_external: bool,
) -> Result<(), SettingError> {
    let monitor: RawMonitorSettings = match &raw.monitor {
        Json::Null | Json::Bool(false) => return Ok(()),
        Json::Bool(true) => RawMonitorSettings::default(),
        mapping @ Json::Object(_) => {
            serde_path_to_error::deserialize(mapping).map_err(SettingError::MonitorField)?
        }
        _ => return Err(SettingError::MonitorType),
    };
    if !distribution.has_kubernetes {
        return Err(SettingError::MonitorUnsupported);
    }
    if raw.disabled || is_external {
        let reason = if raw.disabled { "`disabled`" } else { "an external datastore" };
        return Err(SettingError::NothingToMonitor(reason));
    }
    if monitor.image.is_some_and(|image| image.is_empty() || image.contains(char::is_whitespace)) {
        return Err(SettingError::MonitorImage);
    }
    if monitor.max_age_minutes == Some(0) {
        return Err(SettingError::MonitorMaxAge);
    }
    monitor
        .schedule
        .map_or(Ok(()), |text| check_cron_job_schedule(&text))
        .map_err(SettingError::Schedule)
}

/// Checks that K3s can read the S3 settings from a Secret called `name`.
fn check_secret_name(name: &str, distribution: &Descriptor) -> Result<(), SettingError> {
    if !distribution.has_kubernetes {
        return Err(SettingError::SecretUnsupported);
    }
    let is_allowed = |character: char| {
        character.is_ascii_lowercase() || character.is_ascii_digit() || "-.".contains(character)
    };
    let is_allowed_at_edge =
        |character: char| character.is_ascii_lowercase() || character.is_ascii_digit();
    if name.len() <= 253
        && name.chars().all(is_allowed)
        && name.starts_with(is_allowed_at_edge)
        && name.ends_with(is_allowed_at_edge)
    {
        return Ok(());
    }
    Err(SettingError::SecretName)
}

/// Returns a parser's error message without the value that it quotes.
fn without_values(message: &str) -> String {
    let split = message.split_once(": string \"").or_else(|| message.split_once(": integer `"));
    split.map_or_else(|| message.to_owned(), |(kind, _)| kind.to_owned())
}
