//! The conditions that a task waits for after its changes.

use std::net::IpAddr;

use k3sup_rs_cluster::rolling;
use k3sup_rs_protocol::{Read, ReadResult};
use k3sup_rs_template::pattern::{Pattern, RegexFlags};
use serde::Serialize;
use serde_json::{Map, Value as Json};

use super::host_commands::text;

/// A condition to wait for, with its polling settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Wait {
    /// A description, such as "port 6443 to accept connections".
    pub what: String,
    /// The read that is polled.
    #[serde(skip)]
    pub read: Read,
    /// The condition that ends the wait.
    #[serde(skip)]
    pub until: WaitCondition,
    /// The delay before the first poll, in milliseconds.
    #[serde(skip)]
    pub delay_ms: u64,
    /// The timeout, in milliseconds.
    pub timeout_ms: u64,
    /// The interval between polls, in milliseconds, or 0 if the read itself blocks.
    pub interval_ms: u64,
    /// A custom message for a timeout.
    #[serde(skip)]
    pub message: Option<String>,
    /// Whether the host may be unreachable during the wait.
    #[serde(skip)]
    pub through_cuts: bool,
    /// The next wait, which starts after this one.
    #[serde(skip)]
    pub then: Option<Box<Wait>>,
}

impl Wait {
    /// Creates a wait on a host that stays reachable.
    pub(super) fn new(
        description: impl Into<String>,
        read: Read,
        until: WaitCondition,
        timeout_ms: u64,
        interval_ms: u64,
    ) -> Self {
        Self {
            what: description.into(),
            read,
            until,
            delay_ms: 0,
            timeout_ms,
            interval_ms,
            message: None,
            through_cuts: false,
            then: None,
        }
    }
}

/// The condition that ends a wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitCondition {
    /// The node reports that it is ready.
    Ready,
    /// The port accepts connections, or no longer does.
    Reachable(bool),
    /// The path exists, or no longer does.
    Present(bool),
    /// The text that was read matches a pattern.
    Matches {
        /// A Python regular expression in multiline mode: `^` and `$` match at every line.
        pattern: String,
    },
    /// The kernel's table has no connection to the port.
    Drained {
        /// The port.
        port: u16,
        /// The addresses whose connections are ignored.
        except: Vec<String>,
    },
    /// The host sends any response.
    Answered,
    /// The host has rebooted: its boot ID has changed.
    Rebooted {
        /// The previous boot ID.
        boot: String,
    },
    /// The command succeeds.
    Succeeds,
    /// The node's member is a voter and responds.
    Voter {
        /// The node's name.
        node: String,
    },
    /// The cluster keeps its quorum without the node.
    Spare {
        /// The node's name.
        node: String,
    },
    /// The node is a voter, is ready and has caught up.
    CaughtUp {
        /// The node's name.
        node: String,
    },
    /// The timeout has elapsed.
    Elapsed,
    /// The user presses Enter.
    Entered {
        /// Whether the typed input is shown.
        echo: bool,
    },
}

impl WaitCondition {
    /// Returns `Ok` if `observed` ends the wait, otherwise the unmet condition.
    pub fn check(&self, observed: &ReadResult) -> Result<(), String> {
        match (self, observed) {
            (Self::Elapsed, _) => Err("the time has not elapsed yet".to_owned()),
            (Self::Entered { .. }, _) => Err("Enter was not pressed".to_owned()),
            (Self::Answered, _) => Ok(()),
            (Self::Matches { pattern }, ReadResult::File(text)) => {
                let text = String::from_utf8_lossy(text.as_deref().unwrap_or_default());
                let is_match = compile_multiline(pattern)?.matches(&text)?;
                is_match.ok_or_else(|| "the pattern does not match".to_owned())
            }
            (Self::Drained { port, except }, ReadResult::File(_) | ReadResult::Output(_)) => {
                match count_connections(&text_of(observed), *port, except) {
                    0 => Ok(()),
                    count => Err(format!("{count} connection(s) to the port are still open")),
                }
            }
            (Self::Rebooted { boot }, ReadResult::File(_) | ReadResult::Output(_)) => {
                let current = text_of(observed);
                let is_new = !current.is_empty() && current != *boot;
                is_new.ok_or_else(|| "the host has not rebooted yet".to_owned())
            }
            (Self::Succeeds, ReadResult::Output(output)) if output.status == 0 => Ok(()),
            (Self::Succeeds, ReadResult::Output(output)) => {
                let stderr = String::from_utf8_lossy(&output.stderr);
                Err(format!("the command exited with status {}: {}", output.status, stderr.trim()))
            }
            (Self::Ready, ReadResult::Ready(readiness)) => readiness.clone(),
            (Self::Reachable(wanted), ReadResult::Reachable(actual)) if wanted == actual => Ok(()),
            (Self::Reachable(true), ReadResult::Reachable(_)) => {
                Err("the port does not accept connections".to_owned())
            }
            (Self::Reachable(false), ReadResult::Reachable(_)) => {
                Err("the port still accepts connections".to_owned())
            }
            (Self::Present(wanted), ReadResult::Path(path)) if *wanted == path.is_some() => Ok(()),
            (Self::Present(true), ReadResult::Path(_)) => Err("the path does not exist".to_owned()),
            (Self::Present(false), ReadResult::Path(_)) => Err("the path still exists".to_owned()),
            (Self::Voter { node }, ReadResult::Cluster(view)) => {
                crate::modules::cluster::member::is_voter(view.as_deref(), node)
            }
            (Self::Spare { node }, ReadResult::Cluster(view)) => {
                rolling::check_can_stop(view.as_deref(), node)
            }
            (Self::CaughtUp { node }, ReadResult::Cluster(view)) => {
                rolling::check_caught_up(view.as_deref(), node)
            }
            (_, other) => Err(format!("unexpected response from the host: {other:?}")),
        }
    }
}

/// Returns the content of a file or the output of a command, without trailing whitespace.
pub(super) fn text_of(observed: &ReadResult) -> String {
    match observed {
        ReadResult::File(Some(bytes)) => text(bytes),
        ReadResult::Output(output) => text(&output.stdout),
        _ => String::new(),
    }
}

fn compile_multiline(pattern: &str) -> Result<Pattern, String> {
    Pattern::new(pattern, RegexFlags { multi_line: true, ..RegexFlags::default() })
}

impl WaitCondition {
    /// Returns the result fields derived from `observed`, the observation that ended the wait.
    pub fn result_fields(&self, observed: &ReadResult) -> Map<String, Json> {
        let mut fields = Map::new();
        let (Self::Matches { pattern }, ReadResult::File(Some(text))) = (self, observed) else {
            return fields;
        };
        let Ok(pattern) = compile_multiline(pattern) else { return fields };
        let text = String::from_utf8_lossy(text);
        if let Ok(Some(captures)) = pattern.search(&text) {
            let group = |index: usize| captures.get(index).map(|group| Json::from(group.as_str()));
            let named = pattern.groups().enumerate();
            let named =
                named.filter_map(|(index, name)| Some((name?.to_owned(), group(index).into())));
            fields.insert("match_groupdict".to_owned(), Json::Object(named.collect()));
            let groups: Vec<Json> = (1..captures.len()).map(|index| group(index).into()).collect();
            fields.insert("match_groups".to_owned(), groups.into());
        }
        fields
    }
}

/// Returns the ways in which the kernel's tables of TCP connections can write `address`: as 32-bit
/// little-endian words in hex, and an IPv4 address also as an IPv4-mapped one.
pub(super) fn kernel_addresses(address: IpAddr) -> Vec<String> {
    let encode = |octets: &[u8]| {
        hex::encode_upper(
            octets.chunks(4).flat_map(|word| word.iter().rev()).copied().collect::<Vec<u8>>(),
        )
    };
    match address.to_canonical() {
        IpAddr::V4(v4) => vec![encode(&v4.octets()), encode(&v4.to_ipv6_mapped().octets())],
        IpAddr::V6(v6) => vec![encode(&v6.octets())],
    }
}

/// Counts the connections to the local `port` in the kernel's `table` (`/proc/net/tcp` and `tcp6`),
/// excluding listening sockets and the addresses in `except`.
fn count_connections(table: &str, port: u16, except: &[String]) -> usize {
    let local = format!(":{port:04X}");
    let except: Vec<String> = except
        .iter()
        .filter_map(|address| address.parse().ok())
        .flat_map(kernel_addresses)
        .collect();
    let is_connection = |line: &&str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, local_address, remote_address, state, ..] = fields.as_slice() else { return false };
        let remote = remote_address.split(':').next().unwrap_or_default();
        local_address.ends_with(&local)
            && ("01"..="06").contains(state)
            && !except.iter().any(|address| address == remote)
    };
    table.lines().filter(is_connection).count()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_matching_log_ends_the_wait_and_returns_groups() {
        let until = WaitCondition::Matches { pattern: r"ready in (?P<s>\d+)$".into() };
        let log = |text: &'static str| ReadResult::File(Some(Bytes::from_static(text.as_bytes())));
        assert!(until.check(&log("starting\n")).is_err());
        assert!(until.check(&ReadResult::File(None)).is_err());
        let ready = log("ready in 3\nmore\n");
        assert_eq!(until.check(&ready), Ok(()));
        let fields = until.result_fields(&ready);
        assert_eq!(
            (&fields["match_groups"][0], &fields["match_groupdict"]["s"]),
            (&"3".into(), &"3".into())
        );
    }

    #[test]
    fn a_port_without_connections_is_drained() {
        let table = "  sl  local_address rem_address   st\n\
                     0: 0100007F:1F90 00000000:0000 0A 0\n\
                     1: 0100007F:1F90 0500000A:C000 01 0\n";
        assert_eq!(count_connections(table, 8080, &[]), 1);
        assert_eq!(count_connections(table, 8080, &["10.0.0.5".into()]), 0);
        assert_eq!(count_connections(table, 80, &[]), 0);
        let table = "0: 00000000000000000000000001000000:1F90 B80D0120000000000000000005000000:C000 05 0\n\
                     1: 0000000000000000FFFF00000100007F:1F90 0000000000000000FFFF00000500000A:C000 01 0\n";
        assert_eq!(count_connections(table, 8080, &[]), 2);
        assert_eq!(count_connections(table, 8080, &["2001:db8::5".into()]), 1);
        assert_eq!(count_connections(table, 8080, &["2001:db8::5".into(), "10.0.0.5".into()]), 0);
    }
}
