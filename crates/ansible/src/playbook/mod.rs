//! Parses playbooks in Ansible's syntax into typed plays, blocks and tasks. Does no I/O.
//!
//! [`parse()`] reads one playbook and loads its imports through a [`Source`]. All unknown keywords
//! are reported together, with file, line, column and "did you mean". [`program`] flattens a play
//! into steps and determines which of them a host runs after a failure.
//!
//! Does not depend on hosts or inventories, and knows only the arguments of modules, not their
//! behaviour.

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
