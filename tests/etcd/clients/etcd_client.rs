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

/// The crate's calls fail during an election, which a busy machine must not cause. The minimum
/// lease grows with the timeout, and must stay below the 10 s that one test asks for.
const SLOW_ELECTIONS: [&str; 1] = ["--election-timeout=5000"];

/// Members in a private network namespace.
struct Cluster {
    // Dropped before the directory with their logs, which they print after a failure.
    _members: Vec<Member>,
    shipped: PathBuf,
    trio: ThreeMembers,
    namespace: Namespace,
}

impl Cluster {
    fn begin(members: &[usize], flags: &[&str]) -> Self {
        let shipped = prerequisites::tool("K3SUP_TEST_ETCD_CLIENT", "etcd-client");
        let namespace = Namespace::new(HOSTS);
        let trio = ThreeMembers::under("127.0.0".to_owned(), namespace.prefix(Path::new("/")));
        let members = trio.start_cluster(members, &[&SLOW_ELECTIONS, flags].concat());
        Self { _members: members, shipped, trio, namespace }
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
    #[track_caller]
    fn run(&self, name: &str, arguments: &[&str]) {
        assert_passed(&self.program(name).args(arguments).output().unwrap());
    }

    /// Creates the user that the tests log in as.
    fn with_root(self) -> Self {
        self.ask(1, "auth/user/add", r#"{"name":"root","password":"rootpwd"}"#);
        self.ask(1, "auth/user/grant", r#"{"user":"root","role":"root"}"#);
        self
    }
}

/// Asserts that a program ran at least one test and passed.
#[track_caller]
fn assert_passed(output: &Output) {
    let text = shown(output);
    assert!(output.status.success() && !text.contains(" 0 passed"), "{text}");
}

/// Runs all tests that are not ignored or excluded by `skip`.
fn all(members: &[usize], skip: &[&str]) {
    // Only these need tokens that expire at once. On a busy machine, the others could outlast theirs.
    let expiry = "test_auth_refresh_token";
    Cluster::begin(members, &["--auth-token-ttl=2"]).with_root().run("client", &[expiry]);

    let cluster = Cluster::begin(members, &[]).with_root();
    cluster.run("namespace", &[]);
    cluster.run("client", &[&["--skip", expiry], skip].concat());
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
    let cluster = Cluster::begin(&all, &[]);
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
    let _fourth = cluster.trio.start(4, &all, &[&more[..], &advertise, &SLOW_ELECTIONS].concat());
    assert_passed(&test.join().unwrap());
}
