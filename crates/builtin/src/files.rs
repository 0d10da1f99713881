//! The playbooks and templates for the built-in node, which are compiled into the program.

use k3sup_rs_distribution::{Files, embed};

pub(crate) static FILES: Files = embed![
    "playbooks/certificate-rotate-ca-drop.yml",
    "playbooks/certificate-rotate-ca-sign.yml",
    "playbooks/certificate-rotate-ca-trust.yml",
    "playbooks/certificate-rotate.yml",
    "playbooks/remove-node.yml",
    "playbooks/remove.yml",
    "playbooks/replace.yml",
    "playbooks/reset.yml",
    "playbooks/restart.yml",
    "playbooks/restore.yml",
    "playbooks/site.yml",
    "playbooks/token-rotate.yml",
    "playbooks/upgrade-node.yml",
    "playbooks/upgrade.yml",
    "playbooks/verify-quorum.yml",
    "playbooks/verify-restore.yml",
    "playbooks/verify.yml",
    "templates/agent.openrc.j2",
    "templates/agent.service.j2",
    "templates/agent.yaml.j2",
    "templates/bootstrap.yaml.j2",
    "templates/env.j2",
    "templates/server.openrc.j2",
    "templates/server.service.j2",
    "templates/server.yaml.j2",
];
