//! Reads `~/.ssh/config` and `/etc/ssh/ssh_config`, along with the files that they include.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::tokenizer;

/// The maximum `Include` depth, the same as in OpenSSH.
const DEPTH_MAX: usize = 16;

/// The maximum size of a configuration file.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// A line that is neither blank nor a comment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ConfigLine {
    /// `file:line`.
    pub(super) location: String,
    pub(super) directive: ConfigDirective,
}

/// The directive on a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ConfigDirective {
    /// Starts a block for the hosts that match these patterns.
    Host(Vec<String>),
    /// Starts a block that applies if these conditions hold.
    Match(Vec<String>),
    /// Includes the lines of other files at this point.
    Include(Vec<Vec<ConfigLine>>),
    /// An option's lower-case keyword and its arguments.
    Option(String, Vec<String>),
}

/// The context in which a file is read.
#[derive(Clone, Copy)]
pub(super) struct ReadContext<'a> {
    /// The base directory for relative `Include` paths.
    pub(super) directory: &'a Path,
    /// The directory that `~` expands to.
    pub(super) home: &'a Path,
    /// Whether the file is the user's own, and so must not be writable by others.
    pub(super) private: bool,
}

/// Parses a file into lines. A missing file yields no lines if `optional` is set.
pub(super) fn file(
    path: &Path,
    context: ReadContext<'_>,
    optional: bool,
) -> Result<Vec<ConfigLine>, String> {
    read_nested(path, context, optional, 0)
}

fn read_nested(
    path: &Path,
    context: ReadContext<'_>,
    optional: bool,
    depth: usize,
) -> Result<Vec<ConfigLine>, String> {
    let text = match text(path, context.private) {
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
        let location = format!("{}:{number}", path.display());
        let Some((keyword, arguments)) =
            tokenizer::split(line).map_err(|reason| format!("{location}: {reason}"))?
        else {
            continue;
        };
        let directive = match keyword.as_str() {
            "host" => ConfigDirective::Host(arguments),
            "match" => ConfigDirective::Match(arguments),
            "include" => {
                let mut files = Vec::new();
                for pattern in &arguments {
                    for path in expand_include(pattern, context)
                        .map_err(|reason| format!("{location}: {reason}"))?
                    {
                        files.push(read_nested(&path, context, true, depth + 1)?);
                    }
                }
                ConfigDirective::Include(files)
            }
            _ => ConfigDirective::Option(keyword, arguments),
        };
        lines.push(ConfigLine { location, directive });
    }
    Ok(lines)
}

fn text(path: &Path, private: bool) -> io::Result<String> {
    let metadata = std::fs::metadata(path)?;
    let uid = rustix::process::geteuid().as_raw();
    let is_writable_by_others = metadata.mode() & 0o022 != 0 || ![0, uid].contains(&metadata.uid());
    // OpenSSH makes the same check: anyone who can write the file controls where connections go.
    if private && metadata.is_file() && is_writable_by_others {
        return Err(io::Error::other(
            "refusing to use the file because others can write it; run chmod 600 on it",
        ));
    }
    if metadata.len() > FILE_BYTES_MAX {
        return Err(io::Error::other("the file is too large to be an SSH configuration"));
    }
    std::fs::read_to_string(path)
}

/// Returns the sorted files that match an `Include` pattern.
fn expand_include(pattern: &str, context: ReadContext<'_>) -> Result<Vec<PathBuf>, String> {
    let path = super::tokens::expand_home(pattern, context.home);
    let path = context.directory.join(path);
    let text = path.to_str().ok_or("the Include path is not UTF-8")?;
    let paths = glob::glob(text).map_err(|error| error.to_string())?;
    Ok(paths.filter_map(Result::ok).collect())
}
