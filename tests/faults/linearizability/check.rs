//! The linearizability checker: each call must take effect at one point between its start and its
//! end.
//!
//! Every response contains its revision, so the order is known: by revision, with reads after the
//! write of the same revision. The checker verifies that this order agrees with real time and
//! explains every response.

use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use super::clients::{Call, CallOutcome, Event, KeyValueAt};

/// The values of one key by revision.
type KeyHistory = BTreeMap<i64, Option<String>>;

/// Returns a key's value at a revision.
fn at(story: Option<&KeyHistory>, revision: i64) -> KeyValueAt {
    let (revision, value) = story?.range(..=revision).next_back()?;
    value.clone().map(|value| (value, *revision))
}

/// Panics at the first response that is not linearizable. `events` are the writes as a watcher
/// received them.
pub(super) fn check(calls: &[Call], events: &[Event]) {
    let mut stories: HashMap<&str, KeyHistory> = HashMap::new();
    let mut written: HashMap<&str, i64> = HashMap::new();
    for (revision, key, value) in events {
        let story = stories.entry(key).or_default();
        assert_eq!(
            story.insert(*revision, value.clone()),
            None,
            "{key} has two events at revision {revision}"
        );
        if let Some(value) = value {
            let twice = written.insert(value, *revision);
            assert_eq!(twice, None, "{value} was written twice, the second time in {revision}");
        }
    }
    for call in calls {
        let story = stories.get(call.key.as_str());
        answer(call, story, &written);
    }
    clock(calls, &written);
}

/// Asserts that a response agrees with the revision order.
fn answer(call: &Call, story: Option<&KeyHistory>, written: &HashMap<&str, i64>) {
    match &call.heard {
        CallOutcome::Get { held, revision } => assert_eq!(*held, at(story, *revision), "{call:?}"),
        CallOutcome::Put { value, revision: Some(revision) } => {
            assert_eq!(written.get(value.as_str()), Some(revision), "{call:?}");
        }
        CallOutcome::Swap { before, value, outcome: Some((made, read, revision)) } => {
            let was = at(story, if *made { *revision - 1 } else { *revision });
            let is_same = was.as_ref().map_or(0, |(_, revision)| *revision) == *before;
            assert_eq!(*made, is_same, "{call:?}: it had {was:?}");
            if *made {
                assert_eq!(written.get(value.as_str()), Some(revision), "{call:?}");
            } else {
                assert_eq!(*read, was, "{call:?}");
            }
        }
        CallOutcome::Delete { outcome: Some((made, revision)) } => {
            let was = at(story, if *made { *revision - 1 } else { *revision });
            assert_eq!(*made, was.is_some(), "{call:?}: it had {was:?}");
        }
        _ => {}
    }
}

/// Returns a call's revision and whether the call created it. For a write without a response, the
/// revision comes from the events.
fn revision(call: &Call, written: &HashMap<&str, i64>) -> Option<(i64, bool)> {
    match &call.heard {
        CallOutcome::Get { revision, .. } => Some((*revision, false)),
        CallOutcome::Put { value, .. } | CallOutcome::Swap { value, outcome: None, .. } => {
            written.get(value.as_str()).map(|revision| (*revision, true))
        }
        CallOutcome::Swap { outcome: Some((made, _, revision)), .. } => Some((*revision, *made)),
        CallOutcome::Delete { outcome } => outcome.map(|(made, revision)| (revision, made)),
    }
}

/// Asserts that a call that started after another ended is also ordered after it.
fn clock(calls: &[Call], written: &HashMap<&str, i64>) {
    let known = calls.iter().filter_map(|call| revision(call, written).map(|of| (call, of)));
    let known: Vec<(&Call, (i64, bool))> = known.collect();
    // A write without a response may commit long after its client timed out.
    let has_answer = |call: &Call| {
        !matches!(
            call.heard,
            CallOutcome::Put { revision: None, .. }
                | CallOutcome::Swap { outcome: None, .. }
                | CallOutcome::Delete { outcome: None }
        )
    };
    let mut ended: Vec<(Instant, i64, &Call)> = known
        .iter()
        .filter(|(call, _)| has_answer(call))
        .map(|(call, (revision, _))| (call.ended, *revision, *call))
        .collect();
    ended.sort_by_key(|(ended, ..)| *ended);
    let mut begun = known;
    begun.sort_by_key(|(call, _)| call.started_at);
    let (mut ended, mut newest) = (ended.into_iter().peekable(), (0, None));
    for (call, (revision, is_write)) in begun {
        while let Some((_, revision, before)) =
            ended.next_if(|(ended, ..)| *ended < call.started_at)
        {
            if revision > newest.0 {
                newest = (revision, Some(before));
            }
        }
        let is_after = if is_write { revision > newest.0 } else { revision >= newest.0 };
        assert!(is_after, "{call:?} is before {:?}, which ended before it began", newest.1);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn call(start: Instant, (begun, ended): (u64, u64), heard: CallOutcome) -> Call {
        let at = |ms| start + Duration::from_millis(ms);
        Call { key: "k".to_owned(), started_at: at(begun), ended: at(ended), heard }
    }

    fn wrong(calls: &[Call], events: &[Event]) -> bool {
        std::panic::catch_unwind(|| check(calls, events)).is_err()
    }

    #[test]
    fn detects_non_linearizable_histories() {
        let start = Instant::now();
        let put = |value: &str, revision| CallOutcome::Put { value: value.to_owned(), revision };
        let get = |held: Option<(&str, i64)>, revision| CallOutcome::Get {
            held: held.map(|(value, revision)| (value.to_owned(), revision)),
            revision,
        };
        let event = |revision, value: &str| (revision, "k".to_owned(), Some(value.to_owned()));
        let events = [event(2, "a"), event(3, "b")];
        let writes =
            [call(start, (0, 10), put("a", Some(2))), call(start, (20, 30), put("b", Some(3)))];
        let with = |more: Call| [&writes[..], &[more]].concat();
        check(&with(call(start, (25, 35), get(Some(("a", 2)), 2))), &events);
        // A stale read, a lost write, a duplicated write and reordered writes.
        assert!(wrong(&with(call(start, (40, 50), get(Some(("a", 2)), 2))), &events));
        assert!(wrong(&writes, &events[..1]));
        assert!(wrong(&writes, &[event(2, "a"), event(3, "b"), event(4, "a")]));
        assert!(wrong(&writes, &[event(2, "b"), event(3, "a")]));
    }
}
