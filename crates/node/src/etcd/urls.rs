//! Member URLs as etcd accepts them: only a scheme, a host and a port (etcd
//! `client/pkg/types/urls.go`, `server/embed/config.go`).

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// A URL of a member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberUrl {
    /// The URL as it was given.
    pub text: String,
    /// Whether the scheme is https.
    pub tls: bool,
    /// The host without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl MemberUrl {
    /// Parses a URL.
    ///
    /// # Errors
    /// Fails if the URL is invalid, with etcd's message where it has one.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (scheme, rest) = text
            .split_once("://")
            .ok_or_else(|| format!("URL scheme must be http or https: {text}"))?;
        let tls = match scheme {
            "http" => false,
            "https" => true,
            "unix" | "unixs" => return Err(format!("Unix sockets are not supported: {text}")),
            _ => return Err(format!("URL scheme must be http or https: {text}")),
        };
        let (address, path) = match rest.split_once('/') {
            Some((address, path)) => (address, path),
            None => (rest, ""),
        };
        if !path.is_empty() {
            return Err(format!("URL must not contain a path: {text}"));
        }
        let format_error = || format!("URL address does not have the form \"host:port\": {text}");
        let (host, port) = address.rsplit_once(':').ok_or_else(format_error)?;
        let bare = host.strip_circumfix('[', ']').unwrap_or(host);
        if bare.is_empty() || (bare == host && host.contains(':')) {
            return Err(format_error());
        }
        let port = port.parse().map_err(|_| format_error())?;
        Ok(Self { text: format!("{scheme}://{address}"), tls, host: bare.to_owned(), port })
    }

    /// Returns `host:port`, for dialing a peer.
    pub fn authority(&self) -> String {
        k3sup_rs_core::address::authority(&self.host, self.port)
    }

    /// Parses a list of URLs and sorts them as etcd does.
    ///
    /// # Errors
    /// Fails if any URL is invalid.
    pub fn parse_all(texts: &[String]) -> Result<Vec<Self>, String> {
        let mut urls = texts.iter().map(|text| Self::parse(text)).collect::<Result<Vec<_>, _>>()?;
        urls.sort();
        Ok(urls)
    }

    /// Returns the socket address to listen on.
    ///
    /// # Errors
    /// Fails if the host is a name other than `localhost`.
    pub fn bind(&self) -> Result<SocketAddr, String> {
        let ip = match self.host.as_str() {
            "localhost" => IpAddr::V4(Ipv4Addr::LOCALHOST),
            host => host
                .parse()
                .map_err(|_| format!("expected IP in URL for binding ({})", self.text))?,
        };
        Ok(SocketAddr::new(ip, self.port))
    }
}

/// Returns the URLs as strings.
pub(crate) fn texts(urls: &[MemberUrl]) -> Vec<String> {
    urls.iter().map(|url| url.text.clone()).collect()
}
