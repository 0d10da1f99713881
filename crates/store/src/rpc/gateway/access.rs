//! Access control for plain HTTP: allowed host names and CORS origins (etcd
//! `server/embed/serve.go`, `accessController`).

use std::collections::BTreeSet;

use http::{HeaderMap, HeaderValue, header};

/// The wildcard that matches every host name or origin.
const ALL: &str = "*";

/// The allowed host names and origins. As in etcd, an empty list allows all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpAccess {
    /// The origins that may read responses; `*` allows all (etcd's `--cors`).
    pub cors: BTreeSet<String>,
    /// The host names allowed in requests without TLS, as protection against DNS rebinding; `*`
    /// allows all (etcd's `--host-whitelist`).
    pub host_whitelist: BTreeSet<String>,
}

impl Default for HttpAccess {
    /// Returns etcd's defaults, which allow everything.
    fn default() -> Self {
        let all = BTreeSet::from([ALL.to_owned()]);
        Self { cors: all.clone(), host_whitelist: all }
    }
}

impl HttpAccess {
    /// Returns whether a request without TLS is allowed for this host.
    pub(crate) fn allows_host(&self, host: &str) -> bool {
        let is_listed = |name: &str| self.host_whitelist.contains(name);
        self.host_whitelist.is_empty() || is_listed(ALL) || is_listed(host)
    }

    /// Adds CORS headers to the response if the origin is allowed.
    pub(crate) fn allow_origin(
        &self,
        origin: Option<&HeaderValue>,
        response_headers: &mut HeaderMap,
    ) {
        let listed_origin =
            origin.filter(|origin| origin.to_str().is_ok_and(|origin| self.cors.contains(origin)));
        let wildcard = (self.cors.is_empty() || self.cors.contains(ALL))
            .then(|| HeaderValue::from_static(ALL));
        let Some(allowed) = wildcard.or_else(|| listed_origin.cloned()) else { return };
        let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
        response_headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
        response_headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
        let headers = HeaderValue::from_static("accept, content-type, authorization");
        response_headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, headers);
    }
}

/// Returns the name in a `Host` header, without the port.
pub(crate) fn host_name(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
    .trim_start_matches('[')
    .trim_end_matches(']')
}

/// Returns the response body for a request with an unknown host.
pub(crate) fn unknown_host_body(host: &str) -> String {
    format!(
        "\nThis member received the request, but does not answer to the name in its Host \
             header.\n\nUse TLS, or allow the name with --host-whitelist {host:?}. This check \
             protects against DNS rebinding attacks (CVE-2018-5702).\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_and_origins_are_allowed_by_name() {
        let all = HttpAccess::default();
        assert!(all.allows_host("anything"));
        let some = HttpAccess {
            cors: BTreeSet::from(["https://page".to_owned()]),
            host_whitelist: BTreeSet::from(["etcd.local".to_owned()]),
        };
        assert!(some.allows_host("etcd.local") && !some.allows_host("evil"));
        let allowed = |access: &HttpAccess, origin: &'static str| {
            let mut response_headers = HeaderMap::new();
            access.allow_origin(Some(&HeaderValue::from_static(origin)), &mut response_headers);
            response_headers
                .get(header::ACCESS_CONTROL_ALLOW_ORIGIN)
                .map(|o| o.to_str().unwrap().to_owned())
        };
        assert_eq!(allowed(&all, "https://x").as_deref(), Some("*"));
        assert_eq!(allowed(&some, "https://page").as_deref(), Some("https://page"));
        assert_eq!(allowed(&some, "https://x"), None);
    }

    #[test]
    fn a_host_may_have_a_port() {
        let hosts = ["a:1", "a", "[::1]:2379", "127.0.0.1:2379"];
        assert_eq!(hosts.map(host_name), ["a", "a", "::1", "127.0.0.1"]);
    }
}
