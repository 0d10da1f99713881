//! Builds the HTTP request from the arguments that `uri` and `get_url` share.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chrono::DateTime;
use k3sup_rs_protocol::{HostHttpResponse, HttpRequest, ReadResult};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::uri::header;
use crate::modules::files::edit::file_read;
use crate::modules::types::{HostState, ModuleInput, PlanError};

/// Lists the argument keys of a module that sends requests: the given keys and those of
/// [`HttpArgs`].
macro_rules! http_keys {
    ($($key:literal),* $(,)?) => {
        &[$($key,)* "url", "headers", "timeout", "force", "http_agent", "use_proxy", "validate_certs",
          "url_username", "username", "url_password", "password", "force_basic_auth", "client_cert",
          "client_key", "ca_path", "unredirected_headers", "use_netrc", "decompress",
          "mode", "owner", "group", "unsafe_writes", "seuser", "serole", "setype", "selevel",
          "attributes", "attr"]
    };
}
pub(crate) use http_keys;

/// The arguments that configure an HTTP request.
#[derive(Deserialize)]
pub(crate) struct HttpArgs {
    pub(crate) url: String,
    #[serde(default)]
    pub(crate) headers: Map<String, Json>,
    pub(crate) timeout: Option<u64>,
    #[serde(default)]
    pub(crate) force: bool,
    http_agent: Option<String>,
    use_proxy: Option<bool>,
    validate_certs: Option<bool>,
    #[serde(alias = "username", alias = "user")]
    url_username: Option<String>,
    #[serde(alias = "password")]
    url_password: Option<String>,
    client_cert: Option<String>,
    client_key: Option<String>,
    ca_path: Option<String>,
    #[serde(default)]
    unredirected_headers: Vec<String>,
    use_netrc: Option<bool>,
    decompress: Option<bool>,
}

impl HttpArgs {
    /// Builds a `GET` request for `url`. The request follows all redirects, and drops the headers
    /// in `first_only` when it is redirected.
    pub(crate) fn build_get_request(
        &self,
        input: &ModuleInput,
        host_state: &HostState,
        url: &str,
    ) -> Result<HttpRequest, PlanError> {
        let (url, credentials) = split_credentials(url);
        let expand = |path: &Option<String>| match path {
            Some(path) => host_state.expand_path(input, path).map(Some),
            None => Ok(None),
        };
        let text = |value: &Json| match value {
            Json::String(text) => text.clone(),
            other => other.to_string(),
        };
        let mut headers: Vec<(String, String)> =
            self.headers.iter().map(|(name, value)| (name.clone(), text(value))).collect();
        let mut set_default_header = |name: &str, value: String| {
            if !headers.iter().any(|(existing_name, _)| existing_name.eq_ignore_ascii_case(name)) {
                headers.push((name.to_owned(), value));
            }
        };
        let agent = self.http_agent.as_deref().unwrap_or("ansible-httpget");
        set_default_header("User-Agent", agent.to_owned());
        if self.force {
            set_default_header("Cache-Control", "no-cache".to_owned());
        }
        let credentials = credentials.or_else(|| {
            let name = self.url_username.as_deref()?;
            Some(format!("{name}:{}", self.url_password.as_deref().unwrap_or_default()))
        });
        let credentials = match credentials {
            None if self.use_netrc.unwrap_or(input.is_user_playbook()) => {
                read_netrc(input, host_state, &url)?
            }
            credentials => credentials,
        };
        if let Some(credentials) = credentials {
            set_default_header("Authorization", format!("Basic {}", STANDARD.encode(credentials)));
        }
        Ok(HttpRequest {
            url,
            method: "GET".to_owned(),
            headers,
            follow: "all".to_owned(),
            first_only: self.unredirected_headers.clone(),
            insecure: !self.validate_certs.unwrap_or(true),
            ca_path: expand(&self.ca_path)?,
            client_cert: match expand(&self.client_cert)? {
                Some(certificate) => Some((certificate, expand(&self.client_key)?)),
                None => None,
            },
            use_proxy: self.use_proxy.unwrap_or(true),
            env: input.environment.clone(),
            ..HttpRequest::default()
        })
    }

    /// Asks for an uncompressed body if the task expects one. The executor then saves no other.
    pub(crate) fn require_uncompressed(&self, request: &mut HttpRequest) {
        if self.decompress != Some(false) {
            request.headers.retain(|(name, _)| !name.eq_ignore_ascii_case("accept-encoding"));
            request.headers.push(("Accept-Encoding".to_owned(), "identity".to_owned()));
        }
    }

    /// Marks `result` as failed if the task expects the body of `response` to be decompressed.
    pub(crate) fn refuse_compressed(
        &self,
        result: &mut Map<String, Json>,
        response: &HostHttpResponse,
    ) {
        if self.decompress != Some(false) && header(response, "content-encoding") == Some("gzip") {
            let message = "the response is gzip-encoded, and `decompress` is not supported: send no \
                           `Accept-Encoding` header, or set `decompress: false`";
            result.insert("msg".to_owned(), message.into());
            result.insert("failed".to_owned(), true.into());
        }
    }
}

/// Returns the credentials for `url` in the user's netrc file, if there is a readable one.
fn read_netrc(
    input: &ModuleInput,
    host_state: &HostState,
    url: &str,
) -> Result<Option<String>, PlanError> {
    let variable = input.environment.iter().rfind(|(name, _)| name == "NETRC");
    let path = host_state.expand_path(input, variable.map_or("~/.netrc", |(_, path)| path));
    match path.and_then(|path| host_state.get(&file_read(&path))) {
        Ok(ReadResult::File(Some(bytes))) => {
            Ok(netrc_credentials(&String::from_utf8_lossy(bytes), url))
        }
        Err(missing @ PlanError::Missing(_)) => Err(missing),
        _ => Ok(None),
    }
}

/// Returns `login:password` of the entry for the host of `url`, or of the default entry (netrc(5)).
fn netrc_credentials(netrc: &str, url: &str) -> Option<String> {
    let authority = url.split_once("://")?.1.split(['/', '?']).next()?;
    let host = match authority.strip_prefix('[') {
        Some(bracketed) => bracketed.split(']').next()?,
        None => authority.split(':').next()?,
    };
    let lines = netrc.lines().filter(|line| !line.trim_start().starts_with('#'));
    let mut words = lines.flat_map(str::split_whitespace).map(|word| word.trim_matches('"'));
    let (mut applies, mut login, mut password) = (false, None, None);
    while let Some(word) = words.next() {
        match word {
            "machine" | "default" if applies => break,
            "machine" => applies = words.next()?.eq_ignore_ascii_case(host),
            "default" => applies = true,
            "login" => login = words.next().filter(|_| applies),
            "password" => password = words.next().filter(|_| applies),
            _ => {}
        }
    }
    Some(format!("{}:{}", login?, password?))
}

/// Splits a URL into the URL without credentials and the credentials.
fn split_credentials(url: &str) -> (String, Option<String>) {
    let parts = url.split_once("://").and_then(|(scheme, rest)| {
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (credentials, host) = authority.rsplit_once('@')?;
        Some((format!("{scheme}://{host}{path}"), credentials.to_owned()))
    });
    parts.map_or_else(|| (url.to_owned(), None), |(url, credentials)| (url, Some(credentials)))
}

/// Formats `ns` since the Unix epoch as an HTTP date.
pub(crate) fn http_date(ns: i64) -> String {
    DateTime::from_timestamp_nanos(ns).format("%a, %d %b %Y %H:%M:%S GMT").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_split_from_the_url() {
        let plain = |url: &str| split_credentials(url);
        assert_eq!(plain("http://u:p@h:1/a@b"), ("http://h:1/a@b".into(), Some("u:p".into())));
        assert_eq!(plain("http://h/a@b"), ("http://h/a@b".into(), None));
        assert_eq!(http_date(1_700_000_000_000_000_000), "Tue, 14 Nov 2023 22:13:20 GMT");
    }
}
