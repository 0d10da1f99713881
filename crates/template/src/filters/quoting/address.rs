//! Host names and IP addresses.

use super::Quoted;

/// Returns a name or an address in the form that a port can follow: an IPv6 address is in brackets.
pub(super) fn url_host(text: &str) -> Quoted {
    let host = text.strip_circumfix('[', ']').unwrap_or(text);
    let (address, zone) = host.split_once('%').unwrap_or((host, ""));
    let is_name = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    if address.parse::<std::net::Ipv6Addr>().is_ok() && is_name(zone) {
        Ok(format!("[{host}]"))
    } else if !host.is_empty() && is_name(host) {
        Ok(host.to_owned())
    } else {
        Err("must be a host name or an IP address, without a port")
    }
}

/// Returns the first of the comma-separated addresses of a dual-stack node.
pub(super) fn first(addresses: &str) -> &str {
    addresses.split(',').next().unwrap_or_default().trim()
}
