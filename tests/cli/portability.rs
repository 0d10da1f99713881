//! The programs that `cargo install` builds must start on hosts with an older glibc.

use std::process::Command;

use crate::support::{DYNAMIC_BINARY, shown};

#[test]
fn the_programs_import_nothing_newer_than_glibc_2_34() {
    // An optional import has no version if this machine's glibc lacks it, so those are named.
    let too_new = regex::Regex::new(r"\w+@GLIBC_2\.(3[5-9]|[4-9]\d)|pidfd_\w+").expect("a pattern");
    for program in [DYNAMIC_BINARY, env!("CARGO_BIN_EXE_k3sup-rs-executor")] {
        let output = Command::new("nm").args(["--dynamic", "--undefined-only", program]).output();
        let output = output.expect("nm, which comes with the linker");
        assert!(output.status.success(), "{}", shown(&output));
        let imports = String::from_utf8_lossy(&output.stdout);
        let found: Vec<_> = too_new.find_iter(&imports).map(|symbol| symbol.as_str()).collect();
        assert!(found.is_empty(), "{program} imports {found:?}; see crates/allocator/src/glibc.rs");
    }
}
