//! Result tables, with medians over the rounds.

use crate::timing::RunDuration;

/// The measurements of one scenario over all rounds.
pub(crate) struct Row {
    what: &'static str,
    hosts: usize,
    theirs: Vec<RunDuration>,
    ours: Vec<RunDuration>,
}

impl Row {
    pub(crate) fn new(what: &'static str, hosts: usize) -> Self {
        Self { what, hosts, theirs: Vec::new(), ours: Vec::new() }
    }

    /// Records one round.
    pub(crate) fn add(&mut self, theirs: RunDuration, ours: RunDuration) {
        self.theirs.push(theirs);
        self.ours.push(ours);
    }

    /// Prints the row. Its ratio is the median of the per-round ratios.
    pub(crate) fn print(self) {
        let wall = |took: &RunDuration| took.wall.as_secs_f64();
        let ratios = self.theirs.iter().zip(&self.ours);
        let ratios = ratios.map(|(theirs, ours)| wall(theirs) / wall(ours));
        println!(
            "| {:<24} | {:>5} | {:>6} | {:>9.2} | {:>9} | {:>8.2} | {:>8} | {:>5.1} |",
            self.what,
            self.hosts,
            self.ours.len(),
            median(self.theirs.iter().map(wall)),
            cpu(&self.theirs),
            median(self.ours.iter().map(wall)),
            cpu(&self.ours),
            median(ratios),
        );
    }
}

/// Prints the header of a table that compares `other` with this program.
pub(crate) fn head(other: &str) {
    println!(
        "| {:<24} | hosts | rounds | {other:>7} s |     CPU s |   ours s |    CPU s |     × |",
        "run"
    );
    println!(
        "|:-------------------------|------:|-------:|----------:|----------:|---------:|---------:|------:|"
    );
}

fn cpu(all: &[RunDuration]) -> String {
    let all: Option<Vec<f64>> = all.iter().map(|took| Some(took.cpu?.as_secs_f64())).collect();
    all.map_or_else(|| "-".to_owned(), |all| format!("{:.2}", median(all)))
}

fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => f64::NAN,
        n if n % 2 == 1 => values[n / 2],
        n => f64::midpoint(values[n / 2 - 1], values[n / 2]),
    }
}
