//! Decides which outdated observations the next request repeats.
//!
//! Repeating a read ahead of its task saves a round trip. But a command outdates the reads of all tasks,
//! so repeating all of them after each command would take quadratic time.

use std::collections::{BTreeMap, HashMap};

use k3sup_rs_ansible::plan::reads_files;
use k3sup_rs_protocol::Read;

/// The reads of files that are repeated after a task with unknown effects.
const WINDOW_MIN: usize = 48;

#[derive(Default)]
pub(super) struct StaleReads {
    /// The order in which the reads were first made, which is that of their tasks.
    positions: HashMap<Read, usize>,
    files: BTreeMap<usize, Read>,
    others: BTreeMap<usize, Read>,
    /// The position of the last stale read that a task has asked for.
    cursor: usize,
    /// How often the window has doubled since the last task with unknown effects.
    doublings: u32,
}

impl StaleReads {
    /// Notes that `read` has a result.
    pub(super) fn refresh(&mut self, read: &Read) {
        let position = self.position(read);
        self.files.remove(&position);
        self.others.remove(&position);
    }

    pub(super) fn insert(&mut self, read: &Read) {
        let position = self.position(read);
        let reads = if reads_files(read) { &mut self.files } else { &mut self.others };
        reads.insert(position, read.clone());
    }

    /// Notes that all observations have become outdated at once, as they may again soon.
    pub(super) fn narrow(&mut self) {
        self.doublings = 0;
    }

    pub(super) fn take_all(&mut self) -> Vec<Read> {
        let files = std::mem::take(&mut self.files);
        std::mem::take(&mut self.others).into_values().chain(files.into_values()).collect()
    }

    /// Takes the reads that are to accompany the `needed` ones.
    pub(super) fn take_next(&mut self, needed: &[Read]) -> Vec<Read> {
        let positions = needed.iter().filter_map(|read| self.positions.get(read).copied());
        let first_stale = positions.filter(|position| self.files.contains_key(position)).min();
        self.cursor = first_stale.unwrap_or(self.cursor);
        let files = self.next_files();
        for read in &files {
            self.refresh(read);
        }
        self.doublings += u32::from(!self.files.is_empty());
        std::mem::take(&mut self.others).into_values().chain(files).collect()
    }

    /// Returns the reads of files that the next tasks will probably need.
    pub(super) fn next_files(&self) -> Vec<Read> {
        let window = WINDOW_MIN.saturating_mul(2_usize.saturating_pow(self.doublings));
        let reads = self.files.range(self.cursor..).chain(self.files.range(..self.cursor));
        reads.take(window).map(|(_, read)| read.clone()).collect()
    }

    fn position(&mut self, read: &Read) -> usize {
        let next = self.positions.len();
        *self.positions.entry(read.clone()).or_insert(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outdated(count: usize) -> (StaleReads, Vec<Read>) {
        let read = |index| Read::Directory { path: format!("/{index}") };
        let (mut stale, reads) = (StaleReads::default(), Vec::from_iter((0..count).map(read)));
        for read in &reads {
            stale.insert(read);
        }
        (stale, reads)
    }

    #[test]
    fn a_command_before_each_task_repeats_a_fixed_number_of_reads() {
        let (mut stale, reads) = outdated(1000);
        for read in &reads {
            let repeated = stale.take_next(std::slice::from_ref(read));
            assert_eq!((repeated.first(), repeated.len()), (Some(read), WINDOW_MIN));
            for read in &repeated {
                stale.insert(read);
            }
            stale.narrow();
        }
    }

    #[test]
    fn many_tasks_after_one_command_take_few_requests() {
        let (mut stale, reads) = outdated(1000);
        let (mut fresh, mut requests) = (0, 0);
        while fresh < reads.len() {
            fresh += stale.take_next(&reads[fresh..=fresh]).len();
            requests += 1;
        }
        assert_eq!(requests, 5);
    }
}
