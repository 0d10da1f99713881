//! The K3s installation on a host, and the flags by which its settings are read.

pub mod flags;
pub mod installed;
