//! The command line: input validation, rendering, everyday commands and the shipped examples.

mod ansible_options;
mod bad_input;
mod everyday_commands;
mod examples;
mod http_proxy;
mod k3s_ansible;
mod kubeconfig;
mod logs;
mod options;
mod os_upgrade;
mod portability;
mod preflight;
mod project;
mod render;
mod run_journal;
mod sops;
mod validate;
mod variables;
