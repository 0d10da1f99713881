//! Restores a namespace of a real K3s.

#[path = "../backup/shop.rs"]
mod shop;

use std::process::Output;

use self::shop::{Cluster, assert_has};
use crate::fleet::Fleet;
use crate::machines::Login;
use crate::support::kubernetes;

impl Cluster for Fleet {
    fn k3sup(&self, line: &str) -> Output {
        let inventory = self.inventory();
        self.run(&line.split(' ').chain(["-i", &inventory]).collect::<Vec<_>>())
    }

    fn kubectl(&self, line: &str) -> String {
        self.on("server1", &format!("k3s kubectl {line}"))
    }

    fn apply(&self, manifest: &str) {
        self.kubectl(&format!("apply --server-side -f - <<'END'\n{manifest}\nEND\n"));
    }
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_a_deleted_namespace_of_a_real_k3s_comes_back() {
    let api_server = kubernetes::programs(kubernetes::VERSION).join("kube-apiserver");
    let mut fleet = crate::k3s::fleet(&[("server1", 11, Login::Root)]);
    crate::k3s::configure(&mut fleet, "secrets-encryption", true.into());
    fleet.ok("up", &["--yes"]);
    fleet.wait_ready(1);
    shop::populate(&fleet);
    let snapshot = fleet.save("before");
    let file = fleet.network.dir.path().join("before.db");
    fleet.exits(0, &format!("snapshot fetch {snapshot} --plain --file {}", file.display()));
    shop::assert_decoded_as_served(&fleet, &file);
    shop::delete_and_restore(&fleet, &snapshot);
    let rehearsal = fleet
        .exits(0, &format!("snapshot rehearse {snapshot} --api-server {}", api_server.display()));
    assert_has(&rehearsal, &["the token opens its bootstrap data", "the snapshot restores"]);
}
