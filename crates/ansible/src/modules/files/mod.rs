//! Modules that manage files and their contents.

pub(crate) mod assemble;
pub(crate) mod blockinfile;
pub(crate) mod content;
pub(crate) mod copy;
pub(crate) mod edit;
pub(crate) mod fetch;
pub(crate) mod file;
pub(crate) mod file_times;
pub(crate) mod find;
pub(crate) mod ini_file;
pub(crate) mod lineinfile;
pub(crate) mod links;
pub(crate) mod mode;
pub(crate) mod paths;
mod remote_copy;
pub(crate) mod replace;
pub(crate) mod results;
pub(crate) mod rsync_filter;
pub(crate) mod stat;
pub(crate) mod synchronize;
pub(crate) mod tempfile;
pub(crate) mod times;
pub(crate) mod tree;
pub(crate) mod unarchive;
pub(crate) mod walk;
