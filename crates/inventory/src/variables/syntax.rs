//! The syntaxes of text values.

use std::net::IpAddr;

use k3sup_rs_cluster::snapshots::schedule::{Schedule, check_k3s_schedule};
use k3sup_rs_core::address_range::AddressRange;
use k3sup_rs_core::duration;
use k3sup_rs_core::limits::SUPERVISOR_PORT;
use k3sup_rs_protocol::layout::Distribution;

use super::super::names::is_variable_name;
use super::address::{Endpoint, address_with_prefix, is_host, without_brackets};
use super::description::NodeKind;
use super::labels::{check_label, check_label_syntax, check_taint};

/// A syntax of text. [`Syntax::noun`] describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Syntax {
    /// The only syntax that allows line breaks.
    Any,
    Line,
    Word,
    Url,
    UrlPath,
    Sha256,
    EnvironmentName,
    Interface,
    /// The name of a package or a kernel module.
    Package,
    KernelParameter,
    Namespace,
    UserName,
    /// A condition on a Kubernetes object.
    Condition,
    IpAddress,
    VirtualIp,
    AddressRange,
    Cidr,
    Host,
    ListenAddress,
    Endpoint,
    BalancerAddress,
    CertificateName,
    PortRange,
    FirewallPort,
    Label,
    /// A label that is set through the API, and so may be one that a kubelet must not set.
    NodeLabel,
    Taint,
    Argument,
    FileMode,
    Duration,
    BalancerTime,
    Schedule,
    AbsolutePath,
    K3sVersion,
    KubernetesVersion,
    K3sChannel,
}

impl Syntax {
    /// Returns a description that can follow "is not".
    pub(super) fn noun(self) -> &'static str {
        match self {
            Self::Any | Self::Line => "text",
            Self::Word => "a single word",
            Self::Url => "a URL",
            Self::UrlPath => "a path that starts with `/`",
            Self::Sha256 => "a SHA-256 checksum of 64 hexadecimal digits",
            Self::EnvironmentName => "the name of an environment variable",
            Self::Interface => "the name of a network interface",
            Self::Package => "a name without a version or options",
            Self::KernelParameter => "a kernel parameter such as `vm.swappiness`",
            Self::Namespace => "the name of a namespace",
            Self::UserName => "a name of at most 63 letters, digits and inner hyphens or dots",
            Self::Condition => {
                "a condition such as `Ready`, `Degraded=False` or `.status.phase=Bound`"
            }
            Self::IpAddress => "an IP address",
            Self::VirtualIp => "an IP address with an optional prefix length",
            Self::AddressRange => {
                "IPv4 addresses, such as `192.0.2.200-192.0.2.220` or `192.0.2.192/28`"
            }
            Self::Cidr => "a network with a prefix length, such as `10.42.0.0/16`",
            Self::Host | Self::BalancerAddress => "a host name or an IP address",
            Self::ListenAddress => "a host name, an IP address or `*`",
            Self::Endpoint => "a host, `host:port` or an HTTPS URL",
            Self::CertificateName => "a host name, `*.domain` or an IP address",
            Self::PortRange => "a port range such as `30000-32767`",
            Self::FirewallPort => "a port such as 443/tcp or 30000-32767/tcp",
            Self::Label | Self::NodeLabel => "a label, `key=value`",
            Self::Taint => "a taint, `key=value:effect`",
            Self::Argument => "an argument, `name=value`",
            Self::FileMode => "an octal file mode such as `0640`",
            Self::Duration => "a duration such as `90s` or `1h30m`",
            Self::BalancerTime => "a time such as `500ms`, `2s` or `1h`",
            Self::Schedule => "a cron schedule",
            Self::AbsolutePath => "an absolute path",
            Self::KubernetesVersion => "a Kubernetes release such as `v1.34.3`",
            Self::K3sVersion => "a K3s release such as `v1.33.5+k3s1`",
            Self::K3sChannel => "a channel such as `stable` or `v1.33`",
        }
    }

    /// Returns whether a value may contain spaces, so that a space does not separate values.
    pub(super) fn allows_spaces(self) -> bool {
        matches!(
            self,
            Self::Any
                | Self::Line
                | Self::Condition
                | Self::Label
                | Self::NodeLabel
                | Self::Taint
                | Self::Argument
        )
    }

    /// Validates `text` and returns its normal form. The error is a predicate about the text, and
    /// quotes it only for a schedule.
    pub(super) fn normalize(self, text: &str, node: NodeKind) -> Result<String, String> {
        let unchanged = |is_valid: bool| is_valid.then(|| text.to_owned());
        let is_word = !text.is_empty() && !text.contains(char::is_whitespace);
        let host = without_brackets(text);
        let is_k3s = node.distribution == Distribution::K3s;
        let normal = match self {
            Self::Any | Self::Line => unchanged(true),
            Self::Url => unchanged(is_word && text.contains("://")),
            Self::UrlPath => unchanged(is_word && text.starts_with('/')),
            Self::AbsolutePath => unchanged(text.starts_with('/')),
            Self::Sha256 => unchanged(text.len() == 64 && hex::decode(text).is_ok()),
            Self::EnvironmentName => unchanged(is_variable_name(text)),
            Self::Interface => unchanged(is_word && text.len() <= 15 && !text.contains('/')),
            Self::Package => unchanged(is_package_name(text)),
            Self::Namespace => object_name(text).filter(|name| !name.contains('.')),
            Self::UserName => object_name(text),
            // Dots and slashes both separate the parts of a path below `/proc/sys`.
            Self::KernelParameter => unchanged(
                is_word
                    && !text.contains(['=', '#', ';', '|'])
                    && !text.split(['.', '/']).any(str::is_empty),
            ),
            // Other operators and JSONPath would be read as part of a name that no object has.
            Self::Condition => unchanged(
                text.split('=')
                    .next()
                    .is_some_and(|name| !name.contains(['!', '<', '>', '[', '{', '$', '|'])),
            ),
            Self::IpAddress => host.parse::<IpAddr>().is_ok().then(|| host.to_owned()),
            Self::VirtualIp => address_with_prefix(text),
            Self::AddressRange => text.parse().ok().as_ref().map(AddressRange::to_string),
            Self::Cidr => address_with_prefix(text).filter(|_| text.contains('/')),
            Self::Host => is_host(host).then(|| host.to_owned()),
            Self::ListenAddress => unchanged(text == "*" || is_host(host)),
            Self::Endpoint => Some(Endpoint::parse(text)?.to_string()),
            Self::BalancerAddress => Some(balancer_address(text)?),
            Self::CertificateName => match text.strip_prefix("*.") {
                Some(domain) => unchanged(is_host(domain)),
                None => Some(Endpoint::parse(text)?.host.to_owned()),
            },
            Self::PortRange => {
                unchanged(is_port_range(text) || text.split_once('+').is_some_and(is_port_span))
            }
            Self::FirewallPort => {
                unchanged(text.split_once('/').is_some_and(|(ports, protocol)| {
                    is_port_range(ports) && matches!(protocol, "tcp" | "udp")
                }))
            }
            // Without Kubernetes, the built-in node only stores labels and taints.
            Self::Label | Self::Taint if !node.has_kubernetes => unchanged(true),
            Self::NodeLabel => unchanged(check_label_syntax(text).map(|()| true)?),
            Self::Label => unchanged(check_label(text).map(|()| true)?),
            Self::Taint => unchanged(check_taint(text).map(|()| true)?),
            Self::Argument => unchanged(is_argument(text)),
            Self::FileMode => file_mode(text),
            Self::Duration if text != "0" && is_digits(text) => Some(format!("{text}s")),
            Self::Duration => unchanged(duration::parse(text).is_ok()),
            Self::BalancerTime => unchanged(is_balancer_time(text)),
            Self::Schedule => {
                let checked =
                    if is_k3s { check_k3s_schedule(text) } else { Schedule::parse(text).map(drop) };
                unchanged(checked.map(|()| true).map_err(|why| format!("is invalid: {why}"))?)
            }
            Self::K3sVersion => k3s_version(text)?,
            Self::KubernetesVersion => kubernetes_version(text)?,
            Self::K3sChannel if is_minor_version(text) => Some(format!("v{text}")),
            Self::K3sChannel if k3s_version(text).is_ok_and(|version| version.is_some()) => {
                return Err("is a release, not a channel: set `k3s_version` instead".to_owned());
            }
            Self::Word | Self::K3sChannel => unchanged(is_word),
        };
        normal.ok_or_else(|| format!("is not {}", self.noun()))
    }
}

pub(super) fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns a name that Kubernetes accepts for an object, and as the value of a label.
fn object_name(text: &str) -> Option<String> {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.trim_matches('-') == label
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    (text.len() <= 63 && text.split('.').all(is_label)).then(|| text.to_ascii_lowercase())
}

/// apt takes a final `-` as a request to remove the package.
fn is_package_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && !text.ends_with('-')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "+-._".contains(c))
}

fn balancer_address(text: &str) -> Result<String, String> {
    let endpoint = Endpoint::parse(text)?;
    if endpoint.port.is_some_and(|port| port != SUPERVISOR_PORT) {
        return Err(format!(
            "has a port other than {SUPERVISOR_PORT}: for K3s, set `api_endpoint` to use that port"
        ));
    }
    Ok(endpoint.host.to_owned())
}

fn is_port_range(text: &str) -> bool {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    matches!((first.parse::<u16>(), last.parse::<u16>()), (Ok(a), Ok(b)) if 0 < a && a <= b)
}

/// Checks the `first+offset` form of a Kubernetes port range.
fn is_port_span((first, offset): (&str, &str)) -> bool {
    matches!((first.parse::<u16>(), offset.parse()), (Ok(a), Ok(b)) if a.checked_add(b).is_some())
}

/// Checks an argument that K3s passes to a component. `name+=value` appends to K3s's own value.
fn is_argument(text: &str) -> bool {
    let name = text.split_once('=').map_or(text, |(name, _)| name).trim_start_matches('-');
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.+".contains(c))
}

fn file_mode(text: &str) -> Option<String> {
    let mode = text.strip_prefix("0o").map_or_else(|| text.to_owned(), |rest| format!("0{rest}"));
    let is_valid = is_digits(&mode) && u32::from_str_radix(&mode, 8).is_ok_and(|m| m <= 0o7777);
    is_valid.then_some(mode)
}

/// Splits `1h30m` into its numbers and units.
fn quantities(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut rest = text;
    std::iter::from_fn(move || {
        let (number, after) = rest.split_at(rest.find(|c| !is_numeric(c)).unwrap_or(rest.len()));
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        rest = after;
        (!number.is_empty() || !unit.is_empty()).then_some((number, unit))
    })
}

/// Checks the value of an option that overrides a duration in the inventory, and returns it.
pub fn check_duration(text: &str) -> Result<String, String> {
    let is_valid = is_digits(text) || duration::parse(text).is_ok();
    is_valid.then(|| text.to_owned()).ok_or_else(|| format!("expected {}", Syntax::Duration.noun()))
}

/// Checks a time for HAProxy or nginx. Only nginx takes several units.
fn is_balancer_time(text: &str) -> bool {
    let is_unit = |unit: &str| matches!(unit.trim_end(), "" | "us" | "ms" | "s" | "m" | "h" | "d");
    !text.is_empty() && quantities(text).all(|(number, unit)| is_digits(number) && is_unit(unit))
}

fn is_minor_version(text: &str) -> bool {
    text.split_once('.').is_some_and(|(major, minor)| is_digits(major) && is_digits(minor))
}

/// Also accepts a release as it appears in an image tag (`-k3s1`) or a URL (`%2Bk3s1`).
fn k3s_version(text: &str) -> Result<Option<String>, &'static str> {
    let version = text.trim_start_matches('v').replace("%2B", "+").replace("-k3s", "+k3s");
    if is_minor_version(&version) || matches!(text, "stable" | "latest" | "testing") {
        return Err("is a channel, not a release: set `k3s_channel` instead");
    }
    let Some((release, build)) = version.split_once('+') else { return Ok(None) };
    let numbers = release.split_once('-').map_or(release, |(numbers, _)| numbers);
    let is_valid = numbers.split('.').count() == 3
        && numbers.split('.').all(is_digits)
        && build.starts_with("k3s")
        && version.chars().all(|c| c.is_ascii_alphanumeric() || ".+-".contains(c));
    Ok(is_valid.then(|| format!("v{version}")))
}

/// The oldest minor version of Kubernetes that the built-in node runs.
const KUBERNETES_MINOR_MIN: u32 = 32;

/// Returns a release of Kubernetes with its leading `v`.
fn kubernetes_version(text: &str) -> Result<Option<String>, String> {
    let version = text.trim_start_matches('v');
    if version.contains("k3s") {
        return Err("is a release of K3s: set `distribution: k3s` and `k3s_version`".to_owned());
    }
    let (numbers, suffix) = version.split_once('-').unwrap_or((version, ""));
    let ["1", minor, patch] = numbers.split('.').collect::<Vec<_>>()[..] else { return Ok(None) };
    let is_suffix = suffix.chars().all(|c| c.is_ascii_alphanumeric() || c == '.');
    match minor.parse::<u32>().ok().filter(|_| is_digits(patch) && is_suffix) {
        Some(minor) if minor < KUBERNETES_MINOR_MIN => Err(format!(
            "is too old: the built-in node runs Kubernetes 1.{KUBERNETES_MINOR_MIN} or later"
        )),
        minor => Ok(minor.map(|_| format!("v{version}"))),
    }
}
