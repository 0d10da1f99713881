//! Network addresses as text.

/// Returns `address` as the host part of a URL: an IPv6 address is put in brackets.
pub fn bracketed(address: &str) -> String {
    if address.contains(':') { format!("[{address}]") } else { address.to_owned() }
}

/// Returns `host:port`, with an IPv6 address in brackets.
pub fn authority(host: &str, port: u16) -> String {
    format!("{}:{port}", bracketed(host))
}
