//! Checks archives of container images before any host gets them.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};
use std::path::PathBuf;

use k3sup_rs_core::error::{ExitCode, Failure};

use super::check_once;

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
    let invalid = |error: io::Error| match error.kind() {
        io::ErrorKind::Other => io::Error::other("it is damaged, or not a tar archive"),
        _ => error,
    };
    let mut has_index = false;
    for entry in tar::Archive::new((&mut *archive).chain(Truncation)).entries()? {
        let entry = entry.map_err(invalid)?;
        has_index |=
            matches!(entry.path_bytes().trim_prefix(b"./"), b"manifest.json" | b"index.json");
    }
    // The checksum of a compressed stream is at its end.
    io::copy(archive, &mut io::sink())?;
    if has_index { Ok(()) } else { Err(io::Error::other("it has no manifest.json or index.json")) }
}

/// Follows the content, so that an archive which ends between two entries is incomplete too.
struct Truncation;

impl Read for Truncation {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::UnexpectedEof.into())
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
        // The first entry is the directory.
        assert_eq!(problem(&plain[..512]).unwrap(), "it is incomplete");
        let mut pax = tar::Builder::new(Vec::new());
        pax.append_pax_extensions([("size", &b"9000"[..])]).unwrap();
        let mut header = tar::Header::new_ustar();
        header.set_size(0);
        pax.append_data(&mut header, "index.json", &[b' '; 9000][..]).unwrap();
        let pax = pax.into_inner().unwrap();
        let zstd = zstd::encode_all(plain.as_slice(), 0).unwrap();
        for archive in [plain, zstd, tar("-czf", "index.json"), pax] {
            assert_eq!(problem(&archive), None);
            assert_eq!(problem(&archive[..archive.len() / 2]).unwrap(), "it is incomplete");
        }
    }

    #[test]
    fn other_files_are_refused() {
        assert_eq!(problem(&[b'1'; 2000]).unwrap(), "it is damaged, or not a tar archive");
        assert!(problem(&tar("-cf", "notes")).unwrap().contains("no manifest.json"));
        let twins = ["/a/app.tar".into(), "/b/app.tar".into()];
        assert!(check_image_archives(&twins, "images").unwrap_err().message.contains("same name"));
    }
}
