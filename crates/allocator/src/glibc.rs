//! Lets a program that is built with a newer glibc start with glibc 2.34.
//!
//! The control node uploads itself to hosts, whose systems are often older. A program requires the
//! newest version of any symbol that it imports, even if it never calls it. The few newer symbols
//! are defined here, so that they are not imported. Static linking would lose the system's name
//! services, such as mDNS.

/// Defines the symbols. Only our binaries invoke this, so users of the library keep glibc's own.
#[macro_export]
macro_rules! support_older_glibc {
    () => {
        #[cfg(all(target_os = "linux", target_env = "gnu", not(target_feature = "crt-static")))]
        mod older_glibc {
            use std::ffi::{c_char, c_int, c_long, c_void};

            const ENOSYS: c_int = 38;

            unsafe extern "C" {
                fn strtol(text: *const c_char, end: *mut *mut c_char, base: c_int) -> c_long;
                safe fn __errno_location() -> *mut c_int;
            }

            /// The headers of glibc 2.38 rename mimalloc's `strtol` to this. They differ only for
            /// the prefix `0b`, and mimalloc reads decimal numbers.
            #[unsafe(no_mangle)]
            unsafe extern "C" fn __isoc23_strtol(
                text: *const c_char,
                end: *mut *mut c_char,
                base: c_int,
            ) -> c_long {
                // SAFETY: both functions have the same contract.
                unsafe { strtol(text, end, base) }
            }

            /// From glibc 2.39. The standard library calls it only for the unstable
            /// `Command::create_pidfd`.
            #[unsafe(no_mangle)]
            extern "C" fn pidfd_spawnp(
                _pidfd: *mut c_int,
                _file: *const c_char,
                _actions: *const c_void,
                _attributes: *const c_void,
                _argv: *const *mut c_char,
                _envp: *const *mut c_char,
            ) -> c_int {
                ENOSYS
            }

            /// The same as for `pidfd_spawnp`.
            #[unsafe(no_mangle)]
            extern "C" fn pidfd_getpid(_pidfd: c_int) -> c_int {
                // SAFETY: the pointer is valid for as long as this thread runs.
                unsafe { __errno_location().write(ENOSYS) };
                -1
            }
        }
    };
}
