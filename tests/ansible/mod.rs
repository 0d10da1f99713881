//! Playbooks and inventories: compatibility with Ansible, untrusted host output and SSH.

mod audit;
mod cases;
mod play;
mod ssh;
mod untrusted_output;
