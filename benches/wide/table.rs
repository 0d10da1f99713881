//! Prints the rows, and ranks them.

use std::collections::BTreeMap;

use crate::cost::Cost;

/// The number of rows in each ranking.
const WORST_COUNT: usize = 8;

/// GNU time counts hundredths of a second, so less CPU time than this says nothing about growth.
const CPU_SECONDS_MIN: f64 = 0.02;

#[derive(Default)]
pub struct Table {
    /// The cost of each kind of work at its first size.
    usual: BTreeMap<String, Cost>,
    ratios: Vec<(f64, String)>,
    growths: Vec<(f64, String)>,
}

pub fn print_head(section: &str) {
    println!("\n| {section} | Size | s | CPU s | MiB | Requests | Peer | Peer s | Ratio |");
    println!("|:--|--:|--:|--:|--:|--:|:--|--:|--:|");
}

impl Table {
    /// Prints a row. `peer` has a name and seconds.
    pub fn add(&mut self, work: &str, size: usize, cost: Cost, peer: Option<(&str, f64)>) {
        let Cost { seconds, cpu_seconds, peak_mib, requests } = cost;
        let requests = if requests == 0 { String::new() } else { requests.to_string() };
        let comparison = peer.map_or("| |".to_owned(), |(name, theirs)| {
            self.ratios.push((seconds / theirs, format!("{work}, {size}, against {name}")));
            format!("{name} | {theirs:.2} | {:.2}", seconds / theirs)
        });
        println!(
            "| {work} | {size} | {seconds:.2} | {cpu_seconds:.2} | {peak_mib:.0} | {requests} | {comparison} |"
        );
        if let Some(usual) = self.usual.insert(work.to_owned(), cost) {
            let cpu = cpu_seconds / usual.cpu_seconds.max(CPU_SECONDS_MIN);
            self.growths.push((cpu.max(peak_mib / usual.peak_mib), work.to_owned()));
        }
    }

    pub fn print_worst(self) {
        for (title, mut rows) in
            [("Ratio to the peer", self.ratios), ("Growth of CPU time or memory", self.growths)]
        {
            rows.sort_by(|one, other| other.0.total_cmp(&one.0));
            println!("\n| Work | {title} |\n|:--|--:|");
            for (factor, work) in rows.iter().take(WORST_COUNT) {
                println!("| {work} | {factor:.2} |");
            }
        }
    }
}
