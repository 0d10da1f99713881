//! A property test that compares the store with a naive model.

mod commands;
mod model;

use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;

use self::commands::{is_undefined_in_etcd, some_command, some_query, some_range};
use self::model::Model;
use super::transfers::{StoredRecords, assert_equal, store};
use super::*;
use crate::store::mvcc::contains;
use crate::store::types::Event;
use crate::store::watch::{Delivery, WatchRequest, WatchStream};

/// A watcher with its range, start revision and received events.
struct TestWatcher {
    stream: WatchStream,
    range: KeyRange,
    start: Revision,
    received: Vec<Event>,
    is_cancelled: bool,
}

impl TestWatcher {
    fn pull(&mut self, bytes_max: usize) {
        while let Some(delivery) = self.stream.next_batch(bytes_max) {
            match delivery {
                Delivery::Events { events, .. } => {
                    self.received.extend(events.iter().map(|event| event.event().clone()));
                }
                Delivery::Compacted { .. } => self.is_cancelled = true,
            }
        }
    }
}

/// Asserts that a watcher received the model's events. As in etcd, compaction may remove previous
/// pairs, and changes that were overwritten in the same revision.
fn assert_received(watched: &TestWatcher, model: &Model) {
    let expected: Vec<_> = model
        .changes
        .iter()
        .filter(|event| event.kv.mod_revision >= watched.start)
        .filter(|event| contains(&watched.range, &event.kv.key))
        .collect();
    let mut received = watched.received.iter().peekable();
    for (index, expected_now) in expected.iter().enumerate() {
        let (kind, kv) = (expected_now.kind, &expected_now.kv);
        let Some(event) = received.next_if(|event| (event.kind, &event.kv) == (kind, kv)) else {
            let is_followed = expected[index + 1..]
                .iter()
                .any(|later| (&later.kv.key, later.kv.mod_revision) == (&kv.key, kv.mod_revision));
            let is_compacted = kv.mod_revision <= model.compact_revision;
            assert!(is_followed && is_compacted, "{expected_now:?} {:?}", watched.received);
            continue;
        };
        if event.prev_kv.is_some() {
            assert_eq!(event.prev_kv, expected_now.prev_kv);
        }
    }
    assert_eq!(received.next(), None);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    #[ignore = "slow: run `cargo xtask test`"]
    fn the_store_answers_as_the_model_does(
        commands in vec(some_command(), 1..40),
        queries in vec(some_query(), 1..8),
        watches in vec((some_range(), 0..40_usize, 0..3_i64), 0..4),
        trims in vec(0..4_usize, 40),
        bytes_max in 1..200_usize,
    ) {
        let mut model = Model::new();
        let mut bench = TestState::new();
        let mut watched: Vec<TestWatcher> = Vec::new();
        let mut stored = StoredRecords::new();
        store(&mut stored, bench.state.take_all());
        for (step, command) in commands.iter().filter(|command| !is_undefined_in_etcd(command)).enumerate() {
            prop_assert_eq!(bench.apply(command.clone()), model.apply(command), "{:?}", command);
            prop_assert_eq!(bench.state.revision(), model.revision);
            bench.state.trim(trims[step % trims.len()]);
            for (range, at, back) in &watches {
                let start = (model.revision - back).max(model.compact_revision).max(1);
                let request =
                    WatchRequest { range: range.clone(), start_revision: start, ..WatchRequest::default() };
                let mut stream = bench.state.watch_stream();
                if *at == step && stream.subscribe(request).is_ok() {
                    let range = range.clone();
                    watched.push(TestWatcher { stream, range, start, received: vec![], is_cancelled: false });
                }
            }
            // Some watchers pull all the time, some fall behind.
            for watched in watched.iter_mut().step_by(2) {
                watched.pull(bytes_max);
            }
            if step % 5 == 0 {
                store(&mut stored, bench.state.take_dirty().unwrap());
                assert_equal(&State::import(stored.clone()).unwrap(), &bench.state);
            }
        }
        for query in &queries {
            prop_assert_eq!(bench.range(query), model.range(query, model.revision), "{:?}", query);
        }
        for watched in &mut watched {
            watched.pull(bytes_max);
            if !watched.is_cancelled {
                assert_received(watched, &model);
            }
        }
        let exported: Vec<_> = bench.state.export()
            .map(|record| record.map(|record| (record.key, record.value.unwrap())).unwrap())
            .collect();
        let imported = Arc::new(State::import(exported).unwrap());
        assert_equal(&imported, &bench.state);
    }
}
