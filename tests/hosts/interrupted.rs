//! Operations during which a host loses power or its network link. Running them again must give the
//! same result as an uninterrupted run.
//!
//! A printed seed selects the faults. `K3SUP_TEST_SEED` repeats a run, and `K3SUP_TEST_DISTURBED`
//! sets the number of faults (docs/internals/testing.md).

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use k3sup_rs_node::node::snapshots::inspect::inspect;

use crate::fleet::{Fleet, MachineSpec};
use crate::invariants::{
    assert_agreed, assert_up_changes_nothing, in_a_thread, wait_until_healthy,
};
use crate::machines::Login;
use crate::support::cluster::{WriteLog, Writer};
use crate::support::seed::Random;
use crate::support::{build, leader, shown, wait_for};

const HOSTS: [MachineSpec; 3] =
    [("server1", 11, Login::Root), ("server2", 12, Login::Free), ("server3", 13, Login::Password)];

const SERVERS: [&str; 3] = ["server1", "server2", "server3"];

const OPERATIONS: [&str; 4] = ["upgrade", "replace", "restore", "recover"];

/// The default number of faults: one for each operation.
const POINTS: usize = 4;

/// A different product version with the same string length.
const NEXT: &str = "0.3.0";

/// The maximum number of retries. Each may encounter a host that is still booting.
const RUNS: usize = 6;

/// The fault that is injected into a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HostFault {
    /// The host loses power and then boots again.
    Power,
    /// The host is disconnected and then reconnected.
    Link,
}

/// The operation to interrupt, and the time and kind of the fault.
#[derive(Debug)]
struct FaultPoint {
    operation: &'static str,
    /// The number of completed steps to wait for in the output.
    steps: usize,
    /// An additional delay after those steps.
    pause: Duration,
    fault: HostFault,
    victim: &'static str,
    /// The duration of the outage, unless the run ends earlier.
    outage: Duration,
}

struct InterruptionTest {
    fleet: Fleet,
    random: Random,
    /// Two builds of the same version, so that there is always another one to upgrade to.
    builds: [PathBuf; 2],
    round: usize,
    upgrades: usize,
    /// The writes that must survive.
    written: Vec<WriteLog>,
}

#[test]
#[ignore = "needs root and systemd-nspawn: run `cargo xtask test`"]
fn operations_complete_after_a_power_or_link_failure() {
    in_a_thread(|| {
        let mut fleet = Fleet::boot(&HOSTS);
        fleet.network.enter();
        fleet.groups.insert("servers", SERVERS.map(str::to_owned).to_vec());
        let builds = ["k3sup-rs-a", "k3sup-rs-b"].map(|name| fleet.network.dir.path().join(name));
        build::of_version(fleet.binary(), NEXT, &builds[0]);
        let mut other = std::fs::read(&builds[0]).unwrap();
        other.extend_from_slice(b"another build");
        std::fs::copy(&builds[0], &builds[1]).unwrap();
        std::fs::write(&builds[1], other).unwrap();
        fleet.use_build(&builds[0]);
        fleet.ok("up", &["--yes"]);
        let asked = std::env::var("K3SUP_TEST_DISTURBED").ok().and_then(|count| count.parse().ok());
        let points: usize = asked.unwrap_or(POINTS);
        let random = Random::new();
        let mut bench =
            InterruptionTest { fleet, random, builds, round: 0, upgrades: 0, written: Vec::new() };
        for number in 0..points {
            let point = bench.point(OPERATIONS[number % OPERATIONS.len()]);
            eprintln!("{}/{points}: {point:?}", number + 1);
            bench.disturb(&point);
        }
    });
}

impl InterruptionTest {
    fn point(&mut self, operation: &'static str) -> FaultPoint {
        // The number of steps in an uninterrupted run.
        let most = match operation {
            "upgrade" => 20,
            "replace" => 6,
            _ => 17,
        };
        let steps = usize::try_from(self.random.below(most)).unwrap();
        let blow = if self.random.below(2) == 0 { HostFault::Power } else { HostFault::Link };
        let victim = SERVERS[usize::try_from(self.random.below(3)).unwrap()];
        let pause = self.random.upto(Duration::from_secs(2));
        let away = self.random.upto(Duration::from_secs(12));
        FaultPoint { operation, steps, pause, fault: blow, victim, outage: away }
    }

    /// Starts a client that writes through all servers.
    fn writer(&self, prefix: &str) -> Writer {
        let writer = Writer::over(self.fleet.store(&SERVERS), prefix);
        writer.wait_for_more(10);
        writer
    }

    fn disturb(&mut self, point: &FaultPoint) {
        self.round += 1;
        let before = assert_agreed(&self.fleet);
        let writer = self.writer(&format!("round{}", self.round));
        let (args, snapshot) = self.prepare(point.operation);
        // A restore discards concurrent writes, so stop the client first.
        let writer = match snapshot {
            Some(_) => {
                writer.wait_for_more(10);
                self.written.push(writer.stop());
                None
            }
            None => Some(writer),
        };
        let over = self.run_with_fault(&args, point);
        if !over {
            self.retry_until_success(&args, point.operation);
        }
        let after = assert_agreed(&self.fleet);
        assert_eq!(
            after != before,
            matches!(point.operation, "restore" | "recover"),
            "only restore and recover change the cluster ID"
        );
        if let Some(writer) = writer {
            writer.wait_for_more(10);
            self.written.push(writer.stop());
        }
        self.check(point.operation, snapshot);
    }

    /// Prepares an operation. Returns its arguments and, for a restore, the snapshot's revision.
    fn prepare(&mut self, operation: &str) -> (Vec<String>, Option<i64>) {
        match operation {
            "upgrade" => {
                self.upgrades += 1;
                let to = self.builds[self.upgrades % 2].to_str().unwrap().to_owned();
                (vec!["upgrade".to_owned(), "--to".to_owned(), to], None)
            }
            "replace" => {
                // The replaced node is chosen independently of the fault's victim.
                let node = SERVERS[usize::try_from(self.random.below(3)).unwrap()];
                eprintln!("  replace {node}");
                (vec!["replace".to_owned(), node.to_owned()], None)
            }
            "restore" => {
                let (path, revision) = self.snapshot();
                (vec!["restore".to_owned(), "--snapshot".to_owned(), path], Some(revision))
            }
            _ => {
                self.lose_quorum();
                (vec!["recover".to_owned()], None)
            }
        }
    }

    /// Asserts that all writes survived and that the hosts are in the expected state.
    fn check(&mut self, operation: &str, snapshot: Option<i64>) {
        let store = self.fleet.store(&SERVERS);
        let (_, pairs) = wait_for("a read", || store.all().ok());
        if let (Some(revision), Some(last)) = (snapshot, self.written.pop()) {
            last.assert_state_of(revision, &pairs);
        }
        self.written.iter().for_each(|written| written.assert_all_in(&pairs));
        if operation == "upgrade" {
            let to = std::fs::read(&self.builds[self.upgrades % 2]).unwrap();
            for server in SERVERS {
                let binary = self.fleet.machine(server).root.join("usr/local/bin/k3sup-rs");
                assert!(std::fs::read(binary).unwrap() == to, "{server} has another binary");
            }
            // `up` installs its own build, so switch to the new one.
            let build = self.builds[self.upgrades % 2].clone();
            self.fleet.use_build(&build);
        }
        assert_up_changes_nothing(&self.fleet);
    }

    /// Saves a snapshot on the control node, and returns its path and revision.
    fn snapshot(&self) -> (String, i64) {
        let path = self.fleet.network.dir.path().join(format!("snapshot{}", self.round));
        let bytes = wait_for("a snapshot", || self.fleet.store(&SERVERS).snapshot().ok());
        std::fs::write(&path, bytes).unwrap();
        let view = inspect(&path).unwrap();
        assert_eq!(view.problem, None);
        (path.to_str().unwrap().to_owned(), view.revision)
    }

    /// Deletes the data of all servers except the leader.
    fn lose_quorum(&mut self) {
        let leads = leader(&wait_until_healthy(&self.fleet));
        let others = SERVERS.iter().filter(|server| **server != leads);
        for server in others.clone() {
            self.fleet.switch_off(server);
            std::fs::remove_dir_all(self.fleet.data(server)).unwrap();
        }
        others.clone().for_each(|server| self.fleet.switch_on(server));
        others.for_each(|server| self.fleet.network.wait_for_logins(self.fleet.machine(server)));
    }

    /// Runs the operation and injects the fault. Returns true if the operation still succeeded.
    fn run_with_fault(&mut self, args: &[String], point: &FaultPoint) -> bool {
        let inventory = self.fleet.inventory();
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let args = [&args[..], &["-i", &inventory, "--yes", "-v"]].concat();
        let mut command = self.fleet.command(&args);
        let log = self.fleet.network.dir.path().join("disturbed.log");
        command.stdout(Stdio::piped()).stderr(std::fs::File::create(&log).unwrap());
        let mut child = command.spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let (mut seen, mut output_text) = (0, Vec::new());
        for line in lines.by_ref().map_while(Result::ok) {
            seen += usize::from(line.starts_with("* ") || line.starts_with("changed"));
            output_text.push(line);
            if seen >= point.steps {
                break;
            }
        }
        // Keep reading the output during the fault.
        let rest = std::thread::spawn(move || lines.map_while(Result::ok).collect::<Vec<_>>());
        std::thread::sleep(point.pause);
        match point.fault {
            HostFault::Power => self.fleet.switch_off(point.victim),
            HostFault::Link => self.fleet.network.cable(self.fleet.machine(point.victim), false),
        }
        let started = std::time::Instant::now();
        while started.elapsed() < point.outage && child.try_wait().unwrap().is_none() {
            std::thread::sleep(Duration::from_millis(50));
        }
        match point.fault {
            HostFault::Power => self.fleet.switch_on(point.victim),
            HostFault::Link => self.fleet.network.cable(self.fleet.machine(point.victim), true),
        }
        let status = child.wait().unwrap();
        output_text.extend(rest.join().unwrap());
        let after = output_text
            .iter()
            .rev()
            .find(|line| line.starts_with("TASK") || line.starts_with("* "));
        eprintln!("  hit after {seen} steps, ended with {:?} at {after:?}", status.code());
        if !status.success() {
            let errors = std::fs::read_to_string(log).unwrap();
            errors.lines().take(4).for_each(|line| eprintln!("  {line}"));
            assert_ne!(status.code(), None, "it crashed");
            assert_ne!(status.code(), Some(101), "it panicked");
        }
        let victim = self.fleet.machine(point.victim);
        if point.operation == "recover" {
            self.fleet.network.wait_for_logins(victim);
        } else {
            self.fleet.network.wait(victim);
        }
        status.success()
    }

    /// Retries the command until it succeeds. A restore that has started is resumed.
    fn retry_until_success(&mut self, args: &[String], operation: &str) {
        for run in 1..=RUNS {
            let fenced = SERVERS
                .iter()
                .any(|server| self.fleet.data(server).join("server/fence.json").exists());
            let resume = ["restore".to_owned(), "--resume".to_owned()];
            let args = if operation == "restore" && fenced { &resume[..] } else { args };
            let args: Vec<&str> = args.iter().map(String::as_str).collect();
            let inventory = self.fleet.inventory();
            let output = self.fleet.run(&[&args[..], &["-i", &inventory, "--yes"]].concat());
            if output.status.success() {
                return;
            }
            let output_text = shown(&output);
            assert!(run < RUNS, "the operation still fails after all retries: {output_text}");
            // A cluster that has regained quorum needs no recovery.
            if operation == "recover"
                && ["which is a quorum", "the cluster has quorum"]
                    .iter()
                    .any(|words| output_text.contains(words))
            {
                return;
            }
            let errors = String::from_utf8_lossy(&output.stderr).into_owned();
            eprintln!("  again, run {run}: {:?}", output.status.code());
            errors.lines().take(4).for_each(|line| eprintln!("  {line}"));
        }
    }
}
