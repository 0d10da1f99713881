//! The conditions that a task waits for after its changes.

use k3sup_rs_cluster::protocol::{Observed, Read};
use k3sup_rs_cluster::rolling;
use serde::Serialize;
use serde_json::{Map, Value as Json};

use crate::pattern::{Flags, Pattern};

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
    pub until: Until,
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
        what: impl Into<String>,
        read: Read,
        until: Until,
        timeout_ms: u64,
        interval_ms: u64,
    ) -> Self {
        Self {
            what: what.into(),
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
pub enum Until {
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

impl Until {
    /// Returns `Ok` if `observed` ends the wait, otherwise the unmet condition.
    pub fn check(&self, observed: &Observed) -> Result<(), String> {
        match (self, observed) {
            (Self::Elapsed, _) => Err("the time has not elapsed yet".to_owned()),
            (Self::Entered { .. }, _) => Err("Enter was not pressed".to_owned()),
            (Self::Answered, _) => Ok(()),
            (Self::Matches { pattern }, Observed::File(text)) => {
                let text = String::from_utf8_lossy(text.as_deref().unwrap_or_default());
                let found = matches(pattern)?.matches(&text)?;
                found.then_some(()).ok_or_else(|| "the pattern does not match".to_owned())
            }
            (Self::Drained { port, except }, Observed::File(table)) => {
                let table = String::from_utf8_lossy(table.as_deref().unwrap_or_default());
                match connections(&table, *port, except) {
                    0 => Ok(()),
                    count => Err(format!("there are {count} connections")),
                }
            }
            (Self::Rebooted { boot }, Observed::File(Some(now))) => {
                let is_new = String::from_utf8_lossy(now).trim() != boot.as_str();
                is_new.then_some(()).ok_or_else(|| "the host has not rebooted yet".to_owned())
            }
            (Self::Succeeds, Observed::Output(output)) if output.status == 0 => Ok(()),
            (Self::Succeeds, Observed::Output(output)) => {
                let said = String::from_utf8_lossy(&output.stderr);
                Err(format!("the command exits with status {}: {}", output.status, said.trim()))
            }
            (Self::Ready, Observed::Ready(answer)) => answer.clone(),
            (Self::Reachable(wanted), Observed::Reachable(is)) if wanted == is => Ok(()),
            (Self::Reachable(true), Observed::Reachable(_)) => {
                Err("the port does not accept connections".to_owned())
            }
            (Self::Reachable(false), Observed::Reachable(_)) => {
                Err("the port still accepts connections".to_owned())
            }
            (Self::Present(wanted), Observed::Path(path)) if *wanted == path.is_some() => Ok(()),
            (Self::Present(true), Observed::Path(_)) => Err("the path does not exist".to_owned()),
            (Self::Present(false), Observed::Path(_)) => Err("the path still exists".to_owned()),
            (Self::Voter { node }, Observed::Cluster(view)) => {
                super::member::is_voter(view.as_deref(), node)
            }
            (Self::Spare { node }, Observed::Cluster(view)) => {
                rolling::spare(view.as_deref(), node)
            }
            (Self::CaughtUp { node }, Observed::Cluster(view)) => {
                rolling::caught_up(view.as_deref(), node)
            }
            (_, other) => Err(format!("unexpected response from the host: {other:?}")),
        }
    }
}

fn matches(pattern: &str) -> Result<Pattern, String> {
    Pattern::new(pattern, Flags { multi_line: true, ..Flags::default() })
}

impl Until {
    /// Returns the result fields derived from `observed`, the observation that ended the wait.
    pub fn said(&self, observed: &Observed) -> Map<String, Json> {
        let mut said = Map::new();
        let (Self::Matches { pattern }, Observed::File(Some(text))) = (self, observed) else {
            return said;
        };
        let Ok(pattern) = matches(pattern) else { return said };
        let text = String::from_utf8_lossy(text);
        if let Ok(Some(found)) = pattern.search(&text) {
            let group = |at: usize| found.get(at).map(|group| Json::from(group.as_str()));
            let named = pattern.groups().enumerate();
            let named = named.filter_map(|(at, name)| Some((name?.to_owned(), group(at).into())));
            said.insert("match_groupdict".to_owned(), Json::Object(named.collect()));
            let groups: Vec<Json> = (1..found.len()).map(|at| group(at).into()).collect();
            said.insert("match_groups".to_owned(), groups.into());
        }
        said
    }
}

/// Counts the connections to the local `port` in the kernel's `table` (`/proc/net/tcp`), excluding
/// listening sockets and the addresses in `except`.
fn connections(table: &str, port: u16, except: &[String]) -> usize {
    let local = format!(":{port:04X}");
    let is_connection = |line: &&str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, here, there, state, ..] = fields.as_slice() else { return false };
        let remote = there.split(':').next().and_then(|hex| u32::from_str_radix(hex, 16).ok());
        let remote = remote.map(|bits| std::net::Ipv4Addr::from(bits.swap_bytes()).to_string());
        here.ends_with(&local)
            && ["01", "02", "03", "04", "06"].contains(state)
            && remote.is_none_or(|remote| !except.contains(&remote))
    };
    table.lines().skip(1).filter(is_connection).count()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_wait_ends_when_the_log_says_so_and_gives_what_it_said() {
        let until = Until::Matches { pattern: r"ready in (?P<s>\d+)$".into() };
        let log = |text: &'static str| Observed::File(Some(Bytes::from_static(text.as_bytes())));
        assert!(until.check(&log("starting\n")).is_err());
        assert!(until.check(&Observed::File(None)).is_err());
        let ready = log("ready in 3\nmore\n");
        assert_eq!(until.check(&ready), Ok(()));
        let said = until.said(&ready);
        assert_eq!(
            (&said["match_groups"][0], &said["match_groupdict"]["s"]),
            (&"3".into(), &"3".into())
        );
    }

    #[test]
    fn a_port_is_drained_when_nobody_is_connected_to_it() {
        let table = "  sl  local_address rem_address   st\n\
                     0: 0100007F:1F90 00000000:0000 0A 0\n\
                     1: 0100007F:1F90 0500000A:C000 01 0\n";
        assert_eq!(connections(table, 8080, &[]), 1);
        assert_eq!(connections(table, 8080, &["10.0.0.5".into()]), 0);
        assert_eq!(connections(table, 80, &[]), 0);
    }
}
