//! Order: playbooks in Ansible's syntax → typed plays, blocks and tasks. Pure.
//!
//! [`parse()`] reads one playbook; files that it imports come through a [`Source`]. Every keyword is
//! known or refused with file, line, column and "did you mean", all at once. [`program`] flattens a
//! play into steps and says which of them a host runs when something failed.
//!
//! Knows nothing of hosts, inventories and of what a module does; only which arguments it has.

mod arguments;
mod include;
mod inherited;
mod keys;
mod parse;
mod place;
mod play;
pub mod program;
mod role;
mod role_files;
mod source;
mod task;
mod types;
mod uses;
mod value;
mod words;

pub use arguments::check_arguments;
pub use include::open;
pub use inherited::Inherited;
pub use parse::parse;
pub use place::{Layer, Place, Role};
pub use role_files::{layer, read_vars};
pub use source::{Source, SourceFile};
pub use types::{
    Block, From, Item, Later, Loop, Opened, Order, Play, Playbook, Prompt, Setting, Task, Text,
    WaveSize,
};

#[cfg(test)]
mod tests;
