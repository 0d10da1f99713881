use std::assert_matches;

use k3sup_rs_protocol::view::{ClusterView, MemberView};
use k3sup_rs_protocol::{
    Change, FileContent, PackageAction, PackageFacts, PathFacts, PathKind, Read, ReadResult,
    ServiceAction, ServiceFacts,
};
use serde_json::{Value as Json, json};

use super::*;

pub(super) fn input(args: Json) -> ModuleInput {
    let Json::Object(args) = args else { panic!("arguments are a mapping") };
    ModuleInput { args, diff: true, ..ModuleInput::default() }
}

/// Plans the module `name`, resolving each missing read with `answer`. Returns the plan or the
/// failure message.
pub(super) fn plan_with(
    name: &str,
    input: &ModuleInput,
    answer: impl Fn(&Read) -> ReadResult,
) -> Result<ModulePlan, String> {
    resolve_plan(name, input, &answer, |spec, input, host_state| (spec.plan)(input, host_state))
}

/// Like [`plan_with`], but also applies the arguments that all file modules share, such as labels.
pub(super) fn complete_plan_with(
    name: &str,
    input: &ModuleInput,
    answer: impl Fn(&Read) -> ReadResult,
) -> Result<ModulePlan, String> {
    resolve_plan(name, input, &answer, plan)
}

fn resolve_plan(
    name: &str,
    input: &ModuleInput,
    answer: &dyn Fn(&Read) -> ReadResult,
    planner: fn(&ModuleSpec, &ModuleInput, &HostState) -> Result<ModulePlan, PlanError>,
) -> Result<ModulePlan, String> {
    argument_audit::record(name, &input.args);
    let spec = find(name).unwrap();
    let mut host_state = HostState::default();
    for read in (spec.observe)(&input.args) {
        let observed = answer(&read);
        host_state.insert(read, Ok(observed));
    }
    loop {
        match planner(spec, input, &host_state) {
            Ok(plan) => return Ok(plan),
            Err(PlanError::Failed(why)) => return Err(why),
            Err(PlanError::Missing(reads)) => {
                for read in reads {
                    assert!(!host_state.has(&read), "asked again for {read:?}");
                    let observed = answer(&read);
                    host_state.insert(read, Ok(observed));
                }
            }
        }
    }
}

pub(super) fn file_facts(sha256: &str, mode: u32) -> PathFacts {
    PathFacts {
        kind: PathKind::File,
        mode,
        owner: "root".into(),
        group: "root".into(),
        size: 3,
        sha256: Some(sha256.into()),
        ..PathFacts::default()
    }
}

/// Returns the content of a file with `text` after the module `name` has edited it.
pub(super) fn edited(name: &str, mut args: Json, text: &str) -> Result<String, String> {
    args["path"] = "/etc/x".into();
    let plan = plan_with(name, &input(args), |read| match read {
        Read::Path { .. } => ReadResult::Path(Some(file_facts("00", 0o644))),
        Read::File { .. } => ReadResult::File(Some(text.to_owned().into())),
        other => panic!("{other:?}"),
    })?;
    match &plan.changes[..] {
        [] => Ok(text.to_owned()),
        [Change::PutFile { content: FileContent::Bytes(bytes), mode: 0o644, .. }] => {
            assert_eq!(plan.reasons.len(), 1, "{plan:?}");
            Ok(String::from_utf8(bytes.to_vec()).unwrap())
        }
        other => panic!("{other:?}"),
    }
}

const SHA256_ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

#[test]
fn names_are_sorted_and_found_in_every_spelling() {
    let names: Vec<_> = names().collect();
    let mut sorted = names.clone();
    sorted.sort_unstable();
    assert_eq!(names, sorted);
    assert_eq!(find("ansible.builtin.copy").unwrap().name, "copy");
    assert_eq!(find("community.general.ufw").unwrap().name, "ufw");
    assert!(find("community.docker.docker_container").is_none());
}

#[test]
fn a_file_is_written_only_when_its_hash_differs() {
    let args = input(json!({ "dest": "/etc/x", "content": "abc", "mode": "0644" }));
    let answer = |facts: Option<PathFacts>| {
        move |read: &Read| match read {
            Read::Path { .. } => ReadResult::Path(facts.clone()),
            Read::File { .. } => ReadResult::File(Some("abd".into())),
            other => panic!("{other:?}"),
        }
    };
    let same = plan_with("copy", &args, answer(Some(file_facts(SHA256_ABC, 0o644)))).unwrap();
    assert!(same.changes.is_empty() && same.reasons.is_empty());
    let mode = plan_with("copy", &args, answer(Some(file_facts(SHA256_ABC, 0o600)))).unwrap();
    assert_matches!(mode.changes[..], [Change::SetAttributes { mode: Some(0o644), .. }]);
    assert_eq!(mode.reasons, ["/etc/x: mode is 0600, should be 0644"]);
    let other = plan_with("copy", &args, answer(Some(file_facts("00", 0o644)))).unwrap();
    assert_matches!(other.changes[..], [Change::PutFile { mode: 0o644, .. }]);
    assert!(other.diffs[0].unified().contains("-abd"), "{}", other.diffs[0].unified());
    let absent = plan_with("copy", &args, answer(None)).unwrap();
    assert_eq!(absent.reasons, ["/etc/x does not exist"]);
    assert!(absent.diffs[0].unified().contains("+abc"));
}

#[test]
fn a_secret_is_neither_shown_nor_put_where_others_can_read_it() {
    let mut args = input(json!({ "dest": "/etc/token", "content": "hunter2" }));
    args.secrets.insert("content".to_owned());
    let answer = |_: &Read| ReadResult::Path(Some(file_facts("00", 0o600)));
    let plan = plan_with("copy", &args, answer).unwrap();
    assert_matches!(
        plan.changes[..],
        [Change::PutFile { content: FileContent::Secret(_), mode: 0o600, .. }]
    );
    let shown = format!("{:?} {:?} {}", plan.changes, plan.diffs, plan.diffs[0].unified());
    assert!(!shown.contains("hunter2") && shown.contains("********"), "{shown}");
    args.args.insert("mode".to_owned(), "0644".into());
    assert!(plan_with("copy", &args, answer).unwrap_err().contains("accessible to all users"));
}

#[test]
fn the_diff_of_a_private_file_shows_only_what_the_task_supplies() {
    let old = "port: 1\nlogin: hush\nlist:\n  - hush\nhush:hush\nkept: yes\n";
    let diff = |module: &str, args: Json, mode: u32| {
        let plan = plan_with(module, &input(args), |read| match read {
            Read::File { .. } => ReadResult::File(Some(old.into())),
            _ => ReadResult::Path(Some(file_facts("00", mode))),
        });
        plan.unwrap().diffs[0].unified()
    };
    let copy = json!({ "dest": "/etc/a.yaml", "content": "port: 2\nkept: yes\n" });
    assert!(diff("copy", copy.clone(), 0o644).contains("-login: hush"));
    let mut with_record = copy.clone();
    with_record[super::diff::PUBLIC_VALUES] = "1\nhushed.example\n[\"unhush\"]".into();
    let shown = diff("copy", with_record, 0o640);
    assert!(shown.contains("-port: 1") && !shown.contains("hush"), "{shown}");
    let shown = diff("copy", copy, 0o640);
    for line in ["-port: ********", "-login: ********", "-list:", "+port: 2", " kept: yes"] {
        assert!(shown.lines().any(|it| it == line) && !shown.contains("hush"), "{line}: {shown}");
    }
    for (module, args, expected) in [
        ("lineinfile", json!({ "path": "/a", "regexp": "^port", "line": "port: 2" }), "+port: 2"),
        ("lineinfile", json!({ "path": "/a", "regexp": "^login", "state": "absent" }), "-********"),
        ("replace", json!({ "path": "/a", "regexp": "login", "replace": "user" }), "(changed)"),
    ] {
        let shown = diff(module, args, 0o600);
        assert!(shown.contains(expected) && !shown.contains("hush"), "{module}: {shown}");
    }
}

#[test]
fn a_package_that_another_provides_is_neither_installed_nor_removed() {
    for state in ["present", "absent"] {
        let plan = plan_with("package", &input(json!({ "name": ["awk"], "state": state })), |_| {
            let installed = vec![k3sup_rs_protocol::provided_package("awk")];
            ReadResult::Packages(PackageFacts { manager: Some("apt".into()), installed })
        });
        assert!(plan.unwrap().changes.is_empty(), "{state}");
    }
}

#[test]
fn a_secret_never_gets_into_argv() {
    let mut args = input(json!({ "cmd": "login hunter2" }));
    args.secrets.insert("cmd".to_owned());
    let error = plan_with("command", &args, |read| panic!("{read:?}")).unwrap_err();
    assert!(error.contains("stdin") && !error.contains("hunter2"), "{error}");
    let plan = plan_with("shell", &args, |read| panic!("{read:?}")).unwrap();
    let [Change::Run(spec)] = &plan.changes[..] else { panic!("{:?}", plan.changes) };
    assert_eq!(spec.stdin.as_deref(), Some(&b"login hunter2"[..]));
    assert!(!spec.argv.concat().contains("hunter2"));
}

#[test]
fn permission_bits_that_yaml_would_misread_are_refused() {
    for (mode, bits) in
        [(json!("0750"), Some(0o750)), (json!(0o600), Some(0o600)), (json!(644), None)]
    {
        let args = input(json!({ "path": "/x", "state": "directory", "mode": mode }));
        let made = plan_with("file", &args, |_| ReadResult::Path(None)).map(|plan| plan.changes);
        match (bits, made) {
            (Some(bits), Ok(changes)) => {
                assert_matches!(changes[..], [Change::MakeDirectory { mode, .. }] if mode == bits);
            }
            (None, Err(why)) => assert!(why.contains("in quotes"), "{why}"),
            (bits, made) => panic!("{bits:?} {made:?}"),
        }
    }
}

#[test]
fn a_service_is_acted_on_only_as_far_as_its_state_differs() {
    let table = [
        ("started", true, true, vec![]),
        ("started", false, true, vec![ServiceAction::Start]),
        ("started", false, false, vec![ServiceAction::Enable, ServiceAction::Start]),
        ("stopped", true, true, vec![ServiceAction::Stop]),
        ("stopped", false, true, vec![]),
        ("restarted", true, true, vec![ServiceAction::Restart]),
        ("restarted", false, true, vec![ServiceAction::Start]),
    ];
    for (state, active, enabled, expected) in table {
        let args = input(json!({ "name": "x.service", "state": state, "enabled": true }));
        let facts = ServiceFacts { exists: true, active, enabled, ..ServiceFacts::default() };
        let plan = plan_with("service", &args, |_| ReadResult::Service(facts.clone())).unwrap();
        let actions: Vec<_> = plan
            .changes
            .iter()
            .map(|change| match change {
                Change::Service { name, action, .. } if name == "x" => *action,
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(actions, expected, "{state} {active} {enabled}");
    }
    let args = input(json!({ "name": "x", "state": "started" }));
    let error =
        plan_with("service", &args, |_| ReadResult::Service(ServiceFacts::default())).unwrap_err();
    assert!(error.contains("no service `x`"), "{error}");
}

#[test]
fn a_command_with_creates_runs_once() {
    let args = input(json!({ "cmd": "touch '/a b'", "creates": "/a*" }));
    let plan = plan_with("command", &args, |_| ReadResult::Names(Some(Vec::new()))).unwrap();
    assert_matches!(&plan.changes[..], [Change::Run(spec)] if spec.argv == ["touch", "/a b"],
        "{plan:?}");
    let there = |_: &Read| ReadResult::Names(Some(vec!["/a b".into()]));
    assert!(plan_with("command", &args, there).unwrap().changes.is_empty());
}

#[test]
fn only_packages_that_are_missing_are_installed() {
    let answer = |manager: Option<&str>, installed: &[&str]| {
        let installed = installed.iter().map(ToString::to_string).collect();
        let facts = PackageFacts { manager: manager.map(str::to_owned), installed };
        move |_: &Read| ReadResult::Packages(facts.clone())
    };
    let args = input(json!({ "name": ["haproxy", "curl"] }));
    assert!(
        plan_with("package", &args, answer(Some("apt"), &["haproxy", "curl"]))
            .unwrap()
            .changes
            .is_empty()
    );
    let plan = plan_with("package", &args, answer(Some("apt"), &["curl"])).unwrap();
    assert_eq!(plan.reasons, ["haproxy is not installed"]);
    assert_matches!(&plan.changes[..], [Change::Packages { names, action: PackageAction::Install, .. }] if names == &["haproxy"]);
    let error = plan_with("package", &args, answer(None, &[])).unwrap_err();
    assert!(error.contains("haproxy, curl") && error.contains("apk"), "{error}");
    assert!(plan_with("package", &args, answer(None, &["haproxy", "curl"])).is_ok());
    let gone = input(json!({ "name": "haproxy, curl", "state": "absent" }));
    let plan = plan_with("package", &gone, answer(Some("apk"), &["curl"])).unwrap();
    assert_matches!(&plan.changes[..], [Change::Packages { names, action: PackageAction::Remove, .. }] if names == &["curl"]);
}

#[test]
fn validate_command_is_split_into_arguments() {
    let answer = |_: &Read| ReadResult::Path(None);
    let args =
        |validate: &str| input(json!({ "dest": "/etc/x", "content": "abc", "validate": validate }));
    let plan = plan_with("copy", &args("check -c '%s'"), answer).unwrap();
    assert_matches!(&plan.changes[..], [Change::PutFile { validate, .. }] if validate == &["check", "-c", "%s"]);
    let error = plan_with("copy", &args("check"), answer).unwrap_err();
    assert!(error.contains("%s"), "{error}");
}

#[test]
fn a_member_is_waited_for_until_it_votes_and_removed_only_if_listed() {
    let member = |id: &str, name: &str, voter| MemberView {
        id: id.into(),
        name: name.into(),
        voter,
        healthy: true,
        ..MemberView::default()
    };
    let view = |members| {
        let view = ClusterView { members, ..ClusterView::default() };
        move |_: &Read| ReadResult::Cluster(Some(Box::new(view.clone())))
    };
    let node_input = |mut args: Json| {
        args["data_dir"] = "/d".into();
        args["supervisor"] = "127.0.0.1:6443".into();
        input(args)
    };
    let voter = node_input(json!({ "state": "voter", "node": "server1" }));
    let learner = vec![member("1", "server1-0a1b2c3d", false)];
    let plan = plan_with("member", &voter, view(learner)).unwrap();
    assert!(plan.wait.is_some() && plan.changes.is_empty());
    let member1 = vec![member("1", "server1-0a1b2c3d", true)];
    assert!(plan_with("member", &voter, view(member1.clone())).unwrap().wait.is_none());
    let absent = node_input(json!({ "state": "absent", "ids": ["1", "9"] }));
    let plan = plan_with("member", &absent, view(member1)).unwrap();
    assert_matches!(&plan.changes[..], [Change::RemoveMember { member_id, .. }] if member_id == "1");
}

#[test]
fn os_family_names_match_ansible() {
    for (id, like, expected) in [
        ("debian", "", "Debian"),
        ("ubuntu", "debian", "Debian"),
        ("linuxmint", "ubuntu debian", "Debian"),
        ("rocky", "rhel centos fedora", "RedHat"),
        ("fedora", "", "RedHat"),
        ("alpine", "", "Alpine"),
        ("flatcar", "coreos", "Flatcar"),
    ] {
        let (os_id, os_like) = (id.to_owned(), like.to_owned());
        let facts = facts(&k3sup_rs_protocol::Facts { os_id, os_like, ..Default::default() });
        assert_eq!(facts["ansible_os_family"], expected, "{id}");
    }
}

#[test]
fn selinux_facts_match_ansible() {
    let selinux_fact = |selinux: &str| {
        let selinux = selinux.to_owned();
        facts(&k3sup_rs_protocol::Facts { selinux, ..Default::default() })["ansible_selinux"]
            .clone()
    };
    assert_eq!(selinux_fact(""), json!({ "status": "disabled" }));
    assert_eq!(selinux_fact("enforcing"), json!({ "status": "enabled", "mode": "enforcing" }));
}

#[test]
fn hostile_facts_are_sanitized() {
    let facts = facts(&k3sup_rs_protocol::Facts {
        hostname: "a\x1b[31m;rm -rf {{ x }}".into(),
        addresses: vec!["10.0.0.1".into(), "$(reboot)".into(), "fe80::1".into()],
        default_address: Some("; ls".into()),
        ..Default::default()
    });
    assert_eq!(facts["ansible_hostname"], "a31mrm-rfx");
    assert_eq!(facts["ansible_all_ipv4_addresses"], json!(["10.0.0.1"]));
    assert_eq!(facts["ansible_default_ipv4"]["address"], Json::Null);
}

#[test]
fn a_token_is_given_to_k3s_only_when_the_cluster_has_another() {
    use k3sup_rs_protocol::layout::{Distribution, Layout, Role};

    let with = |value: &str, role: Role| {
        let node = Layout::new(Distribution::K3s, role, None).k3s_node(role, "s1");
        input(json!({ "value": value, "data_dir": "/d", "supervisor": "a:1", "k3s": node }))
    };
    let server = |value: &str| with(value, Role::Server);
    // The first digits of the hash of `secret`.
    let cluster_has = |_: &Read| ReadResult::Text("2bb80d537b1d".to_owned());
    let full = format!("K10{}::server:secret", "ab".repeat(32));
    for same in ["secret", &full] {
        assert!(plan_with("token", &server(same), cluster_has).unwrap().changes.is_empty());
    }
    let plan = plan_with("token", &server("new"), cluster_has).unwrap();
    let [Change::RotateK3sToken { token, .. }] = &plan.changes[..] else { panic!("{plan:?}") };
    assert_eq!(token.0.expose(), "new");
    assert!(!format!("{plan:?}").contains("\"new\""), "{plan:?}");
    let refused = |input: &ModuleInput| plan_with("token", input, cluster_has).unwrap_err();
    assert!(refused(&server("abcdef.0123456789abcdef")).contains("bootstrap"));
    assert!(refused(&with("new", Role::Agent)).contains("K3s server"));
    let embedded = input(json!({ "value": "new", "data_dir": "/d", "supervisor": "a:1" }));
    assert!(refused(&embedded).contains("K3s server"));
}
