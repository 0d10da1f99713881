//! Addresses and networks: the filters and tests of `ansible.utils`.

mod hardware;
mod network;

use std::net::{Ipv4Addr, Ipv6Addr};

use hardware::{hwaddr, parse_mac};
use ipnet::IpNet;
use minijinja::value::{Value, ValueKind};
use minijinja::{Environment, Error};
use network::{AddressInNetwork, address_value, false_value, number, offset_address};

use super::{
    Filter, FilterArgs, Test, add_filter, add_filter_as, add_test_as, invalid, items_of, text_of,
};

pub(super) fn register(env: &mut Environment<'static>) {
    add_address_filter(env, "ipaddr", |value, args| run_query(value, args, None));
    add_address_filter(env, "ipv4", |value, args| run_query(value, args, Some(4)));
    add_address_filter(env, "ipv6", |value, args| run_query(value, args, Some(6)));
    add_address_filter(env, "ipwrap", |value, args| {
        if args.text("query")?.is_some_and(|query| !query.is_empty()) {
            return Err(invalid("the `query` of `ipwrap` is not supported; apply `ipaddr` first"));
        }
        let wrapped = |value: &Value| match AddressInNetwork::parse(value, None) {
            Some(parsed) => parsed.query("wrap", value),
            None => Ok(value.clone()),
        };
        match value.kind() {
            ValueKind::Seq | ValueKind::Iterable => items_of(value)?.iter().map(wrapped).collect(),
            _ => wrapped(value),
        }
    });
    add_address_filter(env, "ipmath", |value, args| {
        let amount = i128::from(
            args.integer("amount")?.ok_or_else(|| invalid("the argument `amount` is missing"))?,
        );
        let parsed = require_address(value)?;
        offset_address(parsed.net.addr(), amount).map(address_value).ok_or_else(|| {
            invalid("the result is not a valid address: `ipmath` went outside the IP address range")
        })
    });
    add_address_filter(env, "ipsubnet", ipsubnet);
    add_address_filter(env, "nthhost", |value, args| {
        let Some(nth) = args.integer("query")? else { return Ok(Value::from(false)) };
        Ok(AddressInNetwork::parse(value, None)
            .and_then(|parsed| parsed.nth(nth.into()))
            .map_or_else(false_value, address_value))
    });
    add_address_filter(env, "next_nth_usable", |value, args| nth_usable_address(value, args, 1));
    add_address_filter(env, "previous_nth_usable", |value, args| {
        nth_usable_address(value, args, -1)
    });
    add_address_filter(env, "network_in_network", |value, args| {
        let (outer, inner) = (require_address(value)?, require_address(&args.required("test")?)?);
        Ok(Value::from(outer.covers(&inner)))
    });
    add_address_filter(env, "network_in_usable", |value, args| {
        let (outer, inner) = (require_address(value)?, require_address(&args.required("test")?)?);
        let (first, last) = outer.usable_bounds();
        let (from, to) = inner.bounds();
        Ok(Value::from(outer.version() == inner.version() && first <= from && to <= last))
    });
    add_address_filter(env, "reduce_on_network", |value, args| {
        let outer = require_address(&args.required("network")?)?;
        let is_inside = |item: &Value| {
            AddressInNetwork::parse(item, None).is_some_and(|inner| outer.covers(&inner))
        };
        Ok(items_of(value)?.into_iter().filter(is_inside).collect())
    });
    add_address_filter(env, "cidr_merge", |value, args| {
        let span = match args.text("action")?.as_deref() {
            None | Some("merge") => false,
            Some("span") => true,
            Some(other) => {
                return Err(invalid(format!("`action` must be merge or span, not `{other}`")));
            }
        };
        let addresses: Vec<AddressInNetwork> =
            items_of(value)?.iter().map(require_address).collect::<Result<_, _>>()?;
        if !span {
            let nets: Vec<IpNet> = addresses.iter().map(|parsed| parsed.net.trunc()).collect();
            return Ok(IpNet::aggregate(&nets)
                .iter()
                .map(|net| Value::from(net.to_string()))
                .collect());
        }
        let Some(first) = addresses.first() else { return Ok(Value::from(())) };
        let mut net = first.net.trunc();
        while !addresses
            .iter()
            .all(|parsed| (AddressInNetwork { net, has_prefix: true }).covers(parsed))
        {
            net = net.supernet().ok_or_else(|| invalid("the networks have no common supernet"))?;
        }
        Ok(Value::from(net.to_string()))
    });
    add_address_filter(env, "ip4_hex", |value, args| {
        let delimiter = args.text("delimiter")?.unwrap_or_default();
        let address: Ipv4Addr =
            text_of(value)?.parse().map_err(|_| invalid("expected an IPv4 address"))?;
        Ok(Value::from(address.octets().map(|octet| format!("{octet:02x}")).join(&delimiter)))
    });
    add_address_filter(env, "hwaddr", hwaddr);
    add_address_filter(env, "macaddr", hwaddr);
    add_address_filter(env, "slaac", |value, args| {
        let mac = args.text("query")?.and_then(|mac| parse_mac(&mac));
        let parsed = AddressInNetwork::parse(value, None).filter(|parsed| parsed.version() == 6);
        let (Some(mac), Some(parsed)) = (mac, parsed) else { return Ok(false_value()) };
        let mac = mac.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        // Insert `ff:fe` in the middle and flip the universal/local bit.
        let host = (mac & !0xff_ffff) << 16 | 0xff_fe00_0000 | (mac & 0xff_ffff);
        let host = host ^ (2 << 56);
        Ok(Value::from(Ipv6Addr::from(number(parsed.net.network()) | u128::from(host)).to_string()))
    });
    register_tests(env);
}

fn add_address_filter(env: &mut Environment<'static>, name: &'static str, filter: Filter) {
    add_filter(env, name, filter);
    let names =
        ["ansible.utils", "ansible.netcommon"].map(|collection| format!("{collection}.{name}"));
    add_filter_as(env, names, filter);
}

fn register_tests(env: &mut Environment<'static>) {
    const TESTS: [(&str, Test); 15] = [
        ("ip", |value, _| Ok(AddressInNetwork::parse(value, None).is_some())),
        ("ip_address", |value, _| {
            Ok(AddressInNetwork::parse(value, None).is_some_and(|parsed| !parsed.has_prefix))
        }),
        ("ipv4", |value, _| Ok(AddressInNetwork::parse(value, Some(4)).is_some())),
        ("ipv4_address", |value, _| {
            Ok(AddressInNetwork::parse(value, Some(4)).is_some_and(|parsed| !parsed.has_prefix))
        }),
        ("ipv6", |value, _| Ok(AddressInNetwork::parse(value, Some(6)).is_some())),
        ("ipv6_address", |value, _| {
            Ok(AddressInNetwork::parse(value, Some(6)).is_some_and(|parsed| !parsed.has_prefix))
        }),
        ("in_network", is_in_network),
        ("subnet_of", is_in_network),
        ("supernet_of", |value, args| {
            Ok(require_address(value)?.covers(&require_address(&args.required("network_b")?)?))
        }),
        ("in_any_network", |value, args| {
            let inner = require_address(value)?;
            let nets = items_of(&args.required("networks")?)?;
            Ok(nets
                .iter()
                .filter_map(|net| AddressInNetwork::parse(net, None))
                .any(|outer| outer.covers(&inner)))
        }),
        ("private", |value, _| Ok(!require_address(value)?.is_public())),
        ("public", |value, _| Ok(require_address(value)?.is_public())),
        ("loopback", |value, _| Ok(require_address(value)?.net.addr().is_loopback())),
        ("multicast", |value, _| Ok(require_address(value)?.net.addr().is_multicast())),
        ("mac", |value, _| Ok(parse_mac(&text_of(value)?).is_some())),
    ];
    for (name, test) in TESTS {
        add_test_as(env, format!("ansible.utils.{name}"), test);
    }
}

fn is_in_network(value: &Value, args: &mut FilterArgs) -> Result<bool, Error> {
    Ok(require_address(&args.required("network")?)?.covers(&require_address(value)?))
}

fn require_address(value: &Value) -> Result<AddressInNetwork, Error> {
    let invalid_address =
        || invalid(format!("`{}` is not an IP address", text_of(value).unwrap_or_default()));
    AddressInNetwork::parse(value, None).ok_or_else(invalid_address)
}

fn run_query(value: &Value, args: &mut FilterArgs, version: Option<u8>) -> Result<Value, Error> {
    let query = args.text("query")?.unwrap_or_default();
    let version = match version {
        Some(version) => Some(version),
        None => args
            .integer("version")?
            .and_then(|version| u8::try_from(version).ok())
            .filter(|v| *v != 0),
    };
    // `alias` only names the filter in error messages.
    args.text("alias")?;
    let query_one = |value: &Value| match AddressInNetwork::parse(value, version) {
        Some(parsed) => parsed.query(&query, value),
        None => Ok(false_value()),
    };
    match value.kind() {
        ValueKind::Seq | ValueKind::Iterable => {
            let results: Vec<Value> =
                items_of(value)?.iter().map(query_one).collect::<Result<_, _>>()?;
            Ok(results.into_iter().filter(Value::is_true).collect())
        }
        _ => query_one(value),
    }
}

fn nth_usable_address(
    value: &Value,
    args: &mut FilterArgs,
    direction: i128,
) -> Result<Value, Error> {
    let offset =
        args.integer("offset")?.ok_or_else(|| invalid("the argument `offset` is missing"))?;
    let Some(parsed) = AddressInNetwork::parse(value, None) else { return Ok(false_value()) };
    let (first, last) = parsed.usable_bounds();
    let candidate = offset_address(parsed.net.addr(), i128::from(offset) * direction);
    let candidate =
        candidate.filter(|ip| parsed.host_bits() > 0 && (first..=last).contains(&number(*ip)));
    Ok(candidate.map_or_else(|| Value::from(()), address_value))
}

/// Computes the subnets of a network, or the networks that contain an address:
/// `'10.0.0.0/8' | ipsubnet(16, 3)`.
fn ipsubnet(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let query = args.text("query")?.unwrap_or_default();
    let index = args.integer("index")?;
    let Some(parsed) = AddressInNetwork::parse(value, None) else { return Ok(false_value()) };
    let net = parsed.net;
    let is_address = parsed.host_bits() == 0 || net.addr() != net.network();
    let net = if is_address { IpNet::from(net.addr()) } else { net };
    if query.is_empty() {
        return Ok(Value::from(net.to_string()));
    }
    let bits = u32::from(net.max_prefix_len());
    let Ok(prefix) = query.parse::<u8>() else {
        let outer = require_address(&Value::from(query.as_str()))?;
        if !outer.covers(&AddressInNetwork { net, has_prefix: true }) {
            return Err(invalid(format!("{net} is not in the subnet {}", outer.net.trunc())));
        }
        let offset = number(net.network()) - outer.bounds().0;
        let parsed = offset.checked_shr(bits - u32::from(net.prefix_len())).unwrap_or(0);
        return Ok(Value::from((parsed + 1).to_string()));
    };
    if u32::from(prefix) > bits {
        return Ok(false_value());
    }
    if is_address {
        let nth = index.unwrap_or(0);
        // The networks that contain the address, largest first.
        let sizes: Vec<u8> = (prefix..net.prefix_len()).collect();
        let parsed = if nth < 0 {
            sizes.len().checked_sub(nth.unsigned_abs().try_into().unwrap_or(usize::MAX))
        } else {
            usize::try_from(nth).ok()
        };
        let size = parsed.and_then(|parsed| sizes.get(parsed));
        let supernet = size.and_then(|size| IpNet::new(net.addr(), *size).ok());
        return Ok(
            supernet.map_or_else(false_value, |supernet| Value::from(supernet.trunc().to_string()))
        );
    }
    let Some(extra_bits) = prefix.checked_sub(net.prefix_len()) else {
        return Err(invalid(format!("a /{prefix} subnet is larger than the network {net}")));
    };
    let count = 1_i128.checked_shl(u32::from(extra_bits)).unwrap_or(i128::MAX);
    let Some(index) = index.map(i128::from) else { return Ok(Value::from(count.to_string())) };
    let index = if index < 0 { index + count } else { index };
    if !(0..count).contains(&index) {
        return Ok(false_value());
    }
    let step = index.checked_shl(bits - u32::from(prefix)).unwrap_or(0);
    let start = offset_address(net.network(), step);
    Ok(start.map_or_else(false_value, |start| Value::from(format!("{start}/{prefix}"))))
}
