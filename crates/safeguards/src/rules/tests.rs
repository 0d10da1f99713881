//! Tests of whole rules, on an inventory and the answers of its hosts. Nothing is contacted.

use k3sup_rs_cluster::change_plan::SettingChange;
use k3sup_rs_core::observed::Observed;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::{Inventory, InventoryRequest};
use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_protocol::{
    ApiAnswer, ApiBody, ApiQuery, DrainObstacles, HostError, MovingHostPath, PathFacts, PathKind,
    Read, ReadResult,
};
use k3sup_rs_runner::{Job, Library, Options, reach};
use serde_json::json;

use super::judge::{conclude, first_answers};
use super::*;
use crate::preview::{Offline, assume_facts};
use crate::{BUILT_INS, policy};

/// The result of a read on any host, or of a query.
pub(super) type Answer = Result<ReadResult, HostError>;

/// Applies `judge` to the working K3s servers `s1` and `s2`, which have the inventory variables `vars`.
pub(super) fn apply(
    judge: Judge,
    intent: &Intent,
    vars: &str,
    of_host: impl Fn(&str, &Read) -> Answer,
    of_api: impl Fn(&ApiQuery) -> Answer,
) -> Vec<Problem> {
    apply_to(Distribution::K3s, judge, intent, vars, of_host, of_api)
}

/// Like [`apply`], for servers of `distribution`.
pub(super) fn apply_to(
    distribution: Distribution,
    judge: Judge,
    intent: &Intent,
    vars: &str,
    of_host: impl Fn(&str, &Read) -> Answer,
    of_api: impl Fn(&ApiQuery) -> Answer,
) -> Vec<Problem> {
    let choice = if distribution == Distribution::K3s { "distribution: k3s, " } else { "" };
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("inventory.yaml");
    let text = format!("servers: {{hosts: {{s1: , s2: }}, vars: {{{choice}{vars}}}}}");
    std::fs::write(&path, text).unwrap();
    let sources = vec![path.display().to_string()];
    let inventory =
        Inventory::read(InventoryRequest { sources, ..InventoryRequest::default() }).unwrap();
    assert_eq!(inventory.distribution, distribution);
    let job = Job {
        playbook: "",
        library: Library::built_in(&BUILT_INS),
        fleet: reach::fleet(&inventory, Secret::default()),
        options: Options::default(),
        connector: &Offline,
        id: String::new(),
        stamp: String::new(),
        journal: None,
        interrupted: std::sync::Arc::default(),
    };
    let mut events = Vec::new();
    let mut run = policy::new_run(job, &mut events).unwrap();
    assume_facts(&mut run, "s1", "systemd");
    for host in &mut run.hosts {
        let view = ClusterView { ready: true, ..ClusterView::default() };
        let read = run.cluster.locations[host.name()].cluster_read();
        host.host_state.insert(read, Ok(ReadResult::Cluster(Some(view.into()))));
    }
    let mut answers = first_answers(&run, intent);
    loop {
        let observation = Observation::new(&run, &answers);
        let verdict = judge(intent, &observation);
        let gaps = observation.into_gaps();
        if gaps.reads.is_empty() && gaps.queries.is_empty() {
            return conclude(&Rule::new("it", judge), intent, verdict, &gaps);
        }
        for (host, read) in gaps.reads {
            let answer = of_host(&host, &read);
            answers.hosts.get_mut(&host).unwrap().insert(read, answer);
        }
        for query in gaps.queries {
            let answer = Observed::read("the API", of_api(&query));
            answers.api.insert(query, answer);
        }
    }
}

fn broken() -> Answer {
    Err(HostError::other("broken"))
}

fn restart_of_both() -> Intent {
    Intent { restarting: vec!["s1".into(), "s2".into()], ..Intent::default() }
}

#[test]
fn a_rule_that_ignores_a_failed_read_is_unknown_all_the_same() {
    let careless: Judge = |_, observation| {
        drop(observation.objects("/api/v1/pods"));
        Ok(Vec::new())
    };
    for (tolerates_unknowns, severity) in [(false, Severity::Bad), (true, Severity::Unknown)] {
        let intent = Intent { tolerates_unknowns, ..Intent::default() };
        let problems = apply(careless, &intent, "", |_, _| broken(), |_| broken());
        let [problem] = problems.as_slice() else { panic!("{problems:?}") };
        assert_eq!(
            (&*problem.message, problem.severity),
            ("cannot check it: the API: broken", severity)
        );
    }
}

#[test]
fn an_edit_survives_only_if_every_restarting_server_skips_its_manifest() {
    let list = json!({ "items": [{ "metadata": {
        "name": "coredns",
        "annotations": {
            "objectset.rio.cattle.io/owner-gvk": "k3s.cattle.io/v1, Kind=Addon",
            "objectset.rio.cattle.io/owner-name": "coredns",
        },
        "managedFields": [{ "manager": "kubectl-edit", "fieldsV1": { "f:data": { "f:Corefile": {} } } }],
    } }] });
    let of_api = |_: &ApiQuery| {
        Ok(ReadResult::Kubernetes(ApiAnswer::Response(Ok(ApiBody(list.to_string())))))
    };
    for (skipping, expected) in [(&["s1", "s2"][..], 0), (&["s1"], 1)] {
        let of_host = |host: &str, _: &Read| {
            Ok(ReadResult::Path(skipping.contains(&host).then(Default::default)))
        };
        assert_eq!(
            apply(packaged_edits::survive, &restart_of_both(), "", of_host, of_api).len(),
            expected
        );
    }
}

#[test]
fn a_new_domain_is_refused_if_the_kubelets_do_not_tell_theirs() {
    let change = SettingChange { name: "config.cluster-domain".into(), ..SettingChange::default() };
    let intent = Intent { settings: vec![change], ..restart_of_both() };
    let problems = apply(
        domain::stays,
        &intent,
        "config: {cluster-domain: new}",
        |_, _| broken(),
        |_| broken(),
    );
    assert!(problems.iter().any(Problem::is_bad), "{problems:?}");
}

/// Returns the problems with draining `s1`, whose pod would take a `hostPath` to `s2`. `tree` lists it on a host.
fn moving_files(tree: impl Fn(&str, bool) -> Answer) -> Vec<String> {
    let of_api = |_: &ApiQuery| {
        let (workload, path) = ("Deployment shop/notes".into(), "/srv".into());
        let host_paths = vec![MovingHostPath { workload, path, places: vec!["s2".into()] }];
        let obstacles = DrainObstacles { host_paths, ..DrainObstacles::default() };
        Ok(ReadResult::Kubernetes(ApiAnswer::DrainObstacles(obstacles)))
    };
    let of_host = |host: &str, read: &Read| match read {
        Read::Tree { hash, .. } => tree(host, *hash),
        Read::File { .. } => Ok(ReadResult::File(Some(b"/dev/a / ext4 rw".as_slice().into()))),
        _ => Ok(ReadResult::Path(None)),
    };
    let intent = Intent { draining: vec!["s1".into()], ..Intent::default() };
    apply(drains::keep_host_paths, &intent, "", of_host, of_api).iter().map(Problem::line).collect()
}

#[test]
fn a_pod_moves_only_to_a_node_that_is_known_to_have_its_files() {
    let file = |content: &str, modified_ns, hash: bool| {
        let mut facts =
            PathFacts { kind: PathKind::File, size: content.len() as u64, ..PathFacts::default() };
        (facts.inode.modified_ns, facts.sha256) = (modified_ns, hash.then(|| content.to_owned()));
        Ok(ReadResult::Tree(Some(vec![("/srv/file".to_owned(), facts)])))
    };
    let with_copy = |copy: &dyn Fn(bool) -> Answer| {
        moving_files(|host, hash| if host == "s1" { file("text", 1, hash) } else { copy(hash) })
    };
    let lacks =
        ["s1: Deployment shop/notes could move to s2, which lacks the files of its hostPath /srv"];
    assert_eq!(with_copy(&|_| Ok(ReadResult::Tree(None))), lacks);
    assert_eq!(with_copy(&|hash| file("past", 2, hash)), lacks);
    assert!(with_copy(&|hash| file("text", 2, hash)).is_empty());
    assert!(with_copy(&|hash| if hash { broken() } else { file("text", 1, false) }).is_empty());
    let unknown = with_copy(&|_| broken());
    assert!(
        unknown[0].contains("may lack") && unknown[1] == "cannot check it: s2: broken",
        "{unknown:?}"
    );
    assert!(moving_files(|_, _| Ok(ReadResult::Tree(None))).is_empty());
}
