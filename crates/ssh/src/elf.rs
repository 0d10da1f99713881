//! Determines from ELF headers which machine and C library a Linux binary requires. Performs no
//! I/O.

use std::fmt;

use object::Endianness;
use object::elf::{FileHeader32, FileHeader64};
use object::read::elf::{FileHeader, ProgramHeader as _};

/// A version of glibc, for example 2.36.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Glibc(u32, u32);

/// The C library that a binary is linked to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LibcRequirement {
    /// No C library: the binary is statically linked.
    Nothing,
    /// musl's loader.
    Musl,
    /// glibc of at least this version.
    Glibc(Glibc),
}

/// The C library that a host has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HostLibc {
    /// glibc of this version.
    Glibc(Glibc),
    /// musl.
    Musl,
    /// The C library could not be determined.
    Unknown,
}

impl fmt::Display for Glibc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "glibc {}.{}", self.0, self.1)
    }
}

impl fmt::Display for LibcRequirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("no C library"),
            Self::Musl => f.write_str("musl"),
            Self::Glibc(version) => version.fmt(f),
        }
    }
}

impl fmt::Display for HostLibc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Glibc(version) => version.fmt(f),
            Self::Musl => f.write_str("musl"),
            Self::Unknown => f.write_str("an unknown C library"),
        }
    }
}

impl HostLibc {
    /// Parses the value that the executor lookup script prints: `glibc-2.36`, `musl`, or anything
    /// else for unknown.
    pub(super) fn parse(word: &str) -> Self {
        match word.strip_prefix("glibc-").and_then(version) {
            Some(version) => Self::Glibc(version),
            None if word == "musl" => Self::Musl,
            None => Self::Unknown,
        }
    }

    /// Returns whether a binary with these requirements can start. If the host's library is
    /// unknown, returns `true` so that the binary is tried.
    pub(super) fn meets(self, required_libc: LibcRequirement) -> bool {
        match (required_libc, self) {
            (LibcRequirement::Nothing, _)
            | (_, Self::Unknown)
            | (LibcRequirement::Musl, Self::Musl) => true,
            (LibcRequirement::Glibc(required_libc), Self::Glibc(available)) => {
                available >= required_libc
            }
            (LibcRequirement::Musl, Self::Glibc(_)) | (LibcRequirement::Glibc(_), Self::Musl) => {
                false
            }
        }
    }
}

/// Parses a version such as `2.36` or `2.2.5`, ignoring everything after the second number.
fn version(text: &str) -> Option<Glibc> {
    let mut parts = text.split('.');
    let major = parts.next()?.parse().ok()?;
    Some(Glibc(major, parts.next()?.parse().ok()?))
}

/// Returns the first glibc that defines a symbol version such as `GLIBC_2.34`.
fn first_release_with(symbol_version: &str) -> Option<Glibc> {
    match symbol_version.strip_prefix("GLIBC_")? {
        // Packed relocations, which some distributions' linkers write by default.
        "ABI_DT_RELR" => Some(Glibc(2, 36)),
        number => version(number),
    }
}

/// Returns the C library that the binary requires, or `None` if it is not a valid ELF file.
pub(super) fn required_libc(bytes: &[u8]) -> Option<LibcRequirement> {
    match object::FileKind::parse(bytes).ok()? {
        object::FileKind::Elf32 => parse_requirement::<FileHeader32<Endianness>>(bytes),
        object::FileKind::Elf64 => parse_requirement::<FileHeader64<Endianness>>(bytes),
        _ => None,
    }
}

fn parse_requirement<Header: FileHeader<Endian = Endianness>>(
    bytes: &[u8],
) -> Option<LibcRequirement> {
    let header = Header::parse(bytes).ok()?;
    let endian = header.endian().ok()?;
    let segments = header.program_headers(endian, bytes).ok()?;
    let loader = segments.iter().find_map(|segment| segment.interpreter(endian, bytes).ok()?);
    let Some(loader) = loader else { return Some(LibcRequirement::Nothing) };
    if String::from_utf8_lossy(loader).contains("ld-musl-") {
        return Some(LibcRequirement::Musl);
    }
    let mut newest = Glibc(2, 0);
    let sections = header.sections(endian, bytes).ok()?;
    if let Some((mut libraries, link)) = sections.gnu_verneed(endian, bytes).ok()? {
        let strings = sections.strings(endian, bytes, link).ok()?;
        while let Some((_, mut versions)) = libraries.next().ok()? {
            while let Some(needed) = versions.next().ok()? {
                let name = String::from_utf8_lossy(needed.name(endian, strings).ok()?);
                newest = newest.max(first_release_with(&name).unwrap_or(newest));
            }
        }
    }
    Some(LibcRequirement::Glibc(newest))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn hosts_and_binaries_are_compared() {
        let old = HostLibc::parse("glibc-2.31");
        assert_eq!(old, HostLibc::Glibc(Glibc(2, 31)));
        assert!(
            old.meets(LibcRequirement::Glibc(Glibc(2, 9)))
                && old.meets(LibcRequirement::Glibc(Glibc(2, 31)))
        );
        assert!(
            !old.meets(LibcRequirement::Glibc(Glibc(2, 34))) && !old.meets(LibcRequirement::Musl)
        );
        assert!(HostLibc::parse("musl").meets(LibcRequirement::Musl));
        assert!(!HostLibc::parse("musl").meets(LibcRequirement::Glibc(Glibc(2, 1))));
        for word in ["-", "", "glibc-x", "glibc-2"] {
            assert_eq!(HostLibc::parse(word), HostLibc::Unknown, "{word}");
        }
        assert!(HostLibc::Unknown.meets(LibcRequirement::Glibc(Glibc(2, 99))));
        assert!(old.meets(LibcRequirement::Nothing));
    }

    #[test]
    fn own_libc_requirement_is_detected() {
        let own = std::fs::read("/proc/self/exe").unwrap();
        let needs = required_libc(&own).unwrap();
        if cfg!(target_env = "gnu") && !cfg!(target_feature = "crt-static") {
            assert_matches!(needs, LibcRequirement::Glibc(version) if version > Glibc(2, 10));
        }
    }

    #[test]
    fn symbol_versions_name_a_release() {
        assert_eq!(first_release_with("GLIBC_2.2.5"), Some(Glibc(2, 2)));
        assert_eq!(first_release_with("GLIBC_ABI_DT_RELR"), Some(Glibc(2, 36)));
        assert_eq!(first_release_with("GCC_3.0"), None);
    }

    #[test]
    fn other_files_are_not_binaries() {
        assert_eq!(required_libc(b"#!/bin/sh\n"), None);
        assert_eq!(required_libc(b"\x7fELF"), None);
    }
}
