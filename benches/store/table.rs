//! The result table, with medians over the rounds.

use std::time::Duration;

use super::cluster::Transport;
use super::load::LoadResult;
use super::statistics::median;

/// The measurements of one round.
pub(crate) struct Round {
    pub(crate) measured: LoadResult,
    /// CPU time of all members together.
    pub(crate) cpu: Duration,
    /// CPU time of the load generator.
    pub(crate) generator_cpu: Duration,
    /// Bytes that all members had written to the disk.
    pub(crate) written: u64,
}

impl Round {
    fn per_second(&self) -> f64 {
        self.measured.per_second
    }

    fn written_per_op(&self) -> f64 {
        self.written as f64 / self.measured.count as f64
    }

    fn cpu_per_op(&self) -> f64 {
        self.cpu.as_secs_f64() * 1e6 / self.measured.count as f64
    }

    fn generator_cpu_per_op(&self) -> f64 {
        self.generator_cpu.as_secs_f64() * 1e6 / self.measured.count as f64
    }
}

/// Prints the table header.
pub(crate) fn head() {
    let store = "   ops/s |  p50 ms |  p99 ms | CPU µs/op | disk B/op | generator µs/op";
    let header = format!(
        "| work  | TLS | members | clients |{store} | etcd{store} | no-op ops/s | CPU µs/op \
         | generator µs/op | ops × | p50 × | p99 × | CPU × | no-op ops × |"
    );
    let rule: String = header.chars().map(|c| if c == '|' { c } else { '-' }).collect();
    println!("{header}\n{rule}");
}

/// Prints the row for one workload. A cluster that was not measured has no rounds.
pub(crate) fn row(
    work: &str,
    transport: Transport,
    members: usize,
    clients: usize,
    [ours, etcd, no_op]: &[Vec<Round>; 3],
) {
    let ratio = |rounds: &[Round], of: fn(&Round) -> f64| {
        median(rounds.iter().zip(etcd).map(|(round, etcd)| of(round) / of(etcd)))
    };
    let of_no_op = |what: fn(&Round) -> f64| median(no_op.iter().map(what));
    println!(
        "| {work:<5} | {:<3} | {members:>7} | {clients:>7} | {} |     {} | {:>11.0} | {:>9.0} \
         | {:>15.0} | {:>5.2} | {:>5.2} | {:>5.2} | {:>5.2} | {:>11.2} |",
        if transport == Transport::MutualTls { "yes" } else { "no" },
        cells(ours),
        cells(etcd),
        of_no_op(Round::per_second),
        of_no_op(Round::cpu_per_op),
        of_no_op(Round::generator_cpu_per_op),
        ratio(ours, Round::per_second),
        ratio(ours, |round| round.measured.p50.as_secs_f64()),
        ratio(ours, |round| round.measured.p99.as_secs_f64()),
        ratio(ours, Round::cpu_per_op),
        ratio(no_op, Round::per_second),
    );
}

fn cells(rounds: &[Round]) -> String {
    let of = |what: fn(&Round) -> f64| median(rounds.iter().map(what));
    format!(
        "{:>7.0} | {:>7.2} | {:>7.2} | {:>9.0} | {:>9.0} | {:>15.0}",
        of(Round::per_second),
        of(|round| round.measured.p50.as_secs_f64() * 1e3),
        of(|round| round.measured.p99.as_secs_f64() * 1e3),
        of(Round::cpu_per_op),
        of(Round::written_per_op),
        of(Round::generator_cpu_per_op),
    )
}
