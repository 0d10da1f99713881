//! Runs `etcdctl check perf --load=l` against the built-in node and etcd (both stand-alone, without
//! TLS), and against a no-op server. The no-op server shows the most that the client can send on
//! this machine, which is the limit for any server.
//!
//! The client takes one request every 125 µs from a token bucket of size one (etcd
//! `etcdctl/ctlv3/command/check.go`), so it never makes up for a late wake-up. Its reported
//! throughput therefore depends as much on the cores that it shares with the server as on the
//! server.
//!
//! Run `cargo bench --bench check [-- ROUNDS]` with etcd 3.5 and etcdctl in PATH. A round takes
//! three minutes.

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stdout,
    clippy::cast_precision_loss,
    reason = "benchmarks fail by panicking, and print their results"
)]

#[path = "../store/cluster.rs"]
mod cluster;
#[allow(dead_code, reason = "this benchmark needs only the service")]
#[path = "../store/no_op.rs"]
mod no_op;

use std::net::TcpStream;
use std::process::Command;

use cluster::{ETCDCTL_DEFAULT, wait};
use k3sup_rs_store::rpc::pb::etcdserverpb as pb;
use no_op::NoOpKv;

fn main() {
    // Cargo adds `--bench`.
    let rounds = std::env::args().skip(1).find_map(|word| word.parse().ok()).unwrap_or(1);
    for round in 1..=rounds {
        let ceiling = instant();
        println!("round {round}: answers at once  {ceiling:>5} puts/s");
        let mut ours = Command::new(env!("CARGO_BIN_EXE_k3sup-rs"));
        ours.arg("etcd");
        for (name, command) in [("k3sup-rs", ours), ("etcd", Command::new("etcd"))] {
            let puts = member(command);
            let part = puts as f64 / ceiling as f64;
            println!("round {round}: {name:<15}  {puts:>5} puts/s, {part:.2} of that");
        }
    }
}

/// Returns the puts per second that a member achieves.
fn member(mut command: Command) -> u64 {
    command.args(["--log-level", "error"]);
    let _member = cluster::alone(command);
    check_perf()
}

/// Returns the puts per second that the no-op server achieves.
fn instant() -> u64 {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let service = pb::kv_server::KvServer::new(NoOpKv);
    let server = tonic::transport::Server::builder().tcp_nodelay(true).add_service(service);
    runtime.spawn(server.serve(ETCDCTL_DEFAULT.parse().expect("an address")));
    wait("the server to listen", || TcpStream::connect(ETCDCTL_DEFAULT).is_ok());
    // The server stops when the runtime is dropped.
    check_perf()
}

/// Runs the check and returns the reported throughput.
fn check_perf() -> u64 {
    let check = ["check", "perf", "--load=l"];
    let output = Command::new("etcdctl").env("ETCDCTL_API", "3").args(check).output();
    let output = output.expect("etcdctl is in PATH");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let rate = stdout
        .split("hroughput")
        .nth(1)
        .and_then(|rest| rest.split_whitespace().find_map(|word| word.parse().ok()));
    rate.expect("a throughput")
}
