//! Operations on K3s clusters. The Python package `fake_k3s` in this directory stands in for K3s.

mod addresses;
mod adopt;
mod agent_token;
mod bootstrap;
mod defaults;
mod encryption;
mod k3sup_commands;
mod lifecycle;
mod new_cluster;
mod operations;
mod restore;
mod restore_faults;
mod settings;
mod shapes;
mod snapshots;
mod token;
mod uninstall;
mod up;
mod upgrade;
mod verify;
mod versions;
