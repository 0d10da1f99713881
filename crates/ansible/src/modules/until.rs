//! What a task waits for after its changes.

use serde::Serialize;
use serde_json::{Map, Value as Json};

use k3sup_rs_cluster::rolling;
use crate::pattern::{Flags, Pattern};
use k3sup_rs_cluster::protocol::{Observed, Read};

/// Something to wait for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Wait {
    /// In words: "port 6443 to accept connections".
    pub what: String,
    /// One look.
    #[serde(skip)]
    pub read: Read,
    /// When it is over.
    #[serde(skip)]
    pub until: Until,
    /// Before the first look, in milliseconds.
    #[serde(skip)]
    pub delay_ms: u64,
    /// How long at most, in milliseconds.
    pub timeout_ms: u64,
    /// Between two looks, in milliseconds; 0 when a look itself waits.
    pub interval_ms: u64,
    /// What is said when the time is over.
    #[serde(skip)]
    pub message: Option<String>,
    /// The host may be away meanwhile.
    #[serde(skip)]
    pub through_cuts: bool,
    /// What is waited for after that.
    #[serde(skip)]
    pub then: Option<Box<Wait>>,
}

impl Wait {
    /// For something on a host that stays.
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

/// When a wait is over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Until {
    /// The node says it is ready.
    Ready,
    /// The port accepts connections, or no longer does.
    Reachable(bool),
    /// The path is there, or no longer is.
    Present(bool),
    /// The text that was read has a match.
    Matches {
        /// A regular expression in Python's words; `^` and `$` stand at every line.
        pattern: String,
    },
    /// The kernel's table has no connection to the port.
    Drained {
        /// The port.
        port: u16,
        /// Addresses whose connections do not count.
        except: Vec<String>,
    },
    /// The host answers, whatever it says.
    Answered,
    /// The machine started anew: its boot has another name.
    Rebooted {
        /// The name before.
        boot: String,
    },
    /// The command ends well.
    Succeeds,
    /// The node's member votes and answers.
    Voter {
        /// The node's name.
        node: String,
    },
    /// The node can be spared by the others.
    Spare {
        /// The node's name.
        node: String,
    },
    /// The node votes, is ready and has caught up.
    CaughtUp {
        /// The node's name.
        node: String,
    },
    /// The time is over.
    Elapsed,
    /// A person presses enter; what they type is shown.
    Entered {
        /// See [`Until::Entered`].
        echo: bool,
    },
}

impl Until {
    /// Whether `observed` ends the wait; else what is still missing.
    pub fn check(&self, observed: &Observed) -> Result<(), String> {
        match (self, observed) {
            (Self::Elapsed, _) => Err("the time is not over".to_owned()),
            (Self::Entered { .. }, _) => Err("nobody pressed enter".to_owned()),
            (Self::Answered, _) => Ok(()),
            (Self::Matches { pattern }, Observed::File(text)) => {
                let text = String::from_utf8_lossy(text.as_deref().unwrap_or_default());
                let found = matches(pattern)?.matches(&text)?;
                found.then_some(()).ok_or_else(|| "there is no match".to_owned())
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
                is_new.then_some(()).ok_or_else(|| "it did not start anew yet".to_owned())
            }
            (Self::Succeeds, Observed::Output(output)) if output.status == 0 => Ok(()),
            (Self::Succeeds, Observed::Output(output)) => {
                let said = String::from_utf8_lossy(&output.stderr);
                Err(format!("the command ends with status {}: {}", output.status, said.trim()))
            }
            (Self::Ready, Observed::Ready(answer)) => answer.clone(),
            (Self::Reachable(wanted), Observed::Reachable(is)) if wanted == is => Ok(()),
            (Self::Reachable(true), Observed::Reachable(_)) => Err("nothing answers".to_owned()),
            (Self::Reachable(false), Observed::Reachable(_)) => Err("it still answers".to_owned()),
            (Self::Present(wanted), Observed::Path(path)) if *wanted == path.is_some() => Ok(()),
            (Self::Present(true), Observed::Path(_)) => Err("it is not there".to_owned()),
            (Self::Present(false), Observed::Path(_)) => Err("it is still there".to_owned()),
            (Self::Voter { node }, Observed::Cluster(view)) => {
                super::member::is_voter(view.as_deref(), node)
            }
            (Self::Spare { node }, Observed::Cluster(view)) => {
                rolling::spare(view.as_deref(), node)
            }
            (Self::CaughtUp { node }, Observed::Cluster(view)) => {
                rolling::caught_up(view.as_deref(), node)
            }
            (_, other) => Err(format!("the host answered something else: {other:?}")),
        }
    }
}

fn matches(pattern: &str) -> Result<Pattern, String> {
    Pattern::new(pattern, Flags { multi_line: true, ..Flags::default() })
}

impl Until {
    /// What `observed`, which ended the wait, adds to the task's result.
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

/// How many connections to the local `port` the kernel's `table` has (`/proc/net/tcp`),
/// those of the addresses `except` not counted. A socket that listens is none.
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
