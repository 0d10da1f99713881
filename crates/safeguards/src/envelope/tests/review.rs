//! The plan of `up`, and the edits that are not those of a single variable.

use std::process::Command;

use super::*;
use crate::fake::FakeFile;

const SNAPSHOT: &str = "snapshot:\n  s3:\n    bucket: backups\n    access_key: id\n    secret_key: s3-secret\n  retention: 60\n";

fn cluster(site: &str) -> Project {
    Project::running(Distribution::Embedded, &["s1", "a1"], site)
}

#[test]
fn the_plan_names_the_setting_its_effect_and_exactly_the_nodes_that_restart() {
    for distribution in DISTRIBUTIONS {
        let mut project = Project::running(distribution, &["s1", "a1"], SNAPSHOT);
        assert_eq!(project.screen.plan, ["install s1, a1"]);
        let dir = format!("{}/server/db/snapshots", project.world().layout("s1").data_dir);
        let names =
            (0..22).map(|number| format!("{dir}/etcd-snapshot-s1-{}", 1_700_000_000 + number));
        let files =
            names.chain([dir.clone()]).map(|path| (path, FakeFile { content: None, mode: 0 }));
        project.world().host("s1").files.extend(files);
        project.edit(SITE, "  retention: 60\n", "");
        project.assert_refused("is gone, and the value that applies now deletes 17 snapshots");
        project.edit(SITE, "snapshot:\n", "snapshot:\n  retention: 5\n");
        project.world().started.clear();
        for is_check in [true, false] {
            project.options.check = is_check;
            project.up().unwrap();
            assert_eq!(
                project.screen.plan,
                ["snapshot.retention: 60 → 5 on s1; deletes 17 snapshots", "restart s1"]
            );
        }
        assert_eq!(project.world().started, ["s1"]);
    }
}

#[test]
fn the_retention_of_s3_does_not_fall_back_to_a_lower_one() {
    let mut project = cluster(&SNAPSHOT.replace("    bucket", "    retention: 90\n    bucket"));
    project.edit(SITE, "    retention: 90\n", "");
    project.assert_refused("now deletes all but 60 snapshots of each server from S3");
    project.edit(SITE, "    bucket", "    retention: 60\n    bucket");
    project.up().unwrap();
    project.edit(SITE, "    retention: 60\n    bucket", "    bucket");
    project.up().unwrap();
}

#[test]
fn a_units_environment_file_cannot_override_the_plan() {
    let mut project = cluster("service_environment: {LEVEL: info}");
    let dir = format!("{}.d", project.world().layout("s1").unit_file);
    let file = |text: Option<&'static str>| FakeFile { content: text.map(Into::into), mode: 0o600 };
    project.world().host("s1").files.extend([
        (format!("{dir}/local.conf"), file(Some("[Service]\nEnvironmentFile=-/etc/local.env"))),
        ("/etc/local.env".to_owned(), file(Some("LEVEL=error"))),
        (dir, file(None)),
    ]);
    project.edit(SITE, "}", ", OTHER: a}");
    project.up().unwrap();
    project.edit(SITE, "info", "warn");
    project.assert_refused("s1: /etc/local.env overrides `LEVEL`");
}

#[test]
fn the_options_of_a_drain_are_no_change_of_the_inventory() {
    for site in ["", "drain_timeout: 300s"] {
        let mut project = cluster(site);
        for extra in [[("drain_timeout".to_owned(), "25s".into())].into(), ExtraVars::new()] {
            project.extra = extra;
            project.up().unwrap();
            assert_eq!(project.screen.plan, [""; 0], "{site}");
        }
    }
}

#[test]
fn a_misspelt_option_of_a_drain_stops_a_first_run() {
    let mut project = Project::new(Distribution::Embedded, &["s1"]);
    project.write(SITE, "");
    project.extra.insert("drain_timout".to_owned(), "25s".into());
    let failure = project.try_up().unwrap_err();
    assert!(failure.message.contains("nothing uses `drain_timout`"), "{failure:?}");
}

#[test]
fn a_setting_that_a_file_on_the_host_overrides_is_refused() {
    for distribution in DISTRIBUTIONS {
        let mut project = Project::running(distribution, &["s1"], "");
        let dir = format!("{}.d", project.world().layout("s1").config_file);
        let file =
            |text: Option<&'static str>| FakeFile { content: text.map(Into::into), mode: 0o600 };
        let local = (format!("{dir}/local.yaml"), file(Some("debug: false")));
        project.world().host("s1").files.extend([local, (dir, file(None))]);
        project.write(SITE, "config: {debug: true}");
        let failure = project.try_up().unwrap_err();
        assert!(failure.message.contains("local.yaml overrides `debug`"), "{failure:?}");
    }
}

#[test]
fn a_new_endpoint_comes_with_advice_for_kubeconfigs() {
    let mut project = Project::running(Distribution::K3s, &["s1"], "api_endpoint: a.test");
    project.edit(SITE, "a.test", "b.test");
    project.options.check = true;
    project.up().unwrap();
    assert!(project.screen.plan[0].ends_with("`k3sup-rs kubeconfig`"), "{:?}", project.screen.plan);
}

#[test]
fn a_proxy_must_exempt_the_servers_of_a_running_k3s() {
    let mut project = Project::running(Distribution::K3s, &["s1", "s2"], "");
    project.world().started.clear();
    project.write(SITE, "k3s_env: {HTTPS_PROXY: 'http://proxy:3128'}");
    let failure = project.try_up().unwrap_err();
    assert!(failure.message.contains("through the proxy"), "{failure:?}");
    assert!(project.world().started.is_empty());
    project.edit(SITE, "}", ", NO_PROXY: 0.0.0.0/0}");
    project.up().unwrap();
    assert_eq!(project.world().started.len(), 2);
}

#[test]
fn a_label_restarts_nothing_and_a_new_release_is_preceded_by_a_snapshot() {
    let mut project = Project::running(Distribution::K3s, &["s1", "a1"], "");
    project.write("host_vars/a1.yaml", "node_labels: {zone: b}");
    project.world().started.clear();
    project.up().unwrap();
    assert!(project.world().started.is_empty());
    assert_eq!(project.screen.plan, ["node_labels.zone: (not set) → b on a1"]);
    assert_eq!(project.snapshots.get(), 0);
    project.write("newer", "v1.35.7+k3s1");
    project.edit("inventory.yaml", "/k3s'", "/newer'");
    project.up().unwrap();
    assert_eq!(project.snapshots.get(), 1);
}

#[test]
fn a_release_that_the_hosts_have_yet_to_download_is_planned_and_preceded_by_a_snapshot() {
    let mut project = Project::running(Distribution::K3s, &["s1"], "");
    let download = "k3s_version: v1.35.7+k3s1\n    k3s_download: hosts";
    project.edit("inventory.yaml", "k3s_binary: '{{ inventory_dir }}/k3s'", download);
    // In-memory hosts download nothing, so the run fails later.
    drop(project.try_up());
    assert!(project.screen.plan.contains(&"restart s1".to_owned()), "{:?}", project.screen.plan);
    assert_eq!(project.snapshots.get(), 1);
}

#[test]
fn only_the_flag_or_a_yes_at_a_terminal_accepts_a_slip_and_once_is_enough() {
    let mut project = cluster(SNAPSHOT);
    project.edit(SITE, "  retention", "retention");
    (project.options.force, project.options.check, project.screen.answer) = (true, true, Some("y"));
    project.assert_refused("site.yaml:6:1: `retention` is new and nothing uses it");
    (project.options.check, project.screen.answer) = (false, Some(""));
    assert_eq!(project.up().unwrap_err().code, ExitCode::Declined);
    for (flag, answer) in [(true, None), (false, Some("y"))] {
        let mut project = project.fork();
        project.accepted_risks.extend(flag.then_some(Risk::Slip));
        project.screen.answer = answer;
        assert!(project.up().unwrap().changed);
        assert!(!project.fork().up().unwrap().changed);
    }
}

#[test]
fn slips_in_the_structure_and_in_the_users_own_variables_are_refused() {
    let own = "db: {name: shop}\nservice_environment:\n  DB: \"{{ db.name | default('') }}\"\ntls_san: [a.test]\n";
    let mut cluster = cluster(&[SNAPSHOT, own].concat());
    cluster.edit("inventory.yaml", "servers:\n", "servers:\n  vars:\n    firewall: false\n");
    cluster.edit("inventory.yaml", "s1:", "s1: {tls_san: [b.test]}");
    cluster.up().unwrap();
    for (file, from, to, expected) in [
        (SITE, "  retention", "    retention", "has become `snapshot.s3.retention`"),
        (SITE, "db: {name: shop}", "db: {}\nname: shop", "loses `db.name`"),
        (SITE, "db:", "bd:", "`bd` is new"),
        (SITE, "s3-secret", "\"{{ lookup('env', 'K3SUP_UNSET') }}\"", "instance role"),
        ("inventory.yaml", "{tls_san", "{tls_sna", "loses `tls_san`"),
        ("inventory.yaml", "    firewall", "  firewall", "applies to no host"),
    ] {
        let mut project = cluster.fork();
        project.edit(file, from, to);
        project.assert_refused(expected);
    }
}

#[test]
fn a_mapping_that_hides_the_keys_of_another_from_every_host_is_refused() {
    let cluster = cluster("snapshot: {retention: 60}\nservice_environment: {A: a}\n");
    for file in ["group_vars/all/zz.yaml", "group_vars/servers.yaml"] {
        let mut project = cluster.fork();
        project.write(file, "snapshot: {compress: true}");
        project.assert_refused("replaces the whole value that sets `snapshot.retention`");
    }
    let mut project = cluster.fork();
    project.write("host_vars/s1.yaml", "snapshot: {retention: 9}\nservice_environment: {B: b}\n");
    project.up().unwrap();
}

#[test]
fn a_list_that_hides_the_items_of_another_is_refused() {
    let mut project = cluster("files: [{content: a, dest: /etc/a}]\n");
    project.write("group_vars/all/team.yaml", "files: [{content: b, dest: /etc/b}]\n");
    project.assert_refused("replaces the whole value that sets `files[");
}

#[test]
fn deliberate_edits_need_no_flag() {
    let cluster = cluster("days: 60\nsnapshot:\n  retention: '{{ days }}'\nspare: {a: 1}\n");
    for site in [
        "days: 60\n",
        "{}",
        "spare: {a: 1, b: 2}\n",
        "weeks: 9\nsnapshot:\n  retention: '{{ weeks * 7 }}'\n",
        "days: 60\nsnapshot:\n  retention: '{{ days }}'\nunused: 1\n",
        "tls_san: [a.test]\nansible_user: \"{{ lookup('env', 'K3SUP_UNSET') or 'ops' }}\"\n",
        "motd: for the user's own playbook\n",
        "owner: team-a\n",
    ] {
        let mut project = cluster.fork();
        project.write("roles/base/templates/motd.j2", "{{ motd | upper }}");
        project.write(SITE, site);
        project.up().unwrap_or_else(|failure| panic!("{site}: {failure:?}"));
    }
}

#[test]
fn a_run_on_some_hosts_does_not_hide_a_slip_from_the_others() {
    let mut project = cluster(SNAPSHOT);
    project.edit(SITE, "snapshot", "snapshto");
    project.options.limit = Some("agents".to_owned());
    project.assert_refused("nothing uses `snapshto`");
    project.accepted_risks.insert(Risk::Slip);
    project.up().unwrap();
    (project.options.limit, project.accepted_risks) = (None, BTreeSet::new());
    project.assert_refused("`snapshto` is new");
}

#[test]
fn a_password_that_another_control_node_makes_up_is_refused() {
    let mut project =
        cluster("agent_token: \"{{ lookup('password', inventory_dir ~ '/agent chars=digits') }}\"");
    assert!(!project.up().unwrap().changed);
    project.fork().assert_refused("yields another password");
}

#[test]
fn without_a_record_a_likely_slip_is_refused_only_if_something_would_be_lost() {
    let mut project = cluster(SNAPSHOT);
    project.write(SITE, &format!("{SNAPSHOT}tls_sna: harmless\n"));
    project.delete_records();
    project.fork().up().unwrap();
    project.edit(SITE, "  retention", "retention");
    project.assert_refused("may be meant as `snapshot.retention`");
}

#[test]
fn a_first_run_creates_no_cluster_that_a_slip_has_turned_into_another() {
    use Distribution::{Embedded, K3s};
    for (distribution, site, expected) in [
        (Embedded, "kubernets_version: v1.34.3", Some("may be meant as `kubernetes_version`")),
        (Embedded, "distributon: k3s", Some("may be meant as `distribution`")),
        (
            Embedded,
            "k3s_version: v1.34.3+k3s1",
            Some("ignore `k3s_version`: it needs `distribution: k3s`"),
        ),
        (Embedded, "manifests: [web.yaml]", Some("it needs `kubernetes_version`")),
        (Embedded, "snapshot: {compress: true}\nretention: 60", Some("`snapshot.retention`")),
        (K3s, "cni: none", Some("ignore `cni`: it needs `distribution: builtin`")),
        (K3s, "api_vpi: 10.0.0.99", Some("may be meant as `api_vip`")),
        (K3s, "cluster-cidr: 10.52.0.0/16", Some("may be meant as `config.cluster-cidr`")),
        (K3s, "agent_config: {node-label: [a=b]}", Some("may be meant as `config`")),
        (K3s, "config: {disable: [servicelb, treafik]}", Some("may be meant as `traefik`")),
        (K3s, "config: {disable: [traefik, my-manifest]}", None),
        (K3s, "kubernetes_version: v1.34.3", None),
        (Embedded, "owner: team-a\nretention: 60\nmanifests: []\nagent_batch: 2", None),
        (Embedded, "k3s_note: for a template", None),
    ] {
        let mut project = Project::new(distribution, &["s1"]);
        project.write("roles/base/templates/motd.j2", "{{ k3s_note }}");
        project.write(SITE, site);
        if let Some(expected) = expected {
            project.assert_refused(expected);
            project.accepted_risks.insert(Risk::Slip);
        }
        project.up().unwrap_or_else(|failure| panic!("{site}: {failure:?}"));
    }
}

#[test]
fn a_first_run_refuses_a_misspelt_group() {
    let mut project = Project::new(Distribution::Embedded, &["s1", "a1"]);
    project.edit("inventory.yaml", "agents:", "agnets:");
    project.assert_refused("the group may be meant as `agents`");
}

#[test]
fn a_first_run_refuses_a_setting_beside_the_vars_of_its_group() {
    let mut project = Project::new(Distribution::Embedded, &["s1"]);
    project.edit("inventory.yaml", "all:\n", "all:\n  tls_san: [api.example]\n");
    project.assert_refused("`tls_san` applies to no host");
}

#[test]
fn secrets_reach_neither_the_record_nor_the_plan() {
    let site = "agent_token: hush1\nown: hush2\nservice_environment: {DB_PASSWORD: hush3}\n\
        files: [{dest: /etc/a, content: hush4}]\ndrain_selector: \"{{ lookup('pipe', 'echo hush5') }}\"\n\
        snapshot: {s3: {bucket: b, access_key: hush6, secret_key: hush7, proxy: 'http://u:hush8@p'}}\n";
    let mut project = cluster(site);
    project.edit(SITE, "hush", "hushed");
    project.up().unwrap();
    assert!(project.screen.plan.contains(&"agent_token: (hidden) → (hidden)".to_owned()));
    let record = project.record("s1", "history").unwrap();
    assert!(record.contains("(hidden)") && !record.contains("hush"), "{record}");
}

#[test]
#[ignore = "needs Git: run `cargo xtask test`"]
fn an_older_checkout_is_refused_with_what_it_reverts() {
    let mut project = cluster(SNAPSHOT);
    let dir = project.dir.path().to_owned();
    let git = |line: &str| {
        let author = ["-c", "user.name=test", "-c", "user.email=test@example.test"];
        let status =
            Command::new("git").current_dir(&dir).args(author).args(line.split(' ')).status();
        assert!(status.unwrap().success(), "{line}");
    };
    ["init -q", "add .", "commit -qm first"].into_iter().for_each(git);
    project.edit(SITE, "60", "90");
    git("commit -qam second");
    project.up().unwrap();
    git("checkout -q HEAD~");
    project.screen.answer = Some("n");
    assert_eq!(project.up().unwrap_err().code, ExitCode::Declined);
    project.screen.answer = None;
    project.assert_refused("reverts it: snapshot.retention: 90 → 60");
    (project.assume_yes, project.accepted_risks) = (true, [Risk::Slip].into());
    project.assert_refused("reverts it");
    project.accepted_risks.insert(Risk::OlderCheckout);
    assert!(project.up().unwrap().changed);
    project.accepted_risks.remove(&Risk::OlderCheckout);
    git("checkout -q -");
    project.up().unwrap();
    assert!(!project.has_warning("older"));

    // A later commit in a clone that has never fetched the applied one.
    std::fs::remove_dir_all(dir.join(".git")).unwrap();
    std::thread::sleep(std::time::Duration::from_secs(1));
    project.edit(SITE, "90", "60");
    ["init -q", "add .", "commit -qm third"].into_iter().for_each(git);
    project.assert_refused("reverts it");
}

#[test]
fn the_plan_shows_a_field_of_the_kubelet_in_any_case() {
    let mut project = Project::running(Distribution::K3s, &["s1"], "{}");
    project.write(SITE, "kubelet_config: {maxpods: 200}");
    project.up().unwrap();
    assert_eq!(project.screen.plan, ["kubelet_config.maxPods: (not set) → 200", "restart s1"]);
    assert!(!project.has_warning("ignores"), "{:?}", project.screen.warnings);
}
