//! An IP address with its network, and the `ipaddr` queries on it.

use std::net::IpAddr;

use ipnet::IpNet;
use minijinja::Error;
use minijinja::value::{Value, ValueKind};

use super::super::invalid;

/// An IP address with its network.
#[derive(Clone, Copy)]
pub(super) struct AddressInNetwork {
    pub(super) net: IpNet,
    /// Whether it was written with a prefix: `10.0.0.1/8`.
    pub(super) has_prefix: bool,
}

/// The private, link-local and reserved networks.
const NOT_PUBLIC: [&str; 26] = [
    "0.0.0.0/8",
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.0.0.0/24",
    "192.0.2.0/24",
    "192.168.0.0/16",
    "198.18.0.0/15",
    "198.51.100.0/24",
    "203.0.113.0/24",
    "240.0.0.0/4",
    "::/128",
    "::1/128",
    "::ffff:0:0/96",
    "64:ff9b:1::/48",
    "100::/64",
    "2001::/23",
    "2001:db8::/32",
    "2002::/16",
    "fc00::/7",
    "fe80::/10",
    "fec0::/10",
    "3fff::/20",
    "5f00::/16",
];

/// Returns `false`, the result of a failed query.
pub(super) fn false_value() -> Value {
    Value::from(false)
}

/// Formats the address as a string value.
pub(super) fn address_value(address: IpAddr) -> Value {
    Value::from(address.to_string())
}

pub(super) fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u32::from(address).into(),
        IpAddr::V6(address) => address.into(),
    }
}

/// Converts `number` to an address of the same IP version as `like`.
pub(super) fn address(number: u128, like: IpAddr) -> Option<IpAddr> {
    match like {
        IpAddr::V4(_) => u32::try_from(number).ok().map(|number| IpAddr::V4(number.into())),
        IpAddr::V6(_) => Some(IpAddr::V6(number.into())),
    }
}

pub(super) fn offset_address(from: IpAddr, offset: i128) -> Option<IpAddr> {
    address(number(from).checked_add_signed(offset)?, from)
}

impl AddressInNetwork {
    /// Parses `value`. Returns `None` if it is not an address of the requested `version`.
    pub(super) fn parse(value: &Value, version: Option<u8>) -> Option<Self> {
        let text = match value.kind() {
            ValueKind::String => value.as_str()?.trim().to_owned(),
            ValueKind::Number => value.to_string(),
            _ => return None,
        };
        let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let position = if is_number {
            let number = text.parse::<u128>().ok()?;
            let small = u32::try_from(number).ok().filter(|_| version != Some(6));
            let address =
                small.map_or_else(|| IpAddr::V6(number.into()), |small| IpAddr::V4(small.into()));
            Self { net: IpNet::from(address), has_prefix: false }
        } else if let Some((address, prefix)) = text.split_once('/') {
            let address: IpAddr = address.parse().ok()?;
            let net = match prefix.parse::<u8>() {
                Ok(prefix) => IpNet::new(address, prefix).ok()?,
                Err(_) => IpNet::with_netmask(address, prefix.parse().ok()?).ok()?,
            };
            Self { net, has_prefix: true }
        } else {
            Self { net: IpNet::from(text.parse::<IpAddr>().ok()?), has_prefix: false }
        };
        (version.is_none_or(|version| position.version() == version)).then_some(position)
    }

    pub(super) fn version(&self) -> u8 {
        if self.net.addr().is_ipv4() { 4 } else { 6 }
    }

    /// Returns the number of host bits.
    pub(super) fn host_bits(&self) -> u32 {
        u32::from(self.net.max_prefix_len() - self.net.prefix_len())
    }

    /// Returns the first and last address.
    pub(super) fn bounds(&self) -> (u128, u128) {
        (number(self.net.network()), number(self.net.broadcast()))
    }

    /// Returns the first and last usable host address.
    pub(super) fn usable_bounds(&self) -> (u128, u128) {
        let (first, last) = self.bounds();
        if self.host_bits() < 2 { (first, last) } else { (first + 1, last - 1) }
    }

    pub(super) fn covers(&self, inner: &Self) -> bool {
        let ((first, last), (from, to)) = (self.bounds(), inner.bounds());
        self.version() == inner.version() && first <= from && to <= last
    }

    pub(super) fn is_public(&self) -> bool {
        let address = self.net.addr();
        let inside = |net: &str| net.parse::<IpNet>().is_ok_and(|net| net.contains(&address));
        !address.is_multicast() && !NOT_PUBLIC.iter().any(|net| inside(net))
    }

    /// Returns the `nth` address of the network, counting from the end if negative.
    pub(super) fn nth(&self, nth: i128) -> Option<IpAddr> {
        let (first, last) = self.bounds();
        let number = if nth < 0 {
            last.checked_add_signed(nth + 1)?
        } else {
            first.checked_add_signed(nth)?
        };
        (first..=last).contains(&number).then(|| address(number, self.net.addr())).flatten()
    }

    /// Evaluates `query`. A negative result is `false` or none.
    #[expect(clippy::too_many_lines, reason = "one match arm per query")]
    pub(super) fn query(&self, query: &str, value: &Value) -> Result<Value, Error> {
        let net = self.net;
        let (ip, network, broadcast) = (net.addr(), net.network(), net.broadcast());
        let text = |text: String| Value::from(text);
        let none = || Value::from(());
        let is_single_address = self.host_bits() == 0;
        let has_no_broadcast = self.host_bits() < 2;
        let when = |holds: bool, value: Value| if holds { value } else { none() };
        let require_prefix = || {
            if self.has_prefix { Ok(()) } else { Err(invalid("the address has no network prefix")) }
        };
        let usable = |number: u128| {
            let (first, last) = self.usable_bounds();
            let inside = !is_single_address && (first..=last).contains(&number);
            address(number, ip).filter(|_| inside).map_or_else(none, address_value)
        };
        Ok(match query {
            "" => text(if self.has_prefix { net.to_string() } else { ip.to_string() }),
            "bool" => Value::from(true),
            "address" | "ip" => {
                when(has_no_broadcast || ip != network || ip.is_ipv6(), address_value(ip))
            }
            "host" => when(has_no_broadcast || ip != network, text(net.to_string())),
            "host/prefix" | "address/prefix" | "gateway" | "gw" | "router" | "hostnet" => {
                if !has_no_broadcast && (ip == network || ip == broadcast) {
                    false_value()
                } else {
                    text(net.to_string())
                }
            }
            "ip/prefix" => when(
                !is_single_address && (has_no_broadcast || ip != network),
                text(net.to_string()),
            ),
            "ip_netmask" => when(
                !is_single_address && (has_no_broadcast || ip != network),
                text(format!("{ip} {}", net.netmask())),
            ),
            "net" => when(!is_single_address && ip == network, text(net.to_string())),
            "network" | "network_id" => address_value(network),
            "subnet" | "network/prefix" => text(net.trunc().to_string()),
            "cidr" => text(net.to_string()),
            "prefix" => Value::from(net.prefix_len()),
            "netmask" => address_value(net.netmask()),
            "hostmask" | "wildcard" => address_value(net.hostmask()),
            "network_netmask" => text(format!("{network} {}", net.netmask())),
            "network_wildcard" => text(format!("{network} {}", net.hostmask())),
            "broadcast" => when(!has_no_broadcast, address_value(broadcast)),
            "size" => self.size(0),
            "size_usable" => self.size(if is_single_address {
                1
            } else if has_no_broadcast {
                0
            } else {
                2
            }),
            "first_usable" | "last_usable" | "range_usable" | "next_usable" | "previous_usable" => {
                require_prefix()?;
                let (first, last) = self.usable_bounds();
                match query {
                    "first_usable" => usable(first),
                    "last_usable" => usable(last),
                    "next_usable" => usable(number(ip) + 1),
                    "previous_usable" => usable(number(ip).saturating_sub(1)),
                    _ => when(
                        !is_single_address,
                        text(format!("{}-{}", usable(first), usable(last))),
                    ),
                }
            }
            "peer" => {
                require_prefix()?;
                let flip = match (self.host_bits(), number(ip) % 4) {
                    (1, _) => 1,
                    (2, 1 | 2) => 3,
                    _ => return Err(invalid("the address is not an end of a point-to-point link")),
                };
                address(number(ip) ^ flip, ip).map_or_else(none, address_value)
            }
            "int" if self.has_prefix => text(format!("{}/{}", number(ip), net.prefix_len())),
            "int" => Value::from(number(ip)),
            "version" => Value::from(self.version()),
            "type" => {
                Value::from(if is_single_address || ip != network { "address" } else { "network" })
            }
            "wrap" if ip.is_ipv4() => value.clone(),
            "wrap" if self.has_prefix => text(format!("[{ip}]/{}", net.prefix_len())),
            "wrap" => text(format!("[{ip}]")),
            "revdns" => text(reverse_dns_name(ip)),
            "public" => when(self.is_public(), value.clone()),
            "private" => when(!self.is_public(), value.clone()),
            "loopback" | "lo" => when(ip.is_loopback(), value.clone()),
            "multicast" => when(ip.is_multicast(), value.clone()),
            "unicast" => when(!ip.is_multicast(), value.clone()),
            "link-local" => {
                let links = if ip.is_ipv4() { "169.254.0.0/16" } else { "fe80::/10" };
                when(links.parse::<IpNet>().is_ok_and(|links| links.contains(&ip)), value.clone())
            }
            "ipv4" | "v4" => match ip {
                IpAddr::V6(ip) => ip.to_ipv4().map_or_else(false_value, |ip| {
                    text(format!("{ip}/{}", net.prefix_len().saturating_sub(96)))
                }),
                IpAddr::V4(_) => value.clone(),
            },
            "ipv6" | "v6" => match ip {
                IpAddr::V4(ip) => {
                    text(format!("{}/{}", ip.to_ipv6_mapped(), net.prefix_len() + 96))
                }
                IpAddr::V6(_) => value.clone(),
            },
            "6to4" => match ip {
                IpAddr::V4(ip) if is_single_address || IpAddr::V4(ip) != network => {
                    let [a, b, c, d] = ip.octets();
                    text(format!("2002:{a:02x}{b:02x}:{c:02x}{d:02x}::1/48"))
                }
                IpAddr::V6(ip) if ip.segments().first() == Some(&0x2002) => value.clone(),
                _ => false_value(),
            },
            other => return self.query_index_or_network(other, value),
        })
    }

    /// Evaluates a query that is a number (the host at that index) or a network (whether it
    /// contains the address).
    pub(super) fn query_index_or_network(
        &self,
        query: &str,
        value: &Value,
    ) -> Result<Value, Error> {
        if let Ok(nth) = query.parse::<i128>() {
            if self.host_bits() == 0 {
                return self.query("", value);
            }
            let prefix = self.net.prefix_len();
            return Ok(self
                .nth(nth)
                .map_or_else(false_value, |ip| Value::from(format!("{ip}/{prefix}"))));
        }
        match AddressInNetwork::parse(&Value::from(query), None) {
            Some(outer) if outer.covers(self) => Ok(value.clone()),
            Some(_) => Ok(Value::from(())),
            None => Err(invalid(format!("unknown query `{query}` for an IP address"))),
        }
    }

    /// Returns the number of addresses, minus `without`.
    pub(super) fn size(&self, without: u128) -> Value {
        // The size of the one network with 2¹²⁸ addresses does not fit in a `u128`.
        Value::from(1_u128.checked_shl(self.host_bits()).unwrap_or(u128::MAX) - without)
    }
}

/// Returns the reverse DNS name of an address.
fn reverse_dns_name(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => {
            let [a, b, c, d] = ip.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa.")
        }
        IpAddr::V6(ip) => {
            let digits = format!("{:032x}", u128::from(ip));
            let digits: Vec<String> = digits.chars().rev().map(String::from).collect();
            format!("{}.ip6.arpa.", digits.join("."))
        }
    }
}
