//! The command line.

#![allow(unreachable_pub, reason = "xflags generates public types")]

xflags::xflags! {
    /// Development tasks of k3sup-rs.
    cmd xtask {
        /// Lint the doc comments, and check that no path of xtask/api-baseline.txt is lost.
        cmd api {
            /// Print all public paths instead, in the format of the baseline.
            optional --list
        }
    }
}
