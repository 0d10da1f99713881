//! Reads K3s's `registries.yaml`, and translates it into the configuration of upstream containerd.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::IpAddr;

use http::Uri;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::yaml::{self, Document, Entry, Node, SourceDiagnostic, Value};
use serde_json::json;

/// The name that stands for every registry without an entry of its own.
const ANY_REGISTRY: &str = "*";

/// The fields of `auth`.
const CREDENTIALS: [&str; 4] = ["username", "password", "auth", "identity_token"];

/// The mirrors, credentials and TLS settings of image registries.
#[derive(Debug, Default)]
pub struct Registries {
    mirrors: BTreeMap<String, Vec<Endpoint>>,
    /// The lines of `hosts.toml` for each `host[:port]`.
    tls: BTreeMap<String, String>,
    /// The lines of containerd's `auth` table for each `host[:port]`.
    credentials: BTreeMap<String, Secret>,
}

/// The API of a registry or a mirror.
#[derive(Debug, PartialEq)]
struct Endpoint {
    authority: String,
    url: String,
    /// Whether the path is not `/v2`, which containerd would otherwise append.
    has_own_path: bool,
}

impl Endpoint {
    fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let uri: Uri = format!("https://{rest}").parse().ok()?;
        let authority = uri.authority().filter(|authority| !authority.as_str().contains('@'))?;
        let host = authority.host().trim_matches(['[', ']']);
        let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let scheme = match scheme {
            "" if is_local && authority.port_u16().is_some_and(|port| port != 443) => "http",
            "" => "https",
            "http" | "https" => scheme,
            _ => return None,
        };
        let authority = api_host(authority.as_str()).to_owned();
        let path = Some(uri.path().trim_end_matches('/')).filter(|path| !path.is_empty());
        let path = path.unwrap_or("/v2");
        let url = format!("{scheme}://{authority}{path}");
        Some(Self { authority, url, has_own_path: path != "/v2" })
    }
}

/// Returns the host that serves the images of `registry`.
fn api_host(registry: &str) -> &str {
    if registry == "docker.io" { "registry-1.docker.io" } else { registry }
}

impl Registries {
    /// Parses the `text` of the file at `path`. The errors quote no value.
    pub fn parse(path: &str, text: &str) -> Result<Self, Vec<SourceDiagnostic>> {
        Self::read(&yaml::parse(path, text)?).map_err(|error| vec![error])
    }

    fn read(document: &Document) -> Result<Self, SourceDiagnostic> {
        let mut registries = Self::default();
        for section in fields(document.root(), "the file", &["mirrors", "configs", "auths"])? {
            for entry in section.value.expect_map(&section.key)? {
                match &*section.key {
                    "mirrors" => registries.add_mirror(entry)?,
                    "configs" => registries.add_config(document, entry)?,
                    _ => registries.add_credentials(document, entry, &entry.value)?,
                }
            }
        }
        Ok(registries)
    }

    fn add_mirror(&mut self, registry: &Entry) -> Result<(), SourceDiagnostic> {
        let endpoints = self.mirrors.entry(registry_name(registry)?).or_default();
        if let Some(rewrite) = registry.value.entry("rewrite") {
            let error = rewrite.key_mark.finding("`rewrite` exists only in K3s's containerd");
            return Err(error.hint("put a prefix into the endpoint: https://HOST/v2/PREFIX"));
        }
        for field in fields(&registry.value, "a mirror", &["endpoint"])? {
            let urls = field.value.as_seq().unwrap_or(std::slice::from_ref(&field.value));
            for url in urls.iter().filter(|url| !url.is_null()) {
                let endpoint = url.as_str().and_then(Endpoint::parse).ok_or_else(|| {
                    url.finding("an endpoint must be an HTTP or HTTPS URL without credentials")
                })?;
                if !endpoints.contains(&endpoint) {
                    endpoints.push(endpoint);
                }
            }
        }
        Ok(())
    }

    fn add_config(
        &mut self,
        document: &Document,
        registry: &Entry,
    ) -> Result<(), SourceDiagnostic> {
        let name = registry_name(registry)?;
        for field in fields(&registry.value, "a registry", &["auth", "tls"])? {
            if &*field.key == "auth" {
                self.add_credentials(document, registry, &field.value)?;
            } else {
                self.tls.insert(name.clone(), tls_lines(&field.value)?);
            }
        }
        Ok(())
    }

    fn add_credentials(
        &mut self,
        document: &Document,
        registry: &Entry,
        auth: &Node,
    ) -> Result<(), SourceDiagnostic> {
        let endpoint = Endpoint::parse(&registry.key).filter(|_| &*registry.key != ANY_REGISTRY);
        let endpoint = endpoint.ok_or_else(|| {
            registry.key_mark.finding("credentials need the host name of one registry")
        })?;
        let mut lines = String::new();
        for Entry { key, value, .. } in fields(auth, "`auth`", &CREDENTIALS)? {
            let text = match &value.value {
                Value::String(text) => text.clone(),
                Value::Null => continue,
                Value::Seq(_) | Value::Map(_) => {
                    return Err(value.finding(format!("`{key}` must be text")));
                }
                _ => {
                    document.spelling(value).map_or_else(|| value.to_json().to_string(), Into::into)
                }
            };
            // A JSON string is also a TOML string.
            let _ = writeln!(lines, "{} = {}", key.replace('_', ""), json!(text));
        }
        self.credentials.insert(endpoint.authority, Secret::new(lines));
        Ok(())
    }

    /// Returns the tables with credentials, for version 2 of containerd's configuration.
    pub(crate) fn credential_tables(&self) -> Secret {
        let mut tables = String::new();
        for (host, lines) in &self.credentials {
            let registry = r#"plugins."io.containerd.grpc.v1.cri".registry"#;
            let _ = write!(tables, "[{registry}.configs.{}.auth]\n{}", json!(host), lines.expose());
        }
        Secret::new(tables)
    }

    /// Returns each `hosts.toml`, by the name of its directory.
    pub(crate) fn hosts_files(&self) -> BTreeMap<&str, String> {
        let names: BTreeSet<&String> = self.mirrors.keys().chain(self.tls.keys()).collect();
        let files = names.into_iter().map(|name| {
            (if name == ANY_REGISTRY { "_default" } else { name.as_str() }, self.hosts_file(name))
        });
        files.collect()
    }

    /// Without `server`, containerd asks the registry itself after the mirrors, as on K3s.
    fn hosts_file(&self, registry: &str) -> String {
        // containerd 1.6 rejects a file without this table.
        let mut text = format!("{}[host]\n", self.tls_of(registry));
        for endpoint in self.mirrors.get(registry).into_iter().flatten() {
            let _ = write!(
                text,
                "[host.{}]\ncapabilities = [\"pull\", \"resolve\"]\noverride_path = {}\n{}",
                json!(endpoint.url),
                endpoint.has_own_path,
                self.tls_of(&endpoint.authority)
            );
        }
        text
    }

    fn tls_of(&self, host: &str) -> &str {
        let found = self.tls.iter().find(|(name, _)| api_host(name) == api_host(host));
        found.map_or("", |(_, lines)| lines)
    }
}

/// Returns the entries of the mapping `node`, which may only have the `known` keys.
fn fields<'a>(node: &'a Node, what: &str, known: &[&str]) -> Result<&'a [Entry], SourceDiagnostic> {
    let entries = node.expect_map(what)?;
    entries.iter().find(|entry| !known.contains(&&*entry.key)).map_or(Ok(entries), |unknown| {
        let error = unknown.key_mark.finding(format!("{what} has no field `{}`", unknown.key));
        Err(error.hint(format!("its fields are: {}", known.join(", "))))
    })
}

/// Returns the key of `entry`, which becomes the name of a directory.
fn registry_name(entry: &Entry) -> Result<String, SourceDiagnostic> {
    let name = &*entry.key;
    let is_host = !name.starts_with('.') && !name.contains(['/', '*']);
    if name == ANY_REGISTRY || (is_host && Endpoint::parse(name).is_some()) {
        return Ok(name.to_owned());
    }
    Err(entry.key_mark.finding("a registry is named by `HOST`, `HOST:PORT` or `*`"))
}

fn tls_lines(tls: &Node) -> Result<String, SourceDiagnostic> {
    fields(tls, "`tls`", &["ca_file", "cert_file", "key_file", "insecure_skip_verify"])?;
    let field = |name: &str| tls.get(name).filter(|value| !value.is_null());
    let path = |name: &str| {
        let path = field(name).map(|value| {
            let path = value.as_str().filter(|path| path.starts_with('/'));
            path.ok_or_else(|| value.finding(format!("`{name}` must be an absolute path")))
        });
        path.transpose()
    };
    let mut lines = Vec::from_iter(path("ca_file")?.map(|ca| format!("ca = {}\n", json!(ca))));
    match (path("cert_file")?, path("key_file")?) {
        (Some(cert), Some(key)) => lines.push(format!("client = {}\n", json!([[cert, key]]))),
        (None, None) => {}
        _ => return Err(tls.finding("`cert_file` and `key_file` must be set together")),
    }
    if let Some(switch) = field("insecure_skip_verify") {
        let Value::Bool(skips) = switch.value else {
            return Err(switch.finding("`insecure_skip_verify` must be true or false"));
        };
        lines.push(format!("skip_verify = {skips}\n"));
    }
    Ok(lines.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_keep_their_order_and_get_the_tls_settings_of_their_host() {
        let text = "mirrors: {'*': {endpoint: [z.test/v2/hub/, 'localhost:5000', z.test/v2/hub]}}\n\
                    configs: {z.test: {tls: {ca_file: /ca.pem}}}";
        let registries = Registries::parse("r.yaml", text).unwrap();
        let files = registries.hosts_files();
        let expected = r#"[host]
[host."https://z.test/v2/hub"]
capabilities = ["pull", "resolve"]
override_path = true
ca = "/ca.pem"
[host."http://localhost:5000/v2"]
capabilities = ["pull", "resolve"]
override_path = false
"#;
        assert_eq!(files["_default"], expected);
        assert_eq!(files["z.test"], "ca = \"/ca.pem\"\n[host]\n");
    }

    #[test]
    fn credentials_stay_text_and_belong_to_the_host_that_asks_for_them() {
        let text = r#"configs: {docker.io: {auth: {username: "a\"\n[b]", password: 0123}}}"#;
        let expected = r#"[plugins."io.containerd.grpc.v1.cri".registry.configs."registry-1.docker.io".auth]
username = "a\"\n[b]"
password = "0123"
"#;
        assert_eq!(
            Registries::parse("r.yaml", text).unwrap().credential_tables().expose(),
            expected
        );
    }

    #[test]
    fn what_containerd_would_ignore_is_refused_without_quoting_values() {
        for (text, reason) in [
            ("mirrors: {a: {endpoints: [b]}}", "no field `endpoints`"),
            ("mirrors: {a: {rewrite: {x: y}}}", "only in K3s"),
            ("mirrors: {a: {endpoint: ['https://u:hidden@b']}}", "without credentials"),
            ("mirrors: {../a: {}}", "is named by"),
            ("configs: {'https://a': {}}", "is named by"),
            ("configs: {'*': {auth: {password: hidden}}}", "one registry"),
            ("configs: {a: {auth: {password: [hidden]}}}", "must be text"),
            ("configs: {a: {tls: {cert_file: /a}}}", "set together"),
        ] {
            let report = yaml::report(&Registries::parse("r.yaml", text).unwrap_err());
            assert!(report.contains(reason) && !report.contains("hidden"), "{report}");
        }
    }
}
