//! Tests against a model of hosts that executes steps, is interrupted after any of them and reboots
//! arbitrarily. Every run must converge.

use std::assert_matches;
use std::collections::BTreeMap;

use k3sup_rs_core::quorum::quorum;
use proptest::prelude::*;

use super::*;

const OLD: &str = "a";

/// One server of the model.
#[derive(Clone, Debug, Default)]
struct Server {
    fence: Option<Fence>,
    data: Option<DiskView>,
    aside: Vec<DiskView>,
    running: bool,
    /// Whether the server's configuration initializes a cluster.
    initializes_cluster: bool,
}

#[derive(Clone, Debug)]
struct RestoreModel {
    servers: BTreeMap<String, Server>,
    made: u64,
}

impl RestoreModel {
    /// Creates a model in which `data` marks the servers with data and `running` those whose node
    /// runs.
    fn new(data: &[bool], running: &[bool]) -> Self {
        let server = |number: usize, has: bool, runs: bool| {
            let disk = DiskView { cluster_id: OLD.into(), ..DiskView::default() };
            let data = has.then_some(disk);
            (format!("s{number}"), Server { running: runs && has, data, ..Server::default() })
        };
        let pairs = data.iter().zip(running).enumerate();
        Self { servers: pairs.map(|(n, (has, runs))| server(n, *has, *runs)).collect(), made: 0 }
    }

    fn observe(&self) -> Vec<RestoreServerState> {
        let observe = |(name, server): (&String, &Server)| RestoreServerState {
            name: name.clone(),
            reachable: true,
            fence: server.fence.clone(),
            disk: server.data.clone(),
            running: server.running,
            ready: server.running,
            aside: !server.aside.is_empty(),
        };
        self.servers.iter().map(observe).collect()
    }

    fn server(&mut self, name: &str) -> &mut Server {
        self.servers.get_mut(name).unwrap()
    }

    /// Starts the server's node, as a reboot does. A server without data joins any running server.
    fn reboot(&mut self, name: &str) {
        let found = self.servers.values().find(|server| server.running && server.data.is_some());
        let found = found.and_then(|server| server.data.clone());
        let server = self.server(name);
        if server.data.is_none() && server.fence.as_ref().is_some_and(Fence::is_open) {
            let joined = |disk: DiskView| DiskView { restore_id: None, ..disk };
            server.data = found.map(joined);
        }
        server.running =
            server.data.is_some() && !server.fence.as_ref().is_some_and(Fence::is_closed);
    }

    fn execute(&mut self, intent: &RestoreIntent, step: &RestoreStep) {
        match step {
            RestoreStep::Fence(name) => {
                self.server(name).fence =
                    Some(fence_of(intent, FenceStage::Closed, &Fence::default()));
            }
            RestoreStep::Stop(name) => self.server(name).running = false,
            RestoreStep::Reset(name) => {
                self.made += 1;
                let cluster_id = format!("new{}", self.made);
                self.stopped_and_fenced();
                let restore_id = Some(intent.id.clone());
                let server = self.server(name);
                let new = DiskView { cluster_id, restore_id, ..DiskView::default() };
                let old = server.data.replace(new);
                server.initializes_cluster = true;
                server.aside.extend(old);
            }
            RestoreStep::SetAside(name) => {
                let server = self.server(name);
                assert!(!server.running, "the node is still running");
                let old = server.data.take();
                server.aside.extend(old);
            }
            RestoreStep::BringBack(name) => {
                self.stopped_and_fenced();
                let server = self.server(name);
                server.data = server.aside.pop();
            }
            RestoreStep::Open(name) => {
                self.server(name).fence =
                    Some(fence_of(intent, FenceStage::Open, &Fence::default()));
            }
            RestoreStep::Start(name) => self.reboot(name),
            RestoreStep::Join => {
                self.join();
                if let Some(fence) = &mut self.server(&intent.first).fence {
                    fence.joined = true;
                }
            }
            RestoreStep::Finish(name) => self.server(name).fence = None,
        }
    }

    fn stopped_and_fenced(&self) {
        let held = |server: &Server| {
            !server.running && server.fence.as_ref().is_some_and(Fence::is_closed)
        };
        assert!(self.servers.values().all(held), "{self:?}");
    }

    /// Simulates `up`: servers with data start, and the others join them.
    fn join(&mut self) {
        let data: Vec<DiskView> = self.servers.values().filter_map(|s| s.data.clone()).collect();
        let cluster = data.first().expect("some server has data").cluster_id.clone();
        assert!(data.iter().all(|disk| disk.cluster_id == cluster), "two clusters: {self:?}");
        for server in self.servers.values_mut() {
            assert!(!server.fence.as_ref().is_some_and(Fence::is_closed), "fenced");
            let new = DiskView { cluster_id: cluster.clone(), ..DiskView::default() };
            server.data.get_or_insert(new);
            server.running = true;
            server.initializes_cluster = false;
        }
    }

    /// Asserts that two clusters never serve at once, and that no old data is lost.
    fn check(&self, before: &Self) {
        let mut running: BTreeMap<&str, usize> = BTreeMap::new();
        for server in self.servers.values().filter(|server| server.running) {
            if let Some(disk) = &server.data {
                *running.entry(disk.cluster_id.as_str()).or_default() += 1;
            }
        }
        let old = running.get(OLD).copied().unwrap_or(0);
        let voters = before.servers.values().filter(|server| server.data.is_some()).count();
        let fresh = running.keys().filter(|id| **id != OLD).count();
        assert!(fresh == 0 || old < quorum(voters.max(1)), "two clusters serve: {self:?}");
        assert!(fresh <= 1, "two new clusters: {self:?}");
        for (name, server) in &self.servers {
            let had = before.servers[name].data.is_some();
            let here = server.data.iter().chain(&server.aside);
            let kept = here.filter(|disk| disk.cluster_id == OLD).count();
            assert!(!had || kept == 1, "{name}'s old data: {self:?}");
        }
    }
}

/// An interrupted run.
#[derive(Clone, Debug)]
struct InterruptedRun {
    /// The number of steps that run before the interruption.
    steps: usize,
    /// The completion order of concurrent steps: lower numbers finish first.
    order: Vec<u8>,
    /// The servers that reboot after the interruption.
    reboots: Vec<bool>,
}

impl InterruptedRun {
    /// Returns a run that is not interrupted.
    fn none() -> Self {
        Self { steps: 200, order: vec![0; 5], reboots: Vec::new() }
    }

    /// Executes the steps, calling `after` after each one.
    fn run(&self, model: &mut RestoreModel, intent: &RestoreIntent, after: impl Fn(&RestoreModel)) {
        let mut left = self.steps;
        while left > 0 {
            let steps = next(intent, &model.observe()).unwrap();
            if steps.is_empty() {
                return;
            }
            let mut now: Vec<_> = self.order.iter().zip(next_batch(&steps)).collect();
            now.sort_by_key(|(turn, _)| **turn);
            now.truncate(left);
            left -= now.len();
            for (_, step) in now {
                model.execute(intent, step);
                after(model);
            }
        }
    }
}

/// Runs the operation to completion, with these interruptions.
fn drive(
    model: &mut RestoreModel,
    before: &RestoreModel,
    first: &RestoreIntent,
    cuts: &[InterruptedRun],
) {
    for cut in cuts.iter().chain([&InterruptedRun::none()]) {
        // A run after a crash resumes from the hosts' state, or else repeats the request.
        let mut intent =
            find_unfinished_intent(&model.observe(), "9").unwrap_or_else(|| first.clone());
        if first.operation == FenceOperation::Rollback {
            intent = rollback_intent(intent, &model.observe());
        }
        cut.run(model, &intent, |model| model.check(before));
        let names: Vec<String> = model.servers.keys().cloned().collect();
        for (name, reboot) in names.iter().zip(&cut.reboots) {
            if *reboot {
                model.reboot(name);
                model.check(before);
            }
        }
    }
}

fn intent(operation: FenceOperation, servers: usize, first: usize) -> RestoreIntent {
    RestoreIntent {
        id: "1-x".into(),
        operation,
        first: format!("s{first}"),
        cluster: None,
        servers: (0..servers).map(|n| format!("s{n}")).collect(),
    }
}

#[test]
fn a_restore_is_complete_although_a_ready_server_runs_no_store() {
    let mut model = RestoreModel::new(&[true, false], &[true, false]);
    let intent = intent(FenceOperation::Restore, 2, 0);
    InterruptedRun::none().run(&mut model, &intent, |_| {});
    model.server("s1").data = None;
    assert_eq!(next(&intent, &model.observe()), Ok(Vec::new()));
    model.server("s1").running = false;
    assert_eq!(next(&intent, &model.observe()), Ok(vec![RestoreStep::Join]));
}

fn cut(steps_max: usize) -> impl Strategy<Value = InterruptedRun> {
    (0..steps_max, any::<[u8; 5]>(), any::<[bool; 5]>()).prop_map(|(steps, order, reboots)| {
        InterruptedRun { steps, order: order.into(), reboots: reboots.into() }
    })
}

fn cuts() -> impl Strategy<Value = Vec<InterruptedRun>> {
    prop::collection::vec(cut(25), 0..6)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn interrupted_restore_converges_to_one_new_cluster(
        data in prop::collection::vec(any::<bool>(), 1..6),
        running in prop::collection::vec(any::<bool>(), 5),
        first in 0_usize..5,
        cuts in cuts(),
    ) {
        let before = RestoreModel::new(&data, &running);
        let mut model = before.clone();
        let intent = intent(FenceOperation::Restore, data.len(), first % data.len());
        drive(&mut model, &before, &intent, &cuts);
        // Repeating a completed operation under the same ID does nothing.
        prop_assert_eq!(next(&intent, &model.observe()), Ok(Vec::new()));
        prop_assert!(model.servers.values().all(|server| server.running && server.fence.is_none()));
        let ids: Vec<_> = model.servers.values().filter_map(|s| s.data.clone()).map(|d| d.cluster_id).collect();
        prop_assert!(ids.iter().all(|id| id == "new1"), "{ids:?}");
        prop_assert!(!model.servers.values().any(|server| server.initializes_cluster), "{model:?}");
    }

    #[test]
    fn rollback_from_any_step_restores_the_original_state(
        data in prop::collection::vec(any::<bool>(), 1..6),
        running in prop::collection::vec(any::<bool>(), 5),
        done in cut(40),
        cuts in cuts(),
    ) {
        let before = RestoreModel::new(&data, &running);
        let mut model = before.clone();
        let restore = intent(FenceOperation::Restore, data.len(), 0);
        done.run(&mut model, &restore, |_| {});
        let back = rollback_intent(restore, &model.observe());
        // The rollback marker must be on the hosts before anything is undone.
        drive(&mut model, &before, &back, &cuts);
        prop_assert_eq!(next(&back, &model.observe()), Ok(Vec::new()));
        let empty = !before.servers.values().any(|server| server.data.is_some());
        for (name, server) in &model.servers {
            prop_assert!(empty || !server.initializes_cluster, "{model:?}");
            let was = before.servers[name].data.is_some();
            prop_assert!(server.fence.is_none());
            if was {
                prop_assert_eq!(server.data.as_ref().unwrap().cluster_id.as_str(), OLD);
            }
        }
    }
}

#[test]
fn nothing_changes_before_all_are_fenced_and_stopped() {
    let model = RestoreModel::new(&[true, true, true], &[true, true, false]);
    let steps = next(&intent(FenceOperation::Restore, 3, 1), &model.observe()).unwrap();
    let reset = steps.iter().position(|step| matches!(step, RestoreStep::Reset(_))).unwrap();
    let (before, after) = steps.split_at(reset);
    let fences = before.iter().filter(|step| matches!(step, RestoreStep::Fence(_))).count();
    let stops = before.iter().filter(|step| matches!(step, RestoreStep::Stop(_))).count();
    assert_eq!((fences, stops, before.len()), (3, 2, 5));
    assert_eq!(after.iter().filter(|step| matches!(step, RestoreStep::SetAside(_))).count(), 2);
    assert_matches!(after.last(), Some(RestoreStep::Finish(_)));
}

#[test]
fn steps_of_one_kind_are_done_together() {
    let mut model = RestoreModel::new(&[true; 3], &[true; 3]);
    let intent = intent(FenceOperation::Restore, 3, 0);
    let mut sizes = Vec::new();
    while let now @ [_, ..] = next_batch(&next(&intent, &model.observe()).unwrap()) {
        sizes.push(now.len());
        for step in now {
            model.execute(&intent, step);
        }
    }
    // Fence, stop, reset, set aside, open, start, open, join, finish.
    assert_eq!(sizes, [3, 3, 1, 2, 1, 1, 2, 1, 3]);
}

#[test]
fn an_unreachable_server_stops_it_before_anything() {
    let mut seen = RestoreModel::new(&[true, true, true], &[true; 3]).observe();
    seen[2] = RestoreServerState { name: "s2".into(), ..RestoreServerState::default() };
    let halt = next(&intent(FenceOperation::Restore, 3, 0), &seen).unwrap_err();
    assert_eq!(halt, RestoreBlocker::Unreachable(vec!["s2".into()]));
}

#[test]
fn server_that_missed_the_restore_rejoins() {
    let mut seen = RestoreModel::new(&[true, true, true], &[true; 3]).observe();
    for host in &mut seen[..2] {
        let disk = host.disk.as_mut().unwrap();
        (disk.cluster_id, disk.supersedes) = ("new".into(), vec![OLD.into()]);
    }
    seen[2].running = false;
    seen[2].ready = false;
    seen[2].fence = Some(Fence {
        operation: FenceOperation::Superseded,
        restore_id: "5-superseded".into(),
        ..Fence::default()
    });
    assert!(!intent(FenceOperation::Restore, 3, 0).only_rejoins());
    let intent = find_unfinished_intent(&seen, "9").unwrap();
    assert!(intent.only_rejoins());
    assert_eq!(intent.servers, ["s2"]);
    let steps = next(&intent, &seen).unwrap();
    let s2 = || "s2".to_owned();
    let expected = [
        RestoreStep::Fence(s2()),
        RestoreStep::SetAside(s2()),
        RestoreStep::Open(s2()),
        RestoreStep::Join,
        RestoreStep::Finish(s2()),
    ];
    assert_eq!(steps, expected);
}
