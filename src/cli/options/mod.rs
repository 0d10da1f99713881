//! Options that several commands share.

mod drain;

pub(super) use drain::DrainArgs;
