//! Client connection settings: endpoints, certificates and credentials.

use std::path::{Path, PathBuf};
use std::time::Duration;

use k3sup_rs_core::duration;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::tls::{ReloadableCert, TrustRoots};
use k3sup_rs_core::pki::{KeyPairPem, PkiError, tls};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_store::rpc::client;
use k3sup_rs_store::rpc::client::{Client, User};

use super::passwords;

/// The file in which a server records its endpoint and client certificates.
const ENV_FILE: &str = "/var/lib/k3sup/server/cred/etcdctl.env";

/// etcdctl's global flags.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Connection {
    /// gRPC endpoints, comma-separated [default: this host's server, else 127.0.0.1:2379]
    #[arg(
        long,
        global = true,
        env = "ETCDCTL_ENDPOINTS",
        value_delimiter = ',',
        value_name = "URL"
    )]
    endpoints: Vec<String>,

    /// CA bundle used to verify server certificates
    #[arg(long, global = true, env = "ETCDCTL_CACERT", value_name = "FILE")]
    cacert: Option<PathBuf>,

    /// Client certificate
    #[arg(long, global = true, env = "ETCDCTL_CERT", value_name = "FILE")]
    cert: Option<PathBuf>,

    /// Private key of the client certificate
    #[arg(
        long = "key",
        id = "client-key",
        global = true,
        env = "ETCDCTL_KEY",
        value_name = "FILE"
    )]
    key: Option<PathBuf>,

    /// Skip verification of server certificates (for testing only)
    #[arg(long, global = true)]
    insecure_skip_tls_verify: bool,

    /// Authenticate as this user; prompts for the password if none is given
    #[arg(
        long,
        global = true,
        env = "ETCDCTL_USER",
        hide_env_values = true,
        value_name = "NAME[:PASSWORD]"
    )]
    user: Option<Secret>,

    /// Password for --user; unlike a prompted password, it is visible to other users of this host
    #[arg(long, global = true, env = "ETCDCTL_PASSWORD", hide_env_values = true)]
    password: Option<Secret>,

    /// Timeout for each request, such as 5s or 1m
    #[arg(long, global = true, default_value = "5s", value_name = "TIME", value_parser = duration::parse_lenient)]
    command_timeout: Duration,
}

impl Connection {
    /// Fills in missing settings: uses the local server's endpoint and certificates if no endpoint
    /// was given, and prompts for the user's password.
    pub(super) fn with_defaults(mut self) -> Result<Self, Failure> {
        self.complete_password()?;
        if !self.endpoints.is_empty() {
            return Ok(self);
        }
        if let Ok(text) = std::fs::read_to_string(ENV_FILE) {
            for line in text.lines() {
                self.apply_export(line);
            }
        }
        if self.endpoints.is_empty() {
            self.endpoints = vec!["127.0.0.1:2379".to_owned()];
        }
        Ok(self)
    }

    /// Prompts for the user's password if it was not given.
    fn complete_password(&mut self) -> Result<(), Failure> {
        let lacks_password = |user: &Secret| !user.is_empty() && !user.expose().contains(':');
        let has_password = self.password.as_ref().is_some_and(|password| !password.is_empty());
        if self.user.as_ref().is_some_and(lacks_password) && !has_password {
            self.password = Some(passwords::prompt_existing()?);
        }
        Ok(())
    }

    /// Returns the credentials to authenticate with.
    fn user(&self) -> Option<User> {
        let user = self.user.as_ref().filter(|user| !user.is_empty())?.expose();
        if let Some(password) = self.password.clone().filter(|password| !password.is_empty()) {
            return Some(User { name: user.to_owned(), password });
        }
        let (name, password) = user.split_once(':').unwrap_or((user, ""));
        Some(User { name: name.to_owned(), password: password.into() })
    }

    /// Applies one `export NAME=value` line.
    fn apply_export(&mut self, line: &str) {
        let assignment = line.strip_prefix("export ").and_then(|line| line.split_once('='));
        let Some((name, value)) = assignment else { return };
        let words = shell_words::split(value).unwrap_or_default();
        let Some(value) = words.first() else { return };
        match name {
            "ETCDCTL_ENDPOINTS" => self.endpoints = vec![value.clone()],
            "ETCDCTL_CACERT" => self.cacert = Some(value.into()),
            "ETCDCTL_CERT" => self.cert = Some(value.into()),
            "ETCDCTL_KEY" => self.key = Some(value.into()),
            _ => {}
        }
    }

    /// Returns the endpoints.
    pub(super) fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Returns a copy that uses `endpoints` instead.
    pub(super) fn with_endpoints(&self, endpoints: Vec<String>) -> Self {
        Self { endpoints, ..self.clone() }
    }

    /// Returns the request timeout.
    pub(super) fn timeout(&self) -> Duration {
        self.command_timeout
    }

    /// Creates a client for all endpoints.
    pub(super) fn client(&self) -> Result<Client, Failure> {
        let bad_input = |error: &dyn std::error::Error| {
            Failure::new(ExitCode::BadInput, k3sup_rs_core::error::chain(error))
        };
        let tls = self.tls()?;
        client::connect_with(&self.endpoints, tls.as_ref(), self.user())
            .map_err(|error| bad_input(&error))
    }

    /// Builds the TLS configuration, or returns `None` if no flag or endpoint calls for TLS.
    fn tls(&self) -> Result<Option<std::sync::Arc<rustls::ClientConfig>>, Failure> {
        let is_https = self.endpoints.iter().any(|endpoint| endpoint.starts_with("https://"));
        let has_files = self.cacert.is_some() || self.cert.is_some();
        if !is_https && !has_files && !self.insecure_skip_tls_verify {
            return Ok(None);
        }
        let bad_input = |error: PkiError| Failure::new(ExitCode::BadInput, error.to_string());
        let identity = match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => {
                let pair =
                    KeyPairPem { certificate: read_file(cert)?, key: Secret::new(read_file(key)?) };
                Some(ReloadableCert::new(&pair).map_err(bad_input)?)
            }
            (None, None) => None,
            _ => {
                return Err(Failure::new(
                    ExitCode::BadInput,
                    "--cert and --key must be given together",
                ));
            }
        };
        let alpn: &[&[u8]] = &[b"h2"];
        let config = if self.insecure_skip_tls_verify {
            tls::client_without_verification(identity, alpn)
        } else {
            let roots = match &self.cacert {
                Some(path) => TrustRoots::new(&read_file(path)?),
                None => TrustRoots::from_system_store(),
            };
            roots.and_then(|roots| tls::client_with_roots(roots, identity, alpn))
        };
        config.map(Some).map_err(bad_input)
    }

    /// Awaits a response, subject to the request timeout.
    pub(super) async fn request<T>(
        &self,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, Failure> {
        match tokio::time::timeout(self.timeout(), call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(super::status_to_failure(status)),
            Err(_) => Err(Failure::new(ExitCode::Error, "context deadline exceeded")),
        }
    }
}

fn read_file(path: &Path) -> Result<String, Failure> {
    std::fs::read_to_string(path)
        .map_err(|error| Failure::new(ExitCode::BadInput, format!("{}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Program {
        #[command(flatten)]
        connection: Connection,
    }

    fn user(flags: &[&str]) -> Option<(String, String)> {
        let program = Program::parse_from(["etcdctl"].iter().chain(flags));
        assert!(!format!("{program:?}").contains("hush"), "{program:?}");
        let user = program.connection.user()?;
        assert!(!format!("{user:?}").contains("hush"), "{user:?}");
        Some((user.name, user.password.expose().to_owned()))
    }

    #[test]
    fn a_user_is_read_as_etcdctl_reads_it() {
        let of = |name: &str, password: &str| Some((name.to_owned(), password.to_owned()));
        assert_eq!(user(&["--user=root:hush:now"]), of("root", "hush:now"));
        assert_eq!(user(&["--user=root", "--password=hush"]), of("root", "hush"));
        assert_eq!(user(&["--user=a:b", "--password=hush"]), of("a:b", "hush"));
        assert_eq!(user(&["--user=", "--password=hush"]), None);
        assert_eq!(user(&["--password=hush"]), None);
    }
}
