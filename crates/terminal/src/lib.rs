//! Terminal output shared by the command line and the `etcdctl` client.
//!
//! Text may come from a remote host, so [`output`] and [`table`] pass it through [`escape`] first.

pub mod escape;
pub mod output;
pub mod style;
pub mod table;
