//! Who: hosts, groups, variables and how to reach a host, in Ansible's forms.
//!
//! The way of a value: [`load`](Inventory::load) reads files (`source`) and asks programs (`program`),
//! `tree` makes groups and hosts of them, `resolve` puts the variables in order and types what the product
//! itself uses, and `check` refuses what cannot be meant. Everything but `load`, `program`, and `change`,
//! which finds a name in the files, is pure; all findings come at once, each with file, line and column.
//!
//! Knows nothing of playbooks and connections.

mod change;
mod check;
mod connection;
mod extra;
mod ini;
mod k3s_ansible;
mod layers;
mod literal;
mod load;
mod model;
mod names;
mod pattern;
mod program;
mod range;
mod resolve;
mod source;
mod ssh_args;
mod tree;

pub use change::Place;
pub use connection::{
    Become, BecomeMethod, Connection, Container, HostKeys, KNOWN as CONNECTION_VARIABLES, Ssh,
    reached,
};
pub use extra::{ExtraVars, is_secret_name, secret_variable, variable};
pub use load::{Request, vars_text};
pub use model::{Host, Inventory};
pub use pattern::{PatternError, select, select_among};
pub use resolve::Need;
pub use source::{Source, Sources, VarsFiles};

#[cfg(test)]
mod hostile_tests;
#[cfg(test)]
mod tests;
