//! Reads `~/.ssh/config` and `/etc/ssh/ssh_config`, along with the files that they include.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::words;

/// The maximum `Include` depth, the same as in OpenSSH.
const DEPTH_MAX: usize = 16;

/// The maximum size of a configuration file.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// A line that is neither blank nor a comment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Line {
    /// `file:line`.
    pub(super) place: String,
    pub(super) says: Says,
}

/// The directive on a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Says {
    /// Starts a block for the hosts that match these patterns.
    Host(Vec<String>),
    /// Starts a block that applies if these conditions hold.
    Match(Vec<String>),
    /// Includes the lines of other files at this point.
    Include(Vec<Vec<Line>>),
    /// An option's lower-case keyword and its arguments.
    Option(String, Vec<String>),
}

/// The context in which a file is read.
#[derive(Clone, Copy)]
pub(super) struct Origin<'a> {
    /// The base directory for relative `Include` paths.
    pub(super) directory: &'a Path,
    /// The directory that `~` expands to.
    pub(super) home: &'a Path,
    /// Whether the file is the user's own, and so must not be writable by others.
    pub(super) private: bool,
}

/// Parses a file into lines. A missing file yields no lines if `optional` is set.
pub(super) fn file(path: &Path, origin: Origin<'_>, optional: bool) -> Result<Vec<Line>, String> {
    included(path, origin, optional, 0)
}

fn included(
    path: &Path,
    origin: Origin<'_>,
    optional: bool,
    depth: usize,
) -> Result<Vec<Line>, String> {
    let text = match text(path, origin.private) {
        Ok(text) => text,
        Err(error) if optional && error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(format!("{}: {error}", path.display())),
    };
    if depth > DEPTH_MAX {
        return Err(format!(
            "{}: includes are nested more than {DEPTH_MAX} files deep",
            path.display()
        ));
    }
    let mut lines = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let place = format!("{}:{number}", path.display());
        let Some((keyword, arguments)) =
            words::split(line).map_err(|why| format!("{place}: {why}"))?
        else {
            continue;
        };
        let says = match keyword.as_str() {
            "host" => Says::Host(arguments),
            "match" => Says::Match(arguments),
            "include" => {
                let mut files = Vec::new();
                for pattern in &arguments {
                    for path in found(pattern, origin).map_err(|why| format!("{place}: {why}"))? {
                        files.push(included(&path, origin, true, depth + 1)?);
                    }
                }
                Says::Include(files)
            }
            _ => Says::Option(keyword, arguments),
        };
        lines.push(Line { place, says });
    }
    Ok(lines)
}

fn text(path: &Path, private: bool) -> io::Result<String> {
    let facts = std::fs::metadata(path)?;
    let own = rustix::process::geteuid().as_raw();
    let by_others = facts.mode() & 0o022 != 0 || ![0, own].contains(&facts.uid());
    // OpenSSH makes the same check: anyone who can write the file controls where connections go.
    if private && facts.is_file() && by_others {
        return Err(io::Error::other(
            "refusing to use the file because others can write it; run chmod 600 on it",
        ));
    }
    if facts.len() > FILE_BYTES_MAX {
        return Err(io::Error::other("the file is too large to be an SSH configuration"));
    }
    std::fs::read_to_string(path)
}

/// Returns the sorted files that match an `Include` pattern.
fn found(pattern: &str, origin: Origin<'_>) -> Result<Vec<PathBuf>, String> {
    let path = super::tokens::at_home(pattern, origin.home);
    let path = origin.directory.join(path);
    let text = path.to_str().ok_or("the path is not UTF-8")?;
    let paths = glob::glob(text).map_err(|error| error.to_string())?;
    Ok(paths.filter_map(Result::ok).collect())
}
