//! `--auth-token`: the tokens that users receive when they log in, in etcd's syntax
//! `jwt,pub-key=FILE,…` (`server/auth/store.go`, `options.go`). Parsing performs no I/O; the keys
//! are read when the member starts.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k3sup_rs_core::duration;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_store::rpc::TokenProvider;
use k3sup_rs_store::rpc::jwt::{Jwt, JwtOptions, Method};

/// The default lifetime of a JWT (etcd's `DefaultTTL`).
const TTL_DEFAULT: Duration = Duration::from_mins(5);

/// The names of the `jwt` options.
const OPTIONS: [&str; 4] = ["sign-method", "pub-key", "priv-key", "ttl"];

/// The kind of token that is issued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthToken {
    /// `simple`.
    Simple,
    /// `jwt`, with the names of any unknown options.
    Jwt(JwtOptions, Vec<String>),
    /// No token type was given, so password login is disabled.
    Nothing,
}

impl AuthToken {
    /// Parses the flag's value. Errors start with etcd's message.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let invalid_options = |reason: String| format!("auth: invalid auth options: {reason}");
        let mut parts = text.split(',');
        let kind = parts.next().unwrap_or_default();
        let mut options = BTreeMap::new();
        for part in parts {
            let pair = part.split_once('=').filter(|(_, value)| !value.contains('='));
            let (name, value) =
                pair.ok_or_else(|| invalid_options(format!("`{part}` is not name=value")))?;
            if options.insert(name, value).is_some() {
                return Err(invalid_options(format!("`{name}` is given twice")));
            }
        }
        match kind {
            "simple" => Ok(Self::Simple),
            "jwt" => jwt(&options).map_err(invalid_options),
            "" => Ok(Self::Nothing),
            other => Err(invalid_options(format!("`{other}` is not `simple` or `jwt`"))),
        }
    }

    /// Creates the token provider, reading any keys.
    pub(super) fn open(&self) -> Result<TokenProvider, Failure> {
        let (options, unknown) = match self {
            Self::Simple => return Ok(TokenProvider::Simple),
            Self::Nothing => return Ok(TokenProvider::None),
            Self::Jwt(options, unknown) => (options, unknown),
        };
        if !unknown.is_empty() {
            tracing::warn!("unknown JWT options have no effect: {}", unknown.join(", "));
        }
        let jwt = Jwt::open(options)
            .map_err(|error| Failure::new(ExitCode::BadInput, format!("--auth-token: {error}")))?;
        if jwt.is_verify_only() {
            tracing::info!(
                "tokens are only verified: without priv-key, users cannot log in on this member"
            );
        }
        Ok(TokenProvider::Signed(Arc::new(jwt)))
    }
}

fn jwt(options: &BTreeMap<&str, &str>) -> Result<AuthToken, String> {
    let option = |name: &str| options.get(name).copied().filter(|value| !value.is_empty());
    let names = || Method::names().collect::<Vec<_>>().join(", ");
    let method = match option("sign-method") {
        None => {
            let reason = "auth: invalid auth signature method: give sign-method=";
            return Err(format!("{reason}{}", names()));
        }
        Some(name @ ("EdDSA" | "none")) => {
            return Err(format!("unsupported signing method: {name}: use one of {}", names()));
        }
        Some(name) => Method::find(name).ok_or_else(|| {
            format!("auth: invalid auth signature method: `{name}` is not one of {}", names())
        })?,
    };
    let ttl = option("ttl")
        .map_or(Ok(TTL_DEFAULT), duration::parse)
        .map_err(|error| error.to_string())?;
    if ttl.is_zero() {
        return Err(
            "the JWT option ttl must be above 0: every token would expire immediately".to_owned()
        );
    }
    let path = |name: &str| option(name).map(PathBuf::from);
    let unknown = options.keys().filter(|name| !OPTIONS.contains(name));
    let unknown = unknown.map(ToString::to_string).collect();
    let options = JwtOptions { method, public: path("pub-key"), private: path("priv-key"), ttl };
    Ok(AuthToken::Jwt(options, unknown))
}
