//! Every cluster variable with every kind of slip, and with a deliberate removal.

use k3sup_rs_inventory::variables::{
    InputKind, SchemaSubject, describe_setting, json_schema, read_inputs,
};
use k3sup_rs_template::Engine;

use super::*;

/// The review and the record of `up`, without the downloads that arbitrary values would cause.
const REVIEW: &OperationSpec = &OperationSpec { needs: &[], ..*OperationSpec::UP };

/// Each variable takes the first of these that is valid for it.
const SAMPLES: [&str; 28] = [
    "7",
    "true",
    "word",
    "10.0.0.99",
    "5s",
    "https://example.test",
    "/path",
    "v1.34.3",
    "v1.35.6+k3s1",
    "80/tcp",
    "a=b:NoSchedule",
    "--debug",
    "{debug: true}",
    "{retention: 60}",
    "{timeout: 60}",
    "{maxPods: 60}",
    "{mirrors: {a.test: {endpoint: ['https://b.test']}}}",
    "[{dest: /etc/a, content: a}]",
    "[{name: a, chart: a}]",
    "[{name: a, role: view}]",
    "[{api_version: v1, kind: Pod, condition: Ready}]",
    "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855",
    "stable",
    "bridge",
    "all",
    "hosts",
    "nginx",
    "{repository: /a, password: b}",
];

/// Returns whether the inventory is valid, and `name` has an effect in it.
fn has_setting(project: &Project, name: &str) -> bool {
    let Ok(inventory) = project.inventory() else { return false };
    let hosts = inventory.hosts.iter().map(|it| (it.name.as_str(), it.vars.clone())).collect();
    let mut inputs = read_inputs(&Engine::new(), &inventory, &hosts).into_iter();
    inputs.any(|it| it.kind == InputKind::Setting && it.definition == name)
        && !inventory.warnings.iter().any(|it| it.message.contains(&format!("`{name}`:")))
}

fn record(project: &mut Project) {
    project.delete_records();
    project.supervise(REVIEW, async |_, _, supervisor| supervisor.begin().await).unwrap();
}

/// Applies each edit to a cluster that has `name: value`.
fn check_edits(project: &mut Project, name: &str, value: &str) {
    let (line, own) = (format!("{name}: {value}\n"), "own:\n  key: 1\n");
    let assert_slip = |project: &mut Project, slip: &str| {
        let Err(failure) = project.admit(REVIEW) else {
            panic!("{name}: {value} {slip}: {:?}", project.record("s1", "history"))
        };
        let names_the_place =
            failure.message.contains(name) && failure.message.contains("site.yaml:");
        assert!(failure.code == ExitCode::Refused && names_the_place, "{name} {slip}: {failure:?}");
    };
    project.write(SITE, &format!("{own}{line}"));
    record(project);
    for (slip, text) in [
        ("is misspelt", format!("{own}{name}x: {value}\n")),
        ("is indented", format!("{own}  {line}")),
        ("is in an emptied file", "---\n# nothing\n".to_owned()),
    ] {
        project.write(SITE, &text);
        assert_slip(project, slip);
    }
    std::fs::remove_file(project.path(SITE)).unwrap();
    assert_slip(project, "is in a missing file");

    project.write("group_vars/all/moved.yaml", &line);
    project.admit(REVIEW).unwrap_or_else(|failure| panic!("{name} has moved: {failure:?}"));
    assert!(project.screen.plan.is_empty(), "{:?}", project.screen.plan);
    std::fs::remove_file(project.path("group_vars/all/moved.yaml")).unwrap();
    project.write(SITE, &format!("{own}owner: team-a\nmonitored: true\n"));
    project.admit(REVIEW).unwrap_or_else(|failure| panic!("{name} is removed: {failure:?}"));
    assert!(project.screen.plan.iter().any(|line| line.starts_with(name)), "{name}");

    project.write(name, value);
    project.write(SITE, &format!("{name}: \"{{{{ lookup('file', '{name}') | from_yaml }}}}\"\n"));
    record(project);
    project.write(name, "");
    assert_slip(project, "has an empty lookup");
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_slip_in_any_variable_is_refused_and_its_removal_is_not() {
    let schema = json_schema(SchemaSubject::Variables);
    let variables = schema["definitions"]["variables"]["properties"].as_object().unwrap();
    // The tests of identity cover these two.
    let is_setting = |name: &&String| !["cluster_name", "distribution"].contains(&name.as_str());
    let mut untested: BTreeSet<&String> = variables.keys().filter(is_setting).collect();
    assert!(untested.len() > 90);
    for (distribution, common) in [
        (Distribution::Embedded, "    distribution: builtin\n"),
        (Distribution::Embedded, "    distribution: builtin\n    kubernetes_version: v1.33.0\n"),
        (Distribution::K3s, "    distribution: k3s\n"),
    ] {
        let mut project = Project::running(distribution, &["s1", "a1", "l1"], "");
        let groups =
            "servers: {hosts: {s1: }}\nagents: {hosts: {a1: }}\nloadbalancers: {hosts: {l1: }}\n";
        project.write(
            "inventory.yaml",
            &format!("{groups}all:\n  vars:\n    cluster_name: prod\n{common}"),
        );
        untested.retain(|name| {
            let value = SAMPLES.into_iter().find(|value| {
                project.write(SITE, &format!("{name}: {value}\n"));
                has_setting(&project, name)
            });
            value.map(|value| check_edits(&mut project, name, value)).is_none()
        });
    }
    assert!(untested.is_empty(), "add a valid value to SAMPLES for {untested:?}");
}

/// The catalog's own tests show that `up` reads all other variables.
#[test]
fn up_reports_each_variable_that_only_another_command_uses() {
    let schema = json_schema(SchemaSubject::Variables);
    let variables = schema["definitions"]["variables"]["properties"].as_object().unwrap();
    let with_command =
        |name: &String| Some((name.clone(), describe_setting(name, Distribution::K3s)?.command?));
    let mut untested: Vec<_> = variables.keys().filter_map(with_command).collect();
    assert!(untested.len() > 10);
    for distribution in DISTRIBUTIONS {
        let mut project = Project::running(distribution, &["s1"], "");
        project.options.check = true;
        untested.retain(|(name, command)| {
            let is_set = SAMPLES.into_iter().any(|value| {
                project.write(SITE, &format!("{name}: {value}\n"));
                has_setting(&project, name)
            });
            if is_set {
                project.admit(REVIEW).unwrap();
                let (plan, note) = (&project.screen.plan, format!("for `k3sup-rs {command}`"));
                assert!(plan.iter().any(|line| line.ends_with(&note)), "{name}: {plan:?}");
            }
            if is_set && *command == "render" {
                project.up().unwrap();
                assert!(project.has_warning(&format!("`up` does not apply `{name}`")), "{name}");
            }
            !is_set
        });
    }
    assert!(untested.is_empty(), "add a valid value to SAMPLES for {untested:?}");
}
