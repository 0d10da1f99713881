//! Users' playbooks on a host that other programs change too.

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use crate::fleet::Fleet;
use crate::machines::Login;
use crate::support::{prerequisites, shown};

/// Tasks on the file `FILE`, each with a number `NUM` of its own. `OUTSIDE` is that file's path for
/// the control node. An edit's `validate` stands for a program that writes just before the rename.
const TASKS: [&str; 12] = [
    "lineinfile: {path: FILE, line: line-NUM, create: true}",
    "lineinfile: {path: FILE, line: '{{ item }}', create: true}, loop: [theirs, line-NUM]",
    "lineinfile: {path: FILE, line: theirs, state: absent}",
    "blockinfile: {path: FILE, block: block-NUM, create: true}",
    "copy: {dest: FILE, content: \"same\\n\", mode: '0640'}",
    "copy: {dest: FILE, content: \"new-NUM\\n\", force: false}",
    "file: {path: FILE, state: absent}",
    "stat: {path: FILE}, register: it, changed_when: 'it.stat.size | default(0) is odd'",
    "shell: echo command-NUM >> FILE",
    "lineinfile: {path: FILE, line: \"{{ lookup('pipe', 'echo theirs | tee OUTSIDE') }}\", create: true}",
    "fetch: {src: /etc/debian_version, dest: OUTSIDE, flat: true}",
    "lineinfile: {path: FILE, line: line-NUM, create: true, \
     validate: \"sh -c '! mkdir FILE-NUM || echo theirs >> FILE' %s\"}",
];

#[test]
#[ignore = "needs root: run `cargo xtask test`"]
fn playbooks_see_what_others_have_changed() {
    let mut fleet = Fleet::boot(&[("web1", 11, Login::Root)]);
    fleet.groups.insert("web", vec!["web1".to_owned()]);
    crate::scenarios![
        caching_and_batching_change_no_result(&fleet),
        edits_keep_the_lines_of_a_busy_writer(&fleet),
        a_new_mode_and_a_new_file_are_kept(&fleet),
        a_registered_result_is_current(&fleet),
        a_unit_whose_link_was_removed_is_enabled(&fleet),
        a_bad_signature_fails_an_update_of_the_package_lists(&fleet),
    ];
}

/// Runs `tasks`, and returns the result of each task and item.
#[track_caller]
fn play(fleet: &Fleet, tasks: &[impl AsRef<str>], succeeds: bool) -> Vec<String> {
    let tasks: Vec<String> = tasks.iter().map(|task| format!("{{{}}}", task.as_ref())).collect();
    let path = fleet.network.home().join("play.yml");
    std::fs::write(
        &path,
        format!("- {{hosts: all, tasks: [{}], gather_facts: false}}", tasks.join(", ")),
    )
    .unwrap();
    let output = fleet.run(&["play", "-v", "-i", &fleet.inventory(), path.to_str().unwrap()]);
    let text = shown(&output);
    assert_eq!(output.status.success(), succeeds, "{text}");
    text.lines().filter_map(|line| Some(line.split_once(": [web1]")?.0.to_owned())).collect()
}

/// A run per task can neither cache nor batch.
fn caching_and_batching_change_no_result(fleet: &Fleet) {
    let seed = std::env::var("K3SUP_TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut random = StdRng::seed_from_u64(seed);
    let outside = format!("{}FILE", fleet.machine("web1").root.display());
    let tasks = (0..48).map(|number| {
        let task = TASKS.choose(&mut random).unwrap().replace("OUTSIDE", &outside);
        let file = ["/srv/a", "/srv/b", "/srv/c"].choose(&mut random).unwrap();
        task.replace("FILE", file).replace("NUM", &number.to_string())
    });
    let tasks: Vec<String> = tasks.collect();
    let [together, apart] = [tasks.len(), 1].map(|size| {
        let results: Vec<_> = tasks.chunks(size).flat_map(|it| play(fleet, it, true)).collect();
        (results, fleet.on("web1", "cd /srv && { stat -c '%n %a' ?; grep -H . ?; rm -r ./*; }"))
    });
    assert!(apart.0.len() >= tasks.len(), "{apart:?}");
    assert_eq!(together, apart, "seed {seed}: {tasks:#?}");
}

fn edits_keep_the_lines_of_a_busy_writer(fleet: &Fleet) {
    // The file grows during every attempt.
    let edit = "lineinfile: {path: /tmp/list, line: 'ours-{{ item }}', \
        validate: \"sh -c 'echo theirs-$$ | tee -a /tmp/list /tmp/theirs' %s\"}, loop: [1, 2, 3]";
    play(fleet, &["command: touch /tmp/list", edit], true);
    assert_eq!(fleet.on("web1", "grep -c ours /tmp/list"), "3");
    fleet.on("web1", "grep theirs /tmp/list | cmp - /tmp/theirs");
}

fn a_new_mode_and_a_new_file_are_kept(fleet: &Fleet) {
    let create = r#"copy: {dest: /tmp/new, content: ours, force: false, validate: "sh -c 'echo theirs >/tmp/new' %s"}"#;
    let edit =
        r#"lineinfile: {path: /tmp/new, line: more, validate: "sh -c 'chmod 600 /tmp/new' %s"}"#;
    play(fleet, &[create, edit], true);
    assert_eq!(fleet.on("web1", "stat -c %a /tmp/new; cat /tmp/new"), "600\ntheirs\nmore");
}

/// Reading the pipe makes its writer create the file, which nothing tells the run.
fn a_registered_result_is_current(fleet: &Fleet) {
    let pipe = fleet.machine("web1").root.join("opt/pipe");
    let tasks = [
        "shell: mkfifo /opt/pipe; (touch /opt/late >/opt/pipe) >/dev/null 2>&1 &",
        "stat: {path: /opt/late}",
        &format!("debug: {{msg: \"{{{{ lookup('file', '{}') }}}}\"}}", pipe.display()),
        "stat: {path: /opt/late}, register: late, failed_when: not late.stat.exists",
    ];
    play(fleet, &tasks, true);
}

fn a_unit_whose_link_was_removed_is_enabled(fleet: &Fleet) {
    let enable = "systemd: {name: ssh, enabled: true}";
    let unlink = "shell: find /etc/systemd/system -lname '*/ssh.service' -delete";
    assert_eq!(play(fleet, &[enable, unlink, enable], true), ["ok", "changed", "changed"]);
    assert_eq!(fleet.on("web1", "systemctl is-enabled ssh"), "enabled");
}

fn a_bad_signature_fails_an_update_of_the_package_lists(fleet: &Fleet) {
    let script = r#"export GNUPGHOME=$PWD/gpg; mkdir -m 700 gpg; touch Packages
        "$0" --batch --passphrase '' --quick-generate-key example ed25519; "$0" --export >key.gpg
        printf 'Label: a\nDate: %s\nSHA256:\n %.64s 0 Packages\n' "$(date -Ru)" "$(sha256sum Packages)" |
          "$0" --clearsign >InRelease
        gpgconf --kill gpg-agent"#;
    let mut sign = std::process::Command::new("sh");
    sign.args(["-ec", script]).arg(prerequisites::program("gpg"));
    assert!(sign.current_dir(fleet.machine("web1").root.join("opt")).status().unwrap().success());
    let source = "deb [signed-by=/opt/key.gpg] copy:/opt ./";
    fleet.on(
        "web1",
        &format!("rm -f /etc/apt/sources.list.d/*; echo '{source}' >/etc/apt/sources.list"),
    );
    let update = ["apt: {update_cache: true, update_cache_retries: 1}"];
    play(fleet, &update, true);
    fleet.on("web1", "sed -i s/^Label:.a/Label:b/ /opt/InRelease");
    play(fleet, &update, false);
}
