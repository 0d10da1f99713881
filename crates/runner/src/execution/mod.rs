//! Executes plays: strategies, tasks, loops, handlers and their results.

pub(crate) mod dynamic_inventory;
pub(crate) mod free;
pub(crate) mod gathering;
pub(crate) mod handlers;
pub(crate) mod include;
pub(crate) mod include_vars;
pub mod items;
pub mod job;
pub(crate) mod local_actions;
pub(crate) mod meta;
pub(crate) mod pause_result;
pub mod pending;
pub(crate) mod perform;
pub mod play;
pub(crate) mod play_hosts;
pub mod play_keywords;
pub(crate) mod play_setup;
pub(crate) mod result_conditions;
pub(crate) mod selection;
pub(crate) mod task;
pub(crate) mod task_result;
pub mod wait;
