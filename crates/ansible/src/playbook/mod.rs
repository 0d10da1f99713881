//! Parses playbooks in Ansible's syntax into typed plays, blocks and tasks. Does no I/O.
//!
//! [`parse()`] reads one playbook and loads its imports through a [`PlaybookSource`]. All unknown keywords
//! are reported together, with file, line, column and "did you mean". [`program`] flattens a play
//! into steps and determines which of them a host runs after a failure.
//!
//! Does not depend on hosts or inventories, and knows only the arguments of modules, not their
//! behaviour.

mod arguments;
mod deferred;
mod handlers;
mod include;
mod inherited;
mod invocation;
mod keys;
mod location;
mod omitted;
mod parse;
mod play;
pub mod program;
mod role;
mod role_files;
mod role_reference;
mod scope;
mod source;
mod task;
mod types;
mod value;

pub use arguments::check_arguments;
pub use deferred::{DeferredError, UnguardedTask};
pub use include::expand_include;
pub use inherited::Inherited;
pub use location::{PlaybookRole, TaskLocation, VarLayer};
pub use parse::{parse, parse_deferring};
pub use play::is_free_strategy;
pub use role_files::{layer, load_vars, read_vars};
pub use scope::ParseSettings;
pub use source::{PlaybookSource, SourceFile};
pub use types::{
    Block, DynamicInclude, HostOrder, IncludeSource, IncludedTasks, Loop, Play, PlayKeywords,
    Playbook, Setting, SpannedText, Task, TaskItem, VarsPrompt, WaveSize,
};
pub(crate) use value::is_variable_name;

#[cfg(test)]
mod keyword_tests;
#[cfg(test)]
mod tests;
