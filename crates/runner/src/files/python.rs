//! Support for Python modules, both those next to a playbook and those of the control node's
//! Ansible installation. The modules run on hosts. This module only locates them and packs their
//! imports.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Cursor, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use k3sup_rs_ansible::modules::{PythonArchive, PythonModule};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

/// A script that prints the location of the `ansible` package without importing it.
const LOCATE_ANSIBLE: &str = "import importlib.util as i; s = i.find_spec('ansible'); \
                     print(s.submodule_search_locations[0] if s else '')";

/// The Ansible installation on the control node. It is cheap to clone and is located lazily.
#[derive(Clone, Debug, Default)]
pub(crate) struct Python(Arc<PythonCache>);

#[derive(Debug, Default)]
struct PythonCache {
    /// The directories to search for modules after the playbook's own.
    module_dirs: Vec<String>,
    core: OnceLock<Option<AnsibleCore>>,
    archives: Mutex<BTreeMap<String, PythonArchive>>,
}

/// An installed ansible-core.
#[derive(Clone, Debug)]
struct AnsibleCore {
    /// The directory of the `ansible` package.
    path: PathBuf,
    version: String,
}

/// The location of a module.
struct ModuleLocation {
    path: PathBuf,
    /// The module's collection, such as `community.docker`.
    collection: Option<String>,
    /// Whether the module ships with Ansible or a collection.
    shared: bool,
}

impl Python {
    /// Creates an installation that also has the modules in `module_dirs`.
    pub(crate) fn new(module_dirs: Vec<String>) -> Self {
        Self(Arc::new(PythonCache { module_dirs, ..PythonCache::default() }))
    }

    /// Returns the source of the module `name` for a playbook whose files are in `search_dirs`. An
    /// error explains what is missing and how to install it.
    pub(crate) fn source(
        &self,
        name: &str,
        search_dirs: &[String],
        collections: &[String],
    ) -> Result<String, String> {
        let location = self.find(name, search_dirs, collections)?;
        let read_error = |error| format!("cannot read {}: {error}", location.path.display());
        fs::read(&location.path)
            .map(|text| String::from_utf8_lossy(&text).into_owned())
            .map_err(read_error)
    }

    /// Returns the module `name` with all of its dependencies. An error explains what is missing
    /// and how to install it.
    pub(crate) fn module(
        &self,
        name: &str,
        search_dirs: &[String],
        collections: &[String],
    ) -> Result<PythonModule, String> {
        let location = self.find(name, search_dirs, collections)?;
        let read_error = |error| format!("cannot read {}: {error}", location.path.display());
        let source = fs::read(&location.path).map_err(read_error)?;
        let text = String::from_utf8_lossy(&source).into_owned();
        let is_python = location.path.extension().is_some_and(|extension| extension == "py");
        if location.shared && !text.contains("module_utils") {
            return Err(format!(
                "`{name}` is implemented inside Ansible itself and is not a module that a \
                     host can run"
            ));
        }
        let core = self.core().ok_or_else(|| missing_core_message(name));
        let (version, archives) = match core {
            Ok(core) => (core.version.clone(), self.archives(core, &text, collections)?),
            // A module that is not written in Python needs none of Ansible's code.
            Err(_) if !is_python => (String::new(), Vec::new()),
            Err(reason) => return Err(reason),
        };
        let package = location.collection.map_or_else(String::new, |collection| {
            format!("ansible_collections.{collection}.plugins.modules")
        });
        let name = name.to_owned();
        Ok(PythonModule { name, package, source: Bytes::from(source), archives, version })
    }

    fn core(&self) -> Option<&AnsibleCore> {
        self.0.core.get_or_init(AnsibleCore::find).as_ref()
    }

    fn find(
        &self,
        name: &str,
        search_dirs: &[String],
        collections: &[String],
    ) -> Result<ModuleLocation, String> {
        let short_name = name.strip_prefix("ansible.legacy.").unwrap_or(name);
        if !short_name.contains('.') {
            let local_dirs = search_dirs.iter().map(|dir| Path::new(dir).join("library"));
            for directory in local_dirs.chain(self.0.module_dirs.iter().map(PathBuf::from)) {
                if let Some(path) = find_in_directory(&directory, short_name) {
                    return Ok(ModuleLocation { path, collection: None, shared: false });
                }
            }
        }
        let core = self.core().ok_or_else(|| missing_core_message(name))?;
        let short_name = short_name.strip_prefix("ansible.builtin.").unwrap_or(short_name);
        if !short_name.contains('.') {
            if let Some(path) = find_in_directory(&core.path.join("modules"), short_name) {
                return Ok(ModuleLocation { path, collection: None, shared: true });
            }
            let redirected_name =
                find_redirect(&core.path.join("config/ansible_builtin_runtime.yml"), short_name);
            let redirected_name =
                redirected_name.ok_or_else(|| format!("there is no module `{name}`"))?;
            return find_in_collections(core, &redirected_name, collections);
        }
        find_in_collections(core, short_name, collections)
    }

    /// Returns the archives that a module with this `source` imports from.
    fn archives(
        &self,
        core: &AnsibleCore,
        source: &str,
        collections: &[String],
    ) -> Result<Vec<PythonArchive>, String> {
        let mut cache = self.0.archives.lock();
        let mut archives = Vec::new();
        let mut required = vec![String::new()];
        required.extend(imported_collections(source));
        let mut next = 0;
        while let Some(name) = required.get(next).cloned() {
            next += 1;
            let (root, package_path) = if name.is_empty() {
                (core.path.clone(), "ansible".to_owned())
            } else {
                let root = core.collection(&name, collections);
                let root = root.ok_or_else(|| {
                    let install = format!("ansible-galaxy collection install {name}");
                    format!("the module needs the collection {name}: {install}")
                })?;
                (
                    root.join("plugins"),
                    format!("ansible_collections/{}/plugins", name.replace('.', "/")),
                )
            };
            let files = python_files(&root.join("module_utils"));
            for (_, text) in files.iter().filter(|_| !name.is_empty()) {
                for other in imported_collections(&String::from_utf8_lossy(text)) {
                    if !required.contains(&other) {
                        required.push(other);
                    }
                }
            }
            let archive = match cache.get(&name) {
                Some(archive) => archive.clone(),
                None => pack(&package_path, files).map_err(|error| {
                    format!("cannot build the Python archive for {name}: {error}")
                })?,
            };
            cache.insert(name, archive.clone());
            archives.push(archive);
        }
        Ok(archives)
    }
}

/// Finds a module in a collection, following redirects.
fn find_in_collections(
    core: &AnsibleCore,
    name: &str,
    collections: &[String],
) -> Result<ModuleLocation, String> {
    let parts: Vec<&str> = name.splitn(3, '.').collect();
    let [namespace, collection, module] = parts.as_slice() else {
        return Err(format!("there is no module `{name}`"));
    };
    let full_name = format!("{namespace}.{collection}");
    let root = core.collection(&full_name, collections).ok_or_else(|| {
        format!(
            "`{name}` is not built in, and its collection is not installed on the control \
                 node: ansible-galaxy collection install {full_name}"
        )
    })?;
    let file = module.replace('.', "/");
    if let Some(path) = find_in_directory(&root.join("plugins/modules"), &file) {
        return Ok(ModuleLocation { path, collection: Some(full_name), shared: true });
    }
    match find_redirect(&root.join("meta/runtime.yml"), module) {
        Some(redirected_name) if redirected_name != name => {
            find_in_collections(core, &redirected_name, collections)
        }
        _ => Err(format!("the collection {full_name} has no module `{module}`")),
    }
}

fn missing_core_message(name: &str) -> String {
    format!(
        "`{name}` is not built in and requires ansible-core, which is not installed on \
             the control node (`pip install ansible-core`)"
    )
}

impl AnsibleCore {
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
        let mut words = python.split_whitespace();
        let output =
            Command::new(words.next()?).args(words).args(["-c", LOCATE_ANSIBLE]).output().ok()?;
        let stdout = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        let path = PathBuf::from(stdout);
        let release = fs::read_to_string(path.join("release.py")).ok()?;
        let line = release.lines().find_map(|line| line.strip_prefix("__version__ = "));
        let version = line.unwrap_or_default().trim_matches(['\'', '"']).to_owned();
        Some(Self { path, version })
    }

    /// Returns a collection's directory, searching next to the playbook, then the user's and
    /// system-wide locations, and then Ansible's own.
    fn collection(&self, name: &str, search_dirs: &[String]) -> Option<PathBuf> {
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

/// Finds the module `name` in `directory` or its subdirectories.
fn find_in_directory(directory: &Path, name: &str) -> Option<PathBuf> {
    let direct = [directory.join(format!("{name}.py")), directory.join(name)];
    if let Some(path) = direct.into_iter().find(|path| path.is_file()) {
        return Some(path);
    }
    let entries = fs::read_dir(directory).ok()?.flatten().map(|entry| entry.path());
    let subdirectories = entries.filter(|path| path.is_dir() && !path.ends_with("__pycache__"));
    subdirectories.into_iter().find_map(|path| find_in_directory(&path, name))
}

/// Returns the new name of `module` from a collection's routing file: the `redirect:` under its
/// entry in the `modules` section.
fn find_redirect(file: &Path, module: &str) -> Option<String> {
    let text = fs::read_to_string(file).ok()?;
    let mut section = "";
    let mut in_module_entry = false;
    for line in text.lines() {
        let indent = line.len() - line.trim_start().len();
        let (key, value) = line.trim().split_once(':').unwrap_or_default();
        match indent {
            2 => section = key,
            4 => in_module_entry = section == "modules" && key == module,
            _ if in_module_entry && key == "redirect" => {
                return Some(value.trim().trim_matches(['\'', '"']).to_owned());
            }
            _ => {}
        }
    }
    None
}

/// Returns the collections whose code `source` imports.
fn imported_collections(source: &str) -> Vec<String> {
    let mut collections: Vec<String> = Vec::new();
    for (offset, prefix) in source.match_indices("ansible_collections.") {
        let rest = source.get(offset + prefix.len()..).unwrap_or_default();
        let mut parts =
            rest.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
        let (Some(namespace), Some(name)) = (parts.next(), parts.next()) else { continue };
        let full_name = format!("{namespace}.{name}");
        let imports_module_utils = rest
            .get(full_name.len()..)
            .is_some_and(|rest| rest.starts_with(".plugins.module_utils"));
        if imports_module_utils && !collections.contains(&full_name) {
            collections.push(full_name);
        }
    }
    collections
}

/// Returns the Python files under `root`, with paths relative to the parent of `root`.
fn python_files(root: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "py")
                && let (Ok(text), Some(parent)) = (fs::read(&path), root.parent())
                && let Ok(name) = path.strip_prefix(parent)
            {
                files.push((name.to_owned(), text));
            }
        }
    }
    files.sort();
    files
}

/// Builds an importable archive with `files` under `package_path`. The same files always produce
/// the same archive.
fn pack(
    package_path: &str,
    files: Vec<(PathBuf, Vec<u8>)>,
) -> Result<PythonArchive, zip::result::ZipError> {
    let mut names: BTreeMap<PathBuf, Vec<u8>> = BTreeMap::new();
    // A directory is a package only if it contains `__init__.py`.
    let mut add_package_files = |path: &Path| {
        for directory in path.ancestors().filter(|directory| !directory.as_os_str().is_empty()) {
            names.entry(directory.join("__init__.py")).or_default();
        }
    };
    add_package_files(&Path::new(package_path).join("modules"));
    for (name, _) in &files {
        if let Some(parent) = Path::new(package_path).join(name).parent() {
            add_package_files(parent);
        }
    }
    for (name, text) in files {
        names.insert(Path::new(package_path).join(name), text);
    }
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, text) in names {
        let options = SimpleFileOptions::default().last_modified_time(zip::DateTime::default());
        zip.start_file(name.to_string_lossy(), options)?;
        zip.write_all(&text)?;
    }
    let bytes = Bytes::from(zip.finish()?.into_inner());
    Ok(PythonArchive { sha256: hex::encode(Sha256::digest(&bytes)), bytes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imported_collections_are_detected() {
        let source = "from ansible.module_utils.basic import AnsibleModule\n\
                      from ansible_collections.community.docker.plugins.module_utils.common import x\n\
                      from ansible_collections.a.b.plugins.modules.c import y\n";
        assert_eq!(imported_collections(source), ["community.docker"]);
    }

    #[test]
    fn module_redirect_is_followed() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("runtime.yml");
        let text = "plugin_routing:\n  lookup:\n    ufw:\n      redirect: a.b.no\n  modules:\n    \
                    ufw:\n      redirect: community.general.ufw\n    gone:\n      tombstone:\n        x: 1\n";
        fs::write(&file, text).unwrap();
        assert_eq!(find_redirect(&file, "ufw").as_deref(), Some("community.general.ufw"));
        assert_eq!(find_redirect(&file, "gone"), None);
    }

    #[test]
    fn a_module_beside_the_playbook_is_found() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("library")).unwrap();
        fs::write(directory.path().join("library/greet.sh"), "").unwrap();
        fs::write(directory.path().join("library/greet"), "#!/bin/sh\n").unwrap();
        let dir = [directory.path().to_str().unwrap().to_owned()];
        let module = Python::default().module("greet", &dir, &[]).unwrap();
        assert_eq!((module.name.as_str(), &module.source[..]), ("greet", &b"#!/bin/sh\n"[..]));
    }

    #[test]
    fn the_same_files_make_the_same_archive() {
        let files = || vec![(PathBuf::from("module_utils/a.py"), b"x = 1\n".to_vec())];
        let (one, two) = (pack("ansible", files()).unwrap(), pack("ansible", files()).unwrap());
        assert_eq!(one.sha256, two.sha256);
        let zip = zip::ZipArchive::new(Cursor::new(one.bytes)).unwrap();
        let names: Vec<_> = zip.file_names().map(Result::unwrap).collect();
        for name in ["ansible/__init__.py", "ansible/module_utils/a.py"] {
            assert!(names.iter().any(|found| found == name), "{name}: {names:?}");
        }
    }
}
