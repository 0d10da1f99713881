//! `copy` and `fetch` over SSH, beside rsync. Each run ends with a flush to the disk.

use std::path::Path;
use std::process::Command;

use serde_json::{Value as Json, json};

use crate::FACTORS;
use crate::cost::Cost;
use crate::playbooks::{boot, measure};
use crate::site::{Site, Tool};
use crate::table::Table;

const ROUNDS: usize = 3;

const SMALL_FILE_BYTES: usize = 4096;

/// The number of directories that hold the small files.
const DIRECTORIES: usize = 30;

/// Makes a first run hash its sources. They are then as old as users' files, whose hashes can be cached.
const FORGET_HASHES: &str = "find . -type f -size +1M -exec touch -a {} ';' -exec sleep 3 ';'";

pub fn run(table: &mut Table) {
    let site = boot();
    for factor in FACTORS {
        let count = 300 * factor;
        let names = (0..count).map(|number| format!("d{}/f{number}", number % DIRECTORIES));
        let files: Vec<_> = names.map(|name| (name, SMALL_FILE_BYTES)).collect();
        compare(&site, table, "files of 4 KiB", count, &files);
        let mib = 50 * factor;
        compare(&site, table, "MiB in one file", mib, &[("large".to_owned(), mib << 20)]);
    }
}

fn compare(site: &Site, table: &mut Table, unit: &str, size: usize, files: &[(String, usize)]) {
    let (source, fetched) = (site.path("source"), site.path("fetched"));
    for (name, bytes) in files {
        let mut content = vec![0_u8; *bytes];
        rand::fill(content.as_mut_slice());
        std::fs::create_dir_all(source.join(name).parent().expect("a parent")).expect("created");
        std::fs::write(source.join(name), content).expect("a file");
    }
    let (from, to) = (format!("{}/", source.display()), format!("{}/", fetched.display()));
    let copy = json!({"copy": {"src": from, "dest": "/srv/wide/"}});
    let clear = || {
        site.on_all("rm -rf /srv/wide");
        Cost::of(Command::new("sh").args(["-c", FORGET_HASHES]).current_dir(&source));
    };
    let rsync = site.rsync(&from, "HOST:/srv/wide/");
    alternate(site, table, (&format!("`copy`, {unit}"), size), &copy, &rsync, clear);
    let names: Vec<_> = files.iter().map(|(name, _)| name).collect();
    let fetch =
        json!({"src": "/srv/wide/{{ item }}", "dest": to.clone() + "{{ item }}", "flat": true});
    let fetch = json!({"fetch": fetch, "loop": names});
    let rsync = site.rsync("HOST:/srv/wide/", &to);
    alternate(site, table, (&format!("`fetch`, {unit}"), size), &fetch, &rsync, || {
        remove(&fetched);
        site.on_all(&format!("cd /srv/wide; {FORGET_HASHES}"));
    });
    // These are the files that `fetch` has got from rsync's copy, in the last round.
    Cost::of(Command::new("diff").arg("-r").args([&source, &fetched]));
    remove(&source);
}

/// Adds rows for a first run, which follows `clear`, and for one without changes.
fn alternate(
    site: &Site,
    table: &mut Table,
    (work, size): (&str, usize),
    task: &Json,
    rsync: &Command,
    clear: impl Fn(),
) {
    let flush = || Cost::of(Command::new("sync").arg("-f").arg(site.path(""))).seconds;
    let twice = |run: &dyn Fn() -> Cost| {
        clear();
        flush();
        [(); 2].map(|()| {
            let cost = run();
            Cost { seconds: cost.seconds + flush(), ..cost }
        })
    };
    let round = |_| {
        let peer = twice(&|| Cost::of(rsync));
        (twice(&|| measure(site, Tool::Ours, &json!({"tasks": [task]}))), peer)
    };
    let mut rounds: Vec<_> = (0..ROUNDS).map(round).collect();
    for (run, suffix) in ["", ", unchanged"].into_iter().enumerate() {
        let ratio = |(ours, peer): &([Cost; 2], [Cost; 2])| ours[run].seconds / peer[run].seconds;
        rounds.sort_by(|one, other| ratio(one).total_cmp(&ratio(other)));
        let (ours, peer) = rounds[ROUNDS / 2];
        table.add(&format!("{work}{suffix}"), size, ours[run], Some(("rsync", peer[run].seconds)));
    }
}

fn remove(directory: &Path) {
    if directory.exists() {
        std::fs::remove_dir_all(directory).expect("removed");
    }
}
