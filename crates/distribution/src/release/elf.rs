//! Determines a program's target machine and its size from its headers (elf(5)).

use object::elf::{FileHeader32, FileHeader64};
use object::read::elf::{FileHeader, ProgramHeader as _};
use object::{Endianness, FileKind, ReadRef};

/// The ELF machine numbers, with the names that `uname -m` reports for them.
const MACHINES: [(u16, &[&str]); 5] = [
    (0x03, &["i386", "i686"]),
    (0x16, &["s390x"]),
    (0x28, &["armv6l", "armv7l", "armv8l", "arm"]),
    (0x3e, &["x86_64"]),
    (0xb7, &["aarch64", "arm64"]),
];

/// The number of header bytes needed.
pub(super) const HEADER_BYTES: usize = 20;

/// Returns why a program that starts with `header` cannot run on `architecture` (as `uname -m`
/// names it). Returns `None` if it can, or if it is not an ELF file, because a script runs
/// anywhere.
pub(super) fn architecture_mismatch(header: &[u8], architecture: &str) -> Option<String> {
    let [0x7f, b'E', b'L', b'F', _, order, ..] = header else { return None };
    let bytes: [u8; 2] = header.get(18..20)?.try_into().ok()?;
    let number = if *order == 2 { u16::from_be_bytes(bytes) } else { u16::from_le_bytes(bytes) };
    let names = MACHINES.iter().find(|(machine, _)| *machine == number).map(|(_, names)| *names);
    match names {
        Some(names) if names.contains(&architecture) => None,
        Some(names) => {
            let name = names.first().copied().unwrap_or_default();
            Some(format!("it is built for {name}, but the host is {architecture}"))
        }
        None => {
            Some(format!("it is built for machine {number:#x}, but the host is {architecture}"))
        }
    }
}

/// Returns the size that the headers of `program` require, or `None` if it is not an ELF file.
pub(super) fn required_size<'a>(program: impl ReadRef<'a>) -> Option<u64> {
    match FileKind::parse(program).ok()? {
        FileKind::Elf32 => end_of_content::<FileHeader32<Endianness>>(program),
        FileKind::Elf64 => end_of_content::<FileHeader64<Endianness>>(program),
        _ => None,
    }
}

fn end_of_content<'a, Header: FileHeader<Endian = Endianness>>(
    program: impl ReadRef<'a>,
) -> Option<u64> {
    let header = Header::parse(program).ok()?;
    let endian = header.endian().ok()?;
    let table = |offset: Header::Word, entries: u16, entry_bytes: u16| {
        (offset.into(), u64::from(entries) * u64::from(entry_bytes))
    };
    let tables: [(u64, u64); 2] = [
        table(header.e_phoff(endian), header.e_phnum(endian), header.e_phentsize(endian)),
        table(header.e_shoff(endian), header.e_shnum(endian), header.e_shentsize(endian)),
    ];
    let segments = header.program_headers(endian, program).unwrap_or_default();
    let ranges = segments.iter().map(|segment| segment.file_range(endian)).chain(tables);
    ranges.filter(|(_, size)| *size > 0).map(|(offset, size)| offset.saturating_add(size)).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(machine: u16, big: bool) -> Vec<u8> {
        let mut header = vec![0; HEADER_BYTES];
        header[..6].copy_from_slice(&[0x7f, b'E', b'L', b'F', 2, if big { 2 } else { 1 }]);
        let bytes = if big { machine.to_be_bytes() } else { machine.to_le_bytes() };
        header[18..].copy_from_slice(&bytes);
        header
    }

    #[test]
    fn a_program_for_another_machine_is_found() {
        assert_eq!(architecture_mismatch(&header(0x3e, false), "x86_64"), None);
        assert_eq!(architecture_mismatch(&header(0xb7, false), "aarch64"), None);
        assert_eq!(architecture_mismatch(&header(0x16, true), "s390x"), None);
        assert_eq!(
            architecture_mismatch(&header(0xb7, false), "x86_64").unwrap(),
            "it is built for aarch64, but the host is x86_64"
        );
        assert!(architecture_mismatch(&header(0xf3, false), "x86_64").unwrap().contains("0xf3"));
        assert_eq!(architecture_mismatch(b"#!/usr/bin/env python3\n", "x86_64"), None);
        assert_eq!(architecture_mismatch(b"", "x86_64"), None);
    }
}
