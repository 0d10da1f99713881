//! Ranges of IPv4 addresses, as `service_addresses` lists them.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

/// Consecutive addresses, written as `FIRST-LAST`, as a network or as one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressRange {
    /// The lowest address.
    pub first: Ipv4Addr,
    /// The highest address.
    pub last: Ipv4Addr,
}

/// The error for a text that is no [`AddressRange`].
#[derive(Debug, PartialEq, Eq)]
pub struct InvalidRange;

impl AddressRange {
    /// Returns whether `address` is in the range.
    pub fn contains(self, address: Ipv4Addr) -> bool {
        (self.first..=self.last).contains(&address)
    }
}

impl FromStr for AddressRange {
    type Err = InvalidRange;

    fn from_str(text: &str) -> Result<Self, InvalidRange> {
        if let Ok(network) = text.parse::<Ipv4Net>() {
            // 192.0.2.200/24 more likely means one address in that subnet than all of the subnet.
            let range = Self { first: network.network(), last: network.broadcast() };
            return (range.first == network.addr()).then_some(range).ok_or(InvalidRange);
        }
        let address = |part: &str| part.trim().parse::<Ipv4Addr>().map_err(|_| InvalidRange);
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let (first, last) = (address(first)?, address(last)?);
        (first <= last).then_some(Self { first, last }).ok_or(InvalidRange)
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_read_in_each_notation() {
        let read = |text: &str| text.parse::<AddressRange>().map(|range| range.to_string());
        for text in ["192.0.2.200-192.0.2.207", "192.0.2.200 - 192.0.2.207", "192.0.2.200/29"] {
            assert_eq!(read(text).unwrap(), "192.0.2.200-192.0.2.207");
        }
        assert_eq!(read("192.0.2.9").unwrap(), "192.0.2.9-192.0.2.9");
        for text in ["", "192.0.2.9-192.0.2.8", "192.0.2.200-220", "192.0.2.200/24", "fd00::1"] {
            assert_eq!(read(text), Err(InvalidRange), "{text}");
        }
    }
}
