//! Locates the ansible-core that is installed on the control node, and its collections.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// A script that prints the location of the `ansible` package without importing it.
const LOCATE_ANSIBLE: &str = "import importlib.util as i; s = i.find_spec('ansible'); \
                     print(s.submodule_search_locations[0] if s else '')";

/// An installed ansible-core.
#[derive(Clone, Debug)]
pub(crate) struct AnsibleCore {
    /// The directory of the `ansible` package.
    pub(super) path: PathBuf,
    pub(super) version: String,
    /// The command line of the Python that can import it.
    interpreter: String,
}

/// Returns a command for Ansible's Python, which also has the libraries that plugins need. Without
/// Ansible, it is the system's.
pub(crate) fn python_command() -> Command {
    command(AnsibleCore::installed().map_or("python3", |core| &core.interpreter))
}

fn command(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words);
    command
}

impl AnsibleCore {
    /// Returns the installation, which is located on first use.
    pub(super) fn installed() -> Option<&'static Self> {
        static INSTALLED: OnceLock<Option<AnsibleCore>> = OnceLock::new();
        INSTALLED.get_or_init(Self::find).as_ref()
    }

    /// Finds the ansible-core that `ansible-playbook` belongs to, falling back to that of the
    /// Python interpreter.
    fn find() -> Option<Self> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let script = std::env::split_paths(&path)
            .map(|directory| directory.join("ansible-playbook"))
            .find_map(|path| fs::read_to_string(path).ok());
        let shebang = script.as_ref().and_then(|script| script.lines().next()?.strip_prefix("#!"));
        let shebang = shebang.map(|line| line.trim().to_owned());
        let configured = std::env::var("ANSIBLE_PYTHON_INTERPRETER").ok();
        let interpreters = shebang.into_iter().chain(configured).chain(["python3".to_owned()]);
        interpreters.into_iter().find_map(|python| Self::from_interpreter(&python))
    }

    fn from_interpreter(python: &str) -> Option<Self> {
        let output = command(python).args(["-c", LOCATE_ANSIBLE]).output().ok()?;
        let stdout = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        let path = PathBuf::from(stdout);
        let release = fs::read_to_string(path.join("release.py")).ok()?;
        let line = release.lines().find_map(|line| line.strip_prefix("__version__ = "));
        let version = line.unwrap_or_default().trim_matches(['\'', '"']).to_owned();
        Some(Self { path, version, interpreter: python.to_owned() })
    }

    /// Returns a collection's directory, searching next to the playbook, then the user's and
    /// system-wide locations, and then Ansible's own.
    pub(super) fn collection(&self, name: &str, search_dirs: &[String]) -> Option<PathBuf> {
        let home = std::env::var_os("HOME").unwrap_or_default();
        let local_dirs = search_dirs.iter().map(PathBuf::from);
        let shared = [
            Path::new(&home).join(".ansible/collections"),
            PathBuf::from("/usr/share/ansible/collections"),
        ];
        let packaged = self.path.parent().map(Path::to_owned);
        let relative_path = format!("ansible_collections/{}", name.replace('.', "/"));
        let mut candidates =
            local_dirs.chain(shared).chain(packaged).map(|dir| dir.join(&relative_path));
        candidates.find(|path| path.join("plugins").is_dir())
    }
}
