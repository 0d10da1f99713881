//! Validates etcd's flags and combines them into a configuration, with etcd's rules and messages.
//! Performs no I/O.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use k3sup_rs_core::duration;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::limits::QUOTA_BYTES_DEFAULT;
use k3sup_rs_core::pki::policy::ServerPolicy;
use k3sup_rs_store::rpc::{HttpAccess, Limits, LoginSettings};

use super::restrictions;
use super::source::FlagValues;
use super::tokens::AuthToken;
use super::urls::{MemberUrl, texts};
use crate::node::config::etcd::EtcdArgs;

/// etcd's default peer URL.
const PEER_URL: &str = "http://localhost:2380";

/// The startup configuration of a member.
#[derive(Clone, Debug)]
pub struct Config {
    /// The member name.
    pub name: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The URLs to listen on for peers.
    pub listen_peers: Vec<MemberUrl>,
    /// The URLs to listen on for clients.
    pub listen_clients: Vec<MemberUrl>,
    /// The URLs to listen on for metrics requests.
    pub listen_metrics: Vec<MemberUrl>,
    /// The advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// The advertised client URLs.
    pub client_urls: Vec<String>,
    /// The members of a new cluster, by name, with their peer URLs.
    pub initial: BTreeMap<String, Vec<String>>,
    /// Whether to join a running cluster.
    pub joins: bool,
    /// The token that distinguishes clusters.
    pub cluster_token: String,
    /// Timing and size settings.
    pub etcd: EtcdArgs,
    /// The amount of history to keep.
    pub retention: Option<Retention>,
    /// The user authentication settings.
    pub login: LoginSettings,
    /// The kind of token that authenticated users receive.
    pub auth_token: AuthToken,
    /// The access rules for plain HTTP.
    pub access: HttpAccess,
    /// The TLS settings for clients.
    pub client_security: EtcdTlsSettings,
    /// The TLS settings for peers.
    pub peer_security: EtcdTlsSettings,
    /// Whether to become the only member.
    pub force_new_cluster: bool,
    /// The logging settings.
    pub log: LogConfig,
}

/// The amount of history to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// Keep the history of this period.
    Period(Duration),
    /// Keep this number of revisions.
    Revisions(i64),
}

/// TLS files and settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EtcdTlsSettings {
    /// The server certificate.
    pub cert: Option<PathBuf>,
    /// The key of the server certificate.
    pub key: Option<PathBuf>,
    /// The client certificate, if it differs from the server certificate.
    pub client_cert: Option<PathBuf>,
    /// The key of the client certificate.
    pub client_key: Option<PathBuf>,
    /// The CA for verifying incoming connections.
    pub trusted_ca: Option<PathBuf>,
    /// Whether incoming connections must present a certificate.
    pub client_cert_auth: bool,
    /// Whether to generate a certificate.
    pub auto: bool,
    /// The allowed common names. If empty, any name is allowed.
    pub allowed_cn: Vec<String>,
    /// The enabled TLS versions.
    pub versions: EtcdTlsVersions,
    /// The allowed cipher suites and host names, and the revocation list.
    pub policy: ServerPolicy,
}

/// The enabled TLS versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EtcdTlsVersions {
    /// 1.2 and 1.3.
    #[default]
    Both,
    /// 1.2 only.
    Tls12,
    /// 1.3 only.
    Tls13,
}

impl EtcdTlsSettings {
    /// Returns whether a certificate is configured or will be generated.
    pub fn is_set(&self) -> bool {
        self.cert.is_some() || self.auto
    }
}

/// The logging settings of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// The minimum `tracing` level to log.
    pub level: &'static str,
    /// Whether to log JSON rather than console text.
    pub json: bool,
    /// The log destinations.
    pub outputs: Vec<String>,
}

impl Config {
    /// Builds the configuration from the flag values.
    ///
    /// # Errors
    /// Fails if a value is invalid. The message names the flag and where it was set.
    pub fn new(values: &FlagValues) -> Result<Self, Failure> {
        let name = values.text("name").to_owned();
        let urls = |flag: &str| {
            let texts = values.list(flag);
            let urls = MemberUrl::parse_all(&texts)
                .map_err(|reason| values.invalid_value(flag, reason))?;
            for url in &urls {
                if flag.starts_with("listen-") {
                    url.bind().map_err(|reason| values.invalid_value(flag, reason))?;
                }
            }
            Ok::<_, Failure>(urls)
        };
        let mut listen_clients = urls("listen-client-urls")?;
        listen_clients.extend(urls("listen-client-http-urls")?);
        if values.is_given("listen-client-urls") && !values.is_given("advertise-client-urls") {
            return Err(Failure::new(
                ExitCode::BadInput,
                "--advertise-client-urls is required when --listen-client-urls is set explicitly",
            ));
        }
        let peer_urls = texts(&urls("initial-advertise-peer-urls")?);
        let config = Self {
            data_dir: values.text("data-dir").replace("${name}", &name).into(),
            listen_peers: urls("listen-peer-urls")?,
            listen_clients,
            listen_metrics: urls("listen-metrics-urls")?,
            client_urls: texts(&urls("advertise-client-urls")?),
            initial: initial(values, &name, &peer_urls)?,
            peer_urls,
            joins: match values.text("initial-cluster-state") {
                "new" => false,
                "existing" => true,
                other => {
                    let reason = format!("expected `new` or `existing`, found `{other}`");
                    return Err(values.invalid_value("initial-cluster-state", reason));
                }
            },
            cluster_token: values.text("initial-cluster-token").to_owned(),
            etcd: timing_and_limits(values)?,
            retention: retention(values)?,
            login: login(values)?,
            auth_token: AuthToken::parse(values.text("auth-token"))
                .map_err(|reason| values.invalid_value("auth-token", reason))?,
            access: HttpAccess {
                cors: values.list("cors").into_iter().collect(),
                host_whitelist: values.list("host-whitelist").into_iter().collect(),
            },
            client_security: security(values, "")?,
            peer_security: security(values, "peer-")?,
            force_new_cluster: values.flag("force-new-cluster")?,
            log: log(values)?,
            name,
        };
        config.check(values)?;
        Ok(config)
    }

    fn check(&self, values: &FlagValues) -> Result<(), Failure> {
        if self.listen_clients.is_empty() || self.listen_peers.is_empty() {
            return Err(Failure::new(
                ExitCode::BadInput,
                "--listen-client-urls and --listen-peer-urls must each name at least one URL",
            ));
        }
        let schemes = [
            ("listen-client-urls", &self.listen_clients, &self.client_security),
            ("listen-peer-urls", &self.listen_peers, &self.peer_security),
            ("listen-metrics-urls", &self.listen_metrics, &self.client_security),
        ];
        for (flag, urls, security) in schemes {
            if let Some(url) = urls.iter().find(|url| url.tls && !security.is_set()) {
                let reason = format!("{} is https, but there is no certificate for it", url.text);
                return Err(values.invalid_value(flag, reason));
            }
        }
        let tls = self.listen_peers.iter().any(|url| url.tls);
        if self.listen_peers.iter().any(|url| url.tls != tls) {
            return Err(values
                .invalid_value("listen-peer-urls", "mixing http and https URLs is not supported"));
        }
        self.etcd.check().map_err(|reason| Failure::new(ExitCode::BadInput, reason))
    }

    /// Returns whether peer connections use TLS.
    pub fn peers_speak_tls(&self) -> bool {
        self.listen_peers.iter().any(|url| url.tls)
    }
}

/// Returns the members of a new cluster; by default only this one.
fn initial(
    values: &FlagValues,
    name: &str,
    peer_urls: &[String],
) -> Result<BTreeMap<String, Vec<String>>, Failure> {
    let flag = "initial-cluster";
    let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
    if !values.is_given(flag) {
        members.insert(name.to_owned(), peer_urls.to_vec());
        return Ok(members);
    }
    for part in values.list(flag) {
        let (name, url) = part
            .split_once('=')
            .ok_or_else(|| values.invalid_value(flag, format!("`{part}` is not name=URL")))?;
        let url = MemberUrl::parse(url).map_err(|reason| values.invalid_value(flag, reason))?;
        let is_duplicate = members.values().any(|urls| urls.contains(&url.text));
        if is_duplicate {
            return Err(values.invalid_value(flag, format!("{} is listed twice", url.text)));
        }
        members.entry(name.to_owned()).or_default().push(url.text);
    }
    for urls in members.values_mut() {
        urls.sort();
    }
    let Some(local_urls) = members.get(name) else {
        let reason =
            format!("couldn't find local name \"{name}\" in the initial cluster configuration");
        return Err(values.invalid_value(flag, reason));
    };
    // etcd treats different names of one host as equal; here the URLs must match exactly.
    if local_urls != peer_urls {
        let reason = format!(
            "has {name}={} but --initial-advertise-peer-urls={}",
            local_urls.join(","),
            peer_urls.join(",")
        );
        let failure = values.invalid_value(flag, reason);
        return Err(if peer_urls == [PEER_URL] {
            failure.hint(format!("add --initial-advertise-peer-urls={}", local_urls.join(",")))
        } else {
            failure
        });
    }
    Ok(members)
}

fn timing_and_limits(values: &FlagValues) -> Result<EtcdArgs, Failure> {
    let millis = |flag: &str| values.number(flag).map(Duration::from_millis);
    let interval = "watch-progress-notify-interval";
    let progress_notify_interval = duration::parse(values.text(interval))
        .map_err(|reason| values.invalid_value(interval, reason))?;
    let snapshot_count = values.number("snapshot-count")?;
    if snapshot_count == 0 {
        return Err(values.invalid_value("snapshot-count", "must be above 0"));
    }
    Ok(EtcdArgs {
        heartbeat_interval: millis("heartbeat-interval")?,
        election_timeout: millis("election-timeout")?,
        snapshot_count,
        quota_bytes: quota(values)?,
        progress_notify_interval,
        limits: limits(values)?,
    })
}

fn limits(values: &FlagValues) -> Result<Limits, Failure> {
    let mut limits = Limits::default();
    let mut set = |flag: &str, set: fn(&mut Limits, u64) -> Result<(), String>| {
        // An unset flag keeps our own default.
        if !values.is_given(flag) {
            return Ok(());
        }
        set(&mut limits, values.number(flag)?).map_err(|reason| values.invalid_value(flag, reason))
    };
    set("max-txn-ops", Limits::set_txn_ops)?;
    set("max-request-bytes", Limits::set_request_bytes)?;
    set("max-concurrent-streams", Limits::set_streams)?;
    let parse_duration = |flag: &str| {
        duration::parse(values.text(flag)).map_err(|reason| values.invalid_value(flag, reason))
    };
    limits.set_keepalive(
        parse_duration("grpc-keepalive-interval")?,
        parse_duration("grpc-keepalive-timeout")?,
    );
    limits.set_ping_interval(parse_duration("grpc-keepalive-min-time")?);
    Ok(limits)
}

/// Parses the quota. 0 means etcd's default, and a negative number means unlimited.
fn quota(values: &FlagValues) -> Result<u64, Failure> {
    let flag = "quota-backend-bytes";
    let text = values.text(flag);
    match text.parse::<i64>() {
        Ok(0) => Ok(QUOTA_BYTES_DEFAULT),
        Ok(bytes) => Ok(u64::try_from(bytes).unwrap_or(u64::MAX)),
        Err(_) => Err(values.invalid_value(flag, format!("`{text}` is not a number"))),
    }
}

fn login(values: &FlagValues) -> Result<LoginSettings, Failure> {
    let cost = values.number("bcrypt-cost")?;
    let bcrypt_cost = u32::try_from(cost).ok().filter(|cost| (4..=31).contains(cost));
    let bcrypt_cost = bcrypt_cost.ok_or_else(|| {
        values.invalid_value("bcrypt-cost", format!("{cost} is not between 4 and 31"))
    })?;
    let seconds = values.number("auth-token-ttl")?;
    if seconds == 0 {
        return Err(values.invalid_value("auth-token-ttl", "must be above 0"));
    }
    let by_certificate = values.flag("client-cert-auth")?;
    Ok(LoginSettings { token_ttl: Duration::from_secs(seconds), bcrypt_cost, by_certificate })
}

fn retention(values: &FlagValues) -> Result<Option<Retention>, Failure> {
    let flag = "auto-compaction-retention";
    let text = values.text(flag);
    let number = text.parse::<i64>();
    match values.text("auto-compaction-mode") {
        "revision" => match number {
            Ok(0) => Ok(None),
            Ok(revisions) if revisions > 0 => Ok(Some(Retention::Revisions(revisions))),
            _ => Err(values.invalid_value(flag, format!("`{text}` is not a number of revisions"))),
        },
        "periodic" => {
            let period = match number {
                // As in etcd, a bare number means hours.
                Ok(hours) => u64::try_from(hours)
                    .map(|hours| Duration::from_secs(hours.saturating_mul(3600)))
                    .map_err(|_| values.invalid_value(flag, "must not be negative"))?,
                Err(_) => {
                    duration::parse(text).map_err(|reason| values.invalid_value(flag, reason))?
                }
            };
            Ok(Some(period).filter(|period| !period.is_zero()).map(Retention::Period))
        }
        other => Err(values.invalid_value(
            "auto-compaction-mode",
            format!("`{other}` is not `periodic` or `revision`"),
        )),
    }
}

fn security(values: &FlagValues, prefix: &str) -> Result<EtcdTlsSettings, Failure> {
    let path = |name: &str| values.path(&format!("{prefix}{name}"));
    let flag = |name: &str| values.flag(&format!("{prefix}{name}"));
    let (cert, key) = (path("cert-file"), path("key-file"));
    if cert.is_some() != key.is_some() {
        let reason = "KeyFile and CertFile must both be present";
        return Err(values.invalid_value(&format!("{prefix}cert-file"), reason));
    }
    let mut settings = EtcdTlsSettings {
        client_cert: path("client-cert-file").or_else(|| cert.clone()),
        client_key: path("client-key-file").or_else(|| key.clone()),
        auto: flag("auto-tls")? && cert.is_none(),
        cert,
        key,
        trusted_ca: path("trusted-ca-file"),
        client_cert_auth: flag("client-cert-auth")?,
        allowed_cn: if prefix.is_empty() {
            Vec::new()
        } else {
            values.list("peer-cert-allowed-cn")
        },
        versions: versions(values)?,
        policy: ServerPolicy::default(),
    };
    let side = if prefix.is_empty() { "client" } else { "peer" };
    settings.policy = restrictions::policy(values, side, &settings)?;
    if settings.client_cert_auth && settings.trusted_ca.is_none() {
        let reason = format!("needs --{prefix}trusted-ca-file");
        return Err(values.invalid_value(&format!("{prefix}client-cert-auth"), reason));
    }
    Ok(settings)
}

fn versions(values: &FlagValues) -> Result<EtcdTlsVersions, Failure> {
    let (min, max) = (values.text("tls-min-version"), values.text("tls-max-version"));
    match (min, max) {
        ("" | "TLS1.2", "" | "TLS1.3") => Ok(EtcdTlsVersions::Both),
        ("" | "TLS1.2", "TLS1.2") => Ok(EtcdTlsVersions::Tls12),
        ("TLS1.3", "" | "TLS1.3") => Ok(EtcdTlsVersions::Tls13),
        _ => Err(values.invalid_value(
            "tls-min-version",
            format!("`{min}` to `{max}` is not a valid range within TLS1.2 to TLS1.3"),
        )),
    }
}

fn log(values: &FlagValues) -> Result<LogConfig, Failure> {
    let level = match values.text("log-level") {
        "debug" => "debug",
        "info" => "info",
        "warn" => "warn",
        "error" | "panic" | "dpanic" | "fatal" => "error",
        other => {
            return Err(values.invalid_value(
                "log-level",
                format!("`{other}` is not a level; use debug, info, warn, error, panic or fatal"),
            ));
        }
    };
    let json = match values.text("log-format") {
        "json" => true,
        "console" => false,
        other => {
            return Err(
                values.invalid_value("log-format", format!("`{other}` is not `json` or `console`"))
            );
        }
    };
    Ok(LogConfig { level, json, outputs: values.list("log-outputs") })
}
