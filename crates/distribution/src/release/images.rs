//! Checks archives of container images before any host gets them.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};
use std::path::PathBuf;

use k3sup_rs_core::error::{ExitCode, Failure};

use super::check_once;

const BLOCK_BYTES: u64 = 512;

/// Checks that `paths`, the value of `variable`, are complete image archives with distinct names.
/// They may be compressed with gzip or zstd.
pub fn check_image_archives(paths: &[PathBuf], variable: &str) -> Result<(), Failure> {
    for path in paths {
        let refusal = |reason: String, advice: &str| {
            Failure::new(ExitCode::BadInput, format!("{} (`{variable}`) {reason}", path.display()))
                .hint(format!("{advice}; nothing was changed"))
        };
        if let Some(other) =
            paths.iter().find(|it| *it != path && it.file_name() == path.file_name())
        {
            let reason = format!("and {} would have the same name on a host", other.display());
            return Err(refusal(reason, "rename one of them"));
        }
        check_once(path, "images", || check_content(&mut File::open(path)?)).map_err(|error| {
            refusal(
                format!("is not a usable image archive: {error}"),
                "create it with `docker save` or `ctr images export`, and compress it with gzip or \
                 zstd if at all",
            )
        })?;
    }
    Ok(())
}

fn check_content(content: &mut dyn Read) -> io::Result<()> {
    let mut content = BufReader::with_capacity(1 << 16, content);
    let result = match content.fill_buf()? {
        [0x1f, 0x8b, ..] => check_tar(&mut flate2::bufread::MultiGzDecoder::new(content)),
        // `pzstd` starts with a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            check_tar(&mut zstd::Decoder::with_buffer(content)?)
        }
        _ => check_tar(&mut content),
    };
    result.map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => io::Error::other("it is incomplete"),
        _ => error,
    })
}

/// Reads a tar archive to its end, and looks for the index of the Docker or the OCI format.
fn check_tar(archive: &mut dyn Read) -> io::Result<()> {
    let (mut header, mut has_index) = ([0; 512], false);
    loop {
        archive.read_exact(&mut header)?;
        if header == [0; 512] {
            break;
        }
        let size = entry_size(&header).ok_or_else(|| io::Error::other("invalid tar header"))?;
        let name = header.split(|byte| *byte == 0).next().unwrap_or_default();
        let name = name.trim_prefix(b"./");
        has_index |= matches!(name, b"manifest.json" | b"index.json");
        let padded = size.div_ceil(BLOCK_BYTES).saturating_mul(BLOCK_BYTES);
        let mut entry = Read::take(&mut *archive, padded);
        // The size of an entry of 8 GiB or more is in a preceding PAX header, which ends this check.
        if header.get(156) == Some(&b'x') {
            let mut records = Vec::new();
            entry.read_to_end(&mut records)?;
            if records.windows(6).any(|text| text == b" size=") {
                return Ok(());
            }
        }
        io::copy(&mut entry, &mut io::sink())?;
    }
    // The checksum of a compressed stream is at its end.
    io::copy(archive, &mut io::sink())?;
    if has_index { Ok(()) } else { Err(io::Error::other("it has no manifest.json or index.json")) }
}

/// Returns the size in a tar header, if the header's checksum is right.
fn entry_size(header: &[u8]) -> Option<u64> {
    let octal = |field: &[u8]| {
        u64::from_str_radix(str::from_utf8(field).ok()?.trim_matches(['\0', ' ']), 8).ok()
    };
    let sum = |bytes: &[u8]| bytes.iter().copied().map(u64::from).sum::<u64>();
    let checksum = header.get(148..156)?;
    if octal(checksum)? != sum(header) - sum(checksum) + sum(&[b' '; 8]) {
        return None;
    }
    match header.get(124..136)? {
        [0x80, _, _, _, binary @ ..] => Some(u64::from_be_bytes(binary.try_into().ok()?)),
        field => octal(field),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn tar(options: &str, name: &str) -> Vec<u8> {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(name), "[]".repeat(9000)).unwrap();
        Command::new("tar").args([options, "-", "."]).current_dir(&dir).output().unwrap().stdout
    }

    fn problem(mut content: &[u8]) -> Option<String> {
        check_content(&mut content).err().map(|error| error.to_string())
    }

    #[test]
    fn an_archive_may_be_compressed_but_not_truncated() {
        let plain = tar("-cf", "manifest.json");
        let zstd = zstd::encode_all(plain.as_slice(), 0).unwrap();
        for archive in [plain, zstd, tar("-czf", "index.json")] {
            assert_eq!(problem(&archive), None);
            assert_eq!(problem(&archive[..archive.len() / 2]).unwrap(), "it is incomplete");
        }
    }

    #[test]
    fn other_files_are_refused() {
        assert_eq!(problem(&[b'1'; 2000]).unwrap(), "invalid tar header");
        assert!(problem(&tar("-cf", "notes")).unwrap().contains("no manifest.json"));
        let twins = ["/a/app.tar".into(), "/b/app.tar".into()];
        assert!(check_image_archives(&twins, "images").unwrap_err().message.contains("same name"));
    }
}
