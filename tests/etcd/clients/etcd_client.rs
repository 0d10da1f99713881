//! Runs the unmodified tests of the `etcd-client` crate. They expect a member at `localhost:2379`,
//! so each run gets its own network namespace.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::support::member::Member;
use crate::support::namespace::Namespace;
use crate::support::three_members::ThreeMembers;
use crate::support::{prerequisites, shown, wait_for};

/// The namespace's `/etc/hosts`. One test adds `node4` as a member.
const HOSTS: &str = "127.0.0.1 localhost\n127.0.0.4 node4\n";

/// Members in a private network namespace.
struct Cluster {
    shipped: PathBuf,
    trio: ThreeMembers,
    namespace: Namespace,
    _members: Vec<Member>,
}

impl Cluster {
    fn begin(members: &[usize]) -> Self {
        let shipped = prerequisites::tool("K3SUP_TEST_ETCD_CLIENT", "etcd-client");
        let namespace = Namespace::new(HOSTS);
        let trio = ThreeMembers::under("127.0.0".to_owned(), namespace.prefix(Path::new("/")));
        // The crate's tests require this token TTL.
        let members = trio.start_cluster(members, &["--auth-token-ttl=2"]);
        Self { shipped, trio, namespace, _members: members }
    }

    /// Calls a member's JSON API.
    fn ask(&self, member: usize, path: &str, body: &str) -> String {
        let url = format!("{}/v3/{path}", self.trio.url(member, 2379));
        let mut curl = self.namespace.command(Path::new("/"), Path::new("curl"));
        let output = curl.args(["-sS", "--fail-with-body", "-d", body, &url]).output().unwrap();
        assert!(output.status.success(), "{}", shown(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns the command for one of the crate's test programs.
    fn program(&self, name: &str) -> Command {
        let program = self.shipped.join("tests").join(name);
        self.namespace.command(&self.shipped.join("source"), &program)
    }

    /// Runs one of the crate's test programs.
    fn run(&self, name: &str, arguments: &[&str]) -> Result<(), String> {
        verdict(&self.program(name).args(arguments).output().unwrap())
    }
}

/// Returns `Ok` if a program ran at least one test and passed, or else its output.
fn verdict(output: &Output) -> Result<(), String> {
    let output_text = String::from_utf8_lossy(&output.stdout);
    let passed = output.status.success() && !output_text.contains(" 0 passed");
    if passed { Ok(()) } else { Err(shown(output)) }
}

/// Runs test programs on a new cluster, with up to three attempts. Their tokens expire after two
/// seconds and their calls fail during elections, so they can fail on a stalled machine.
fn passes(members: &[usize], run: impl Fn(&Cluster) -> Result<(), String>) {
    for left in (0..3).rev() {
        let cluster = Cluster::begin(members);
        let Err(output_text) = run(&cluster) else { return };
        assert!(left > 0, "{output_text}");
        eprintln!("FAILED, retrying: {output_text}");
    }
}

/// Creates the user that the tests log in as, and runs all that are not ignored or excluded by
/// `skip`.
fn all(members: &[usize], skip: &[&str]) {
    passes(members, |cluster| {
        cluster.ask(1, "auth/user/add", r#"{"name":"root","password":"rootpwd"}"#);
        cluster.ask(1, "auth/user/grant", r#"{"user":"root","role":"root"}"#);
        cluster.run("namespace", &[])?;
        cluster.run("client", skip)
    });
}

#[test]
#[ignore = "needs root and the tests of the etcd-client crate: run `cargo xtask test`"]
fn its_own_tests_pass_against_one_member() {
    all(&[1], &[]);
}

#[test]
#[ignore = "needs root and the tests of the etcd-client crate: run `cargo xtask test`"]
fn its_own_tests_pass_against_three_members() {
    // With several members, this test expects a response header that etcd does not send either.
    all(&[1, 2, 3], &["--skip", "test_move_leader"]);
}

#[test]
#[ignore = "needs root and the tests of the etcd-client crate: run `cargo xtask test`"]
fn its_learner_is_promoted_and_removed() {
    let all = [1, 2, 3];
    passes(&all, |cluster| {
        let mut test = cluster.program("client");
        test.args(["--exact", "test_cluster", "--ignored"]);
        let test = std::thread::spawn(move || test.output().unwrap());
        // The fourth member may query any of the others at startup.
        wait_for("the fourth member in each list", || {
            let listed = |member: &usize| {
                cluster.ask(*member, "cluster/member/list", "{}").contains("http://node4:2380")
            };
            (all.iter().all(listed) || test.is_finished()).then_some(())
        });
        let initial = format!("{},m4=http://node4:2380", cluster.trio.initial(&all));
        let more = ["--initial-cluster", &initial, "--initial-cluster-state", "existing"];
        let advertise = ["--initial-advertise-peer-urls", "http://node4:2380"];
        let _fourth = cluster.trio.start(4, &all, &[&more[..], &advertise].concat());
        verdict(&test.join().unwrap())
    });
}
