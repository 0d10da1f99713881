//! Result tables, with medians over the rounds.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::site::Tool;
use crate::statistics::median;

/// The durations of one scenario, by tool and round.
#[derive(Default)]
pub struct Row(BTreeMap<Tool, Vec<f64>>);

impl Row {
    /// Records one run.
    pub fn add(&mut self, tool: Tool, took: Duration) {
        self.0.entry(tool).or_default().push(took.as_secs_f64());
    }

    /// Prints each tool's median, and how many times as fast as each of `peers` this program is.
    /// A ratio is the median of the per-round ratios.
    pub fn print(&self, label: &str, peers: &[Tool]) {
        let ours = &self.0[&Tool::Ours];
        let seconds = |tool: &Tool| format!("{:.2}", median(self.0[tool].iter().copied()));
        let ratio = |peer: &Tool| {
            let ratios = self.0[peer].iter().zip(ours).map(|(theirs, ours)| theirs / ours);
            format!("{:.2}", median(ratios))
        };
        let seconds = peers.iter().chain(&[Tool::Ours]).map(seconds);
        let cells: Vec<String> = seconds.chain(peers.iter().map(ratio)).collect();
        println!("| {label} | {} |", cells.join(" | "));
    }
}

/// Prints the header of a table that compares `peers` with this program.
pub fn head(peers: &[Tool]) {
    let seconds = peers.iter().chain(&[Tool::Ours]).map(|tool| format!("{} s", tool.name()));
    let ratios = peers.iter().map(|peer| format!("× {}", peer.name()));
    let cells: Vec<String> = seconds.chain(ratios).collect();
    println!("| Run | {} |\n|:--|{}", cells.join(" | "), "--:|".repeat(cells.len()));
}
