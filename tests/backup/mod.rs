//! Looking into snapshots, restoring a namespace, and rehearsing a restore.

mod applications;
mod contents;
mod namespace;
mod shop;
mod volumes;

use std::process::Output;

use crate::support::{Lab, kubernetes};

impl shop::Cluster for Lab {
    fn k3sup(&self, line: &str) -> Output {
        self.run(line.split(' ').chain(["-i", self.inventory_path()]))
    }

    fn kubectl(&self, line: &str) -> String {
        kubernetes::kubectl(self, line)
    }

    fn apply(&self, manifest: &str) {
        let file = self.dir.path().join("manifest.yaml");
        std::fs::write(&file, manifest).unwrap();
        kubernetes::kubectl(self, &format!("apply --server-side -f {}", file.display()));
    }
}
