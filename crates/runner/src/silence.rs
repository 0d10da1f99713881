//! Lets a command that a majority of the servers can answer go on without one that is silent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

/// The wait before the other servers are tried.
pub(crate) const HEAD_START: Duration = Duration::from_millis(500);

/// The least further wait. TCP repeats a lost request to connect after one second.
const GRACE: Duration = Duration::from_secs(1);

/// How many times as long as the others a server may take, so that a slow network silences none.
const SLOWNESS_MAX: u32 = 10;

/// What the connections of one command have learnt about the servers.
#[derive(Default)]
pub struct Silence {
    /// How long each server has taken to send its first bytes.
    answers: watch::Sender<BTreeMap<String, Duration>>,
    silent: Mutex<BTreeSet<String>>,
}

impl Silence {
    pub(crate) fn note_answer(&self, server: &str, delay: Duration) {
        self.answers.send_modify(|answers| {
            answers.entry(server.to_owned()).or_insert(delay);
        });
    }

    pub(crate) fn has_answered(&self, server: &str) -> bool {
        self.answers.borrow().contains_key(server)
    }

    pub(crate) fn is_silent(&self, server: &str) -> bool {
        self.silent.lock().contains(server)
    }

    /// Returns once `server` counts as silent among `count` servers. That may be never.
    pub(crate) async fn confirmed(&self, server: &str, count: usize) {
        let mut answers = self.answers.subscribe();
        let majority = answers.wait_for(|answers| patience(answers, count).is_some()).await;
        let limit = majority.ok().and_then(|answers| patience(&answers, count));
        sleep(limit.unwrap_or(Duration::MAX)).await;
        if self.has_answered(server) {
            return std::future::pending().await;
        }
        self.silent.lock().insert(server.to_owned());
    }
}

/// Returns how much longer to wait for one of `count` servers, once a majority has given `answers`.
fn patience(answers: &BTreeMap<String, Duration>, count: usize) -> Option<Duration> {
    let slowest = answers.values().max().filter(|_| answers.len() > count / 2)?;
    Some(GRACE.max(*slowest * SLOWNESS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_given_up_only_if_a_majority_has_answered_much_sooner() {
        let after = |delays_ms: &[u64], count| {
            let answer = |delay: &u64| (delay.to_string(), Duration::from_millis(*delay));
            patience(&delays_ms.iter().map(answer).collect(), count)
        };
        assert_eq!(after(&[10, 20], 3), Some(GRACE));
        assert_eq!(after(&[10, 900], 3), Some(Duration::from_secs(9)));
        assert_eq!([after(&[10], 3), after(&[10], 2), after(&[10, 20], 4)], [None; 3]);
    }
}
