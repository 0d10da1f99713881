//! Records the settings with which the node has started, so that a later edit of a drop-in can be undone.
//!
//! The record has the form of K3s's annotation `k3s.io/node-args`. `docs/storage.md` describes it.

use std::path::Path;

use k3sup_rs_protocol::layout::{NODE_ARGUMENTS_FILE, OMITTED_ARGUMENT};

use super::schema::{FLAGS, NodeFlagKind};
use super::source::{ConfigOrigin, ConfigValues};

/// The settings of the configuration files as arguments, without their secrets.
#[derive(Debug)]
pub struct NodeArguments(Vec<String>);

impl NodeArguments {
    /// Collects those of `values` that come from a file.
    pub fn of(values: &ConfigValues) -> Self {
        let mut arguments = Vec::new();
        for flag in FLAGS {
            // All tokens and keys must be quoted, and the URL of a proxy may have a password.
            let is_secret = flag.kind == NodeFlagKind::Quoted || flag.name == "etcd-s3-proxy";
            let all = values.all(flag.name).iter();
            for value in all.filter(|it| matches!(it.origin, ConfigOrigin::File(_))) {
                let text = if is_secret { OMITTED_ARGUMENT } else { value.text.expose() };
                arguments.extend([format!("--{}", flag.name), text.to_owned()]);
            }
        }
        Self(arguments)
    }

    /// Writes the record into `data_dir`. The node must run even if its disk is full.
    pub fn record(&self, data_dir: &Path) {
        let (path, text) = (data_dir.join(NODE_ARGUMENTS_FILE), serde_json::json!(self.0));
        if let Err(error) = k3sup_rs_core::fs::write_atomic(&path, text.to_string().as_bytes()) {
            tracing::warn!(%error, "cannot write {}", path.display());
            // The record of an earlier start would undo more than the next edit.
            drop(std::fs::remove_file(&path));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{NodeCommand, file};
    use super::*;

    #[test]
    fn the_record_has_the_merged_settings_and_no_secret() {
        let files = [
            ("config.yaml", "token: secret\nnode-label: [a=1]"),
            ("mine.yaml", "node-label+: [b=2]"),
        ];
        let values = file::parse(&files, NodeCommand::Agent).unwrap();
        let directory = tempfile::tempdir().unwrap();
        NodeArguments::of(&values).record(directory.path());
        assert_eq!(
            std::fs::read_to_string(directory.path().join(NODE_ARGUMENTS_FILE)).unwrap(),
            include_str!("../fixtures/node-args.json").trim_end()
        );
    }
}
