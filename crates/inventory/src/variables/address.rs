//! Parses host names, IP addresses and endpoints in the forms in which people write them.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

/// A host with an optional port, from `host`, `host:port`, `[v6]:port` or a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Endpoint<'a> {
    /// The name or address, without brackets.
    pub(super) host: &'a str,
    pub(super) port: Option<u16>,
}

impl<'a> Endpoint<'a> {
    /// Parses `text`. The error is a predicate about it, such as "has no valid port".
    pub(super) fn parse(text: &'a str) -> Result<Self, &'static str> {
        let authority = match text.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => rest,
            Some(_) => return Err("is a URL, but not an https:// one"),
            None => text,
        };
        let authority = authority.trim_end_matches('/');
        if authority.contains('/') {
            return Err("must not have a path or a prefix length");
        }
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if host.ends_with(']') || !host.contains(':') => (host, Some(port)),
            _ => (authority, None),
        };
        let port = port
            .map(|port| port.parse().ok().filter(|port| *port > 0).ok_or("has no valid port"))
            .transpose()?;
        let host = without_brackets(host);
        if !is_host(host) {
            return Err("is not a host name or an IP address");
        }
        Ok(Self { host, port })
    }
}

impl fmt::Display for Endpoint<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            None => f.write_str(self.host),
            Some(port) if self.host.contains(':') => write!(f, "[{}]:{port}", self.host),
            Some(port) => write!(f, "{}:{port}", self.host),
        }
    }
}

/// Removes the brackets around an IPv6 address.
pub(super) fn without_brackets(text: &str) -> &str {
    let inner = text.strip_circumfix('[', ']');
    inner.filter(|inner| inner.parse::<Ipv6Addr>().is_ok()).unwrap_or(text)
}

/// Returns whether `text` is an IP address or a host name.
pub(super) fn is_host(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
    };
    // Such as 192.0.2.300 or 10.0.1.
    let is_mistyped_ip = text.contains('.') && text.chars().all(|c| c.is_ascii_digit() || c == '.');
    let name = text.trim_suffix('.');
    text.parse::<IpAddr>().is_ok()
        || (!is_mistyped_ip && name.len() <= 253 && name.split('.').all(is_label))
}

/// Parses an IP address with an optional prefix length, and returns it without brackets.
pub(super) fn address_with_prefix(text: &str) -> Option<String> {
    let Some((address, prefix)) = text.split_once('/') else {
        let address = without_brackets(text);
        return address.parse::<IpAddr>().is_ok().then(|| address.to_owned());
    };
    let address = without_brackets(address);
    ipnet::IpNet::new(address.parse().ok()?, prefix.parse().ok()?).ok()?;
    Some(format!("{address}/{prefix}"))
}
