//! Finds and parses `ansible.cfg`.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use k3sup_rs_core::yaml::{self, SourceDiagnostic, SourcePosition};
use k3sup_rs_template::ini::{self, Content, Line};

const FILE_NAME: &str = "ansible.cfg";

/// A line of the file that is neither a header nor a comment, with its continuation lines.
#[derive(Clone)]
pub(super) struct FileEntry {
    /// The section, which is empty before the first header.
    pub(super) section: String,
    pub(super) key: String,
    /// The value, or `None` if the line is not `key = value`.
    pub(super) value: Option<String>,
    pub(super) position: SourcePosition,
}

impl FileEntry {
    pub(super) fn is(&self, (section, key): (&str, &str)) -> bool {
        self.section == section && self.key == key
    }
}

/// Returns the file to read, and a file that is passed over because it is in a world-writable
/// current directory. Such a file could name any program as the inventory.
pub(super) fn find(environment: &BTreeMap<String, String>) -> (Option<PathBuf>, Option<PathBuf>) {
    let home = environment.get("HOME").map(Path::new);
    let named = environment.get("ANSIBLE_CONFIG").map(|path| {
        let in_home = path.strip_prefix("~/").zip(home).map(|(rest, home)| home.join(rest));
        let path = in_home.unwrap_or_else(|| path.into());
        if path.is_dir() { path.join(FILE_NAME) } else { path }
    });
    if let Some(named) = named.filter(|path| path.is_file()) {
        return (Some(named), None);
    }
    let local = Some(PathBuf::from(FILE_NAME)).filter(|path| path.is_file());
    let is_shared = Path::new(".").metadata().is_ok_and(|it| it.permissions().mode() & 0o002 != 0);
    let (local, untrusted) = if is_shared { (None, local) } else { (local, None) };
    let system = Path::new("/etc/ansible").join(FILE_NAME);
    let candidates = [local, home.map(|home| home.join(".ansible.cfg")), Some(system)];
    (candidates.into_iter().flatten().find(|path| path.is_file()), untrusted)
}

/// Returns the text of the file at `path`.
pub(super) fn read(path: &Path) -> Result<String, SourceDiagnostic> {
    let name = path.display().to_string();
    let bytes = std::fs::read(path).map_err(|error| {
        SourcePosition::new(name.as_str(), 1, 1).finding(format!("cannot be read: {error}"))
    })?;
    let text = yaml::decode(&bytes).into_owned();
    for FileEntry { section, key, value, position } in parse(&name, &text) {
        yaml::require_decoded(&[section, key, value.unwrap_or_default()].concat(), &position)?;
    }
    Ok(text)
}

/// Returns the entries of `text`, each with its position.
pub(super) fn parse(name: &str, text: &str) -> Vec<FileEntry> {
    let (mut entries, mut section) = (Vec::new(), "");
    for Line { number, column, content } in ini::parse(text, Some(" ;")) {
        match content {
            Content::Header(header) => {
                section = header.split(']').next().unwrap_or_default().trim();
            }
            Content::Entry(key, value) => entries.push(FileEntry {
                section: section.to_owned(),
                key: key.to_lowercase(),
                value,
                position: SourcePosition::new(name, number, column),
            }),
        }
    }
    entries
}
