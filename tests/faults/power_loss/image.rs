//! Builds a possible disk image after a power cut: all synced data, any subset of the unsynced
//! sectors, and any prefix of each directory's unsynced changes. Real file systems guarantee more.

use std::collections::{BTreeMap, HashMap};
use std::fs::{DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::Path;

use super::trace::{Event, Node, Op};
use crate::support::seed::Random;

/// The unit of an atomic disk write, in bytes.
const SECTOR: u64 = 512;

#[derive(Clone, Default)]
struct Content {
    bytes: u64,
    sectors: BTreeMap<u64, Vec<u8>>,
}

impl Content {
    /// Writes data that lies within one sector.
    fn write(&mut self, offset: u64, data: &[u8]) {
        let sector = self.sectors.entry(offset / SECTOR).or_insert_with(|| vec![0; 512]);
        let start = usize::try_from(offset % SECTOR).unwrap();
        sector[start..start + data.len()].copy_from_slice(data);
    }

    fn resize(&mut self, bytes: u64) {
        if bytes < self.bytes {
            self.sectors.retain(|sector, _| sector * SECTOR < bytes);
            if let Some(last) = self.sectors.get_mut(&(bytes / SECTOR)) {
                last[usize::try_from(bytes % SECTOR).unwrap()..].fill(0);
            }
        }
        self.bytes = bytes;
    }
}

/// The start time of the last completed sync of each file and directory before the cut.
struct Durable(HashMap<Node, u64>);

impl Durable {
    fn at(cut: u64, events: &[Event]) -> Self {
        let mut since = HashMap::new();
        for event in events.iter().filter(|event| event.done <= cut) {
            if let Op::Sync(node) = event.op {
                let begun = since.entry(node).or_insert(0);
                *begun = event.started_at.max(*begun);
            }
        }
        Self(since)
    }

    fn holds(&self, node: Node, event: &Event) -> bool {
        self.0.get(&node).is_some_and(|since| event.done <= *since)
    }
}

/// Writes a possible image for a power cut at time `cut` to `into`.
pub(super) fn write(events: &[Event], cut: u64, random: &mut Random, into: &Path) {
    let durable = Durable::at(cut, events);
    let before: Vec<&Event> = events.iter().filter(|event| event.started_at <= cut).collect();
    let keep_percent = [0, 10, 50, 90, 100][usize::try_from(random.below(5)).unwrap()];
    let mut keeps = || random.below(100) < keep_percent;
    let mut files: HashMap<usize, Content> = HashMap::new();
    let mut loose: HashMap<usize, u64> = HashMap::new();
    for event in &before {
        match &event.op {
            Op::Write { file, offset, data } => {
                let is_durable = durable.holds(Node::File(*file), event);
                let content = files.entry(*file).or_default();
                let end = offset + data.len() as u64;
                if end > content.bytes && (is_durable || keeps()) {
                    content.bytes = end;
                }
                let mut at = 0;
                while at < data.len() {
                    let place = offset + at as u64;
                    let room = usize::try_from(SECTOR - place % SECTOR).unwrap();
                    let next = (at + room).min(data.len());
                    if is_durable || (place < content.bytes && keeps()) {
                        content.write(place, &data[at..next]);
                    }
                    at = next;
                }
            }
            Op::Resize { file, bytes } => {
                if durable.holds(Node::File(*file), event) || keeps() {
                    files.entry(*file).or_default().resize(*bytes);
                }
            }
            Op::Link { directory, .. }
            | Op::Unlink { directory, .. }
            | Op::Rename { directory, .. } => {
                if !durable.holds(Node::Directory(*directory), event) {
                    *loose.entry(*directory).or_default() += 1;
                }
            }
            Op::Sync(_) => {}
        }
    }
    // Keep a random prefix of each directory's unsynced changes.
    let mut kept: Vec<(usize, u64)> = loose.into_iter().collect();
    kept.sort_unstable();
    let mut kept: HashMap<usize, u64> =
        kept.into_iter().map(|(of, changes)| (of, random.below(changes + 1))).collect();
    let mut directories: HashMap<usize, BTreeMap<String, Node>> = HashMap::new();
    for event in &before {
        let (Op::Link { directory, .. }
        | Op::Unlink { directory, .. }
        | Op::Rename { directory, .. }) = &event.op
        else {
            continue;
        };
        if !durable.holds(Node::Directory(*directory), event) {
            let left = kept.get_mut(directory).unwrap();
            if *left == 0 {
                continue;
            }
            *left -= 1;
        }
        let names = directories.entry(*directory).or_default();
        match &event.op {
            Op::Link { name, node, .. } => drop(names.insert(name.clone(), *node)),
            Op::Unlink { name, .. } => drop(names.remove(name)),
            Op::Rename { from, to, .. } => {
                let node = names.remove(from).unwrap();
                names.insert(to.clone(), node);
            }
            _ => {}
        }
    }
    lay_out(&directories, &files, 0, into);
}

fn lay_out(
    directories: &HashMap<usize, BTreeMap<String, Node>>,
    files: &HashMap<usize, Content>,
    directory: usize,
    into: &Path,
) {
    DirBuilder::new().recursive(true).mode(0o700).create(into).unwrap();
    for (name, node) in directories.get(&directory).into_iter().flatten() {
        let path = into.join(name);
        match node {
            Node::Directory(below) => lay_out(directories, files, *below, &path),
            Node::File(file) => {
                let content = files.get(file).cloned().unwrap_or_default();
                let written = File::create(&path).unwrap();
                written.set_len(content.bytes).unwrap();
                for (sector, data) in &content.sectors {
                    let place = sector * SECTOR;
                    let left = usize::try_from(content.bytes.saturating_sub(place)).unwrap();
                    written.write_all_at(&data[..data.len().min(left)], place).unwrap();
                }
            }
        }
    }
}
