//! Support for Python modules, both those next to a playbook and those of the control node's
//! Ansible installation. The modules run on hosts. This module only locates them and packs their
//! imports.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Cursor, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use k3sup_rs_ansible::modules::{PythonArchive, PythonModule};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use super::ansible_core::AnsibleCore;

/// The extensions of files that are not modules for Linux, such as documentation and backups.
const IGNORED_EXTENSIONS: [&str; 12] =
    ["bak", "ini", "md", "ps1", "pyc", "pyo", "rpm", "rst", "swp", "txt", "yaml", "yml"];

/// The modules that are not built in. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Python(Arc<PythonCache>);

#[derive(Debug, Default)]
struct PythonCache {
    /// The directories to search for modules after the playbook's own.
    module_dirs: Vec<String>,
    /// The directories of the playbooks and roles that have modules or their libraries, in the
    /// order in which they were loaded.
    roots: Mutex<Vec<PathBuf>>,
    /// The configured directories of libraries.
    module_utils: Mutex<Vec<PathBuf>>,
    /// The archives, by the directories that they contain.
    archives: Mutex<BTreeMap<Vec<PathBuf>, PythonArchive>>,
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

    /// Adds the `library` and `module_utils` in the directory of a playbook or role.
    pub(crate) fn add_root(&self, root: &Path) {
        let mut roots = self.0.roots.lock();
        let has_code = ["library", "module_utils"].iter().any(|name| root.join(name).is_dir());
        if has_code && !roots.iter().any(|known| known == root) {
            roots.push(root.to_owned());
        }
    }

    /// Sets the directories of the setting `module_utils`.
    pub(crate) fn set_module_utils(&self, directories: Vec<String>) {
        *self.0.module_utils.lock() = directories.into_iter().map(PathBuf::from).collect();
    }

    /// Returns the file of the user's own module `name`.
    pub(crate) fn find_custom(&self, name: &str) -> Option<PathBuf> {
        let configured = self.0.module_dirs.iter().map(PathBuf::from);
        let mut directories = self.in_roots("library").into_iter().chain(configured);
        directories.find_map(|directory| find_in_directory(&directory, name))
    }

    fn in_roots(&self, name: &str) -> Vec<PathBuf> {
        self.0.roots.lock().iter().map(|root| root.join(name)).collect()
    }

    /// Returns the source of the module `name`. An error explains what is missing and how to
    /// install it.
    pub(crate) fn source(&self, name: &str, collections: &[String]) -> Result<String, String> {
        let location = self.find(name, collections)?;
        let read_error = |error| format!("cannot read {}: {error}", location.path.display());
        fs::read(&location.path).map(String::from_utf8_lossy_owned).map_err(read_error)
    }

    /// Returns the module `name` with all of its dependencies. An error explains what is missing
    /// and how to install it.
    pub(crate) fn module(
        &self,
        name: &str,
        collections: &[String],
    ) -> Result<PythonModule, String> {
        let location = self.find(name, collections)?;
        let read_error = |error| format!("cannot read {}: {error}", location.path.display());
        let source = fs::read(&location.path).map_err(read_error)?;
        let text = String::from_utf8_lossy(&source).into_owned();
        let uses_ansible = text.contains(".module_utils") && !source.contains(&0);
        if location.shared && !uses_ansible {
            return Err(format!(
                "`{name}` is implemented inside Ansible itself and is not a module that a \
                     host can run"
            ));
        }
        if text.contains("<<INCLUDE_ANSIBLE_MODULE_") && !uses_ansible {
            return Err(format!(
                "`{name}` expects its source to be rewritten, which is not supported: use \
                 AnsibleModule or WANT_JSON"
            ));
        }
        let (version, archives) = if uses_ansible {
            let core = AnsibleCore::installed().ok_or_else(|| missing_core_message(name))?;
            (core.version.clone(), self.archives(core, &location, &text, collections)?)
        } else {
            Default::default()
        };
        let package = location.collection.map_or_else(String::new, |collection| {
            format!("ansible_collections.{collection}.plugins.modules")
        });
        let name = name.to_owned();
        Ok(PythonModule { name, package, source: Bytes::from(source), archives, version })
    }

    fn find(&self, name: &str, collections: &[String]) -> Result<ModuleLocation, String> {
        let short_name = name.trim_prefix("ansible.legacy.");
        if !short_name.contains('.')
            && let Some(path) = self.find_custom(short_name)
        {
            return Ok(ModuleLocation { path, collection: None, shared: false });
        }
        let core = AnsibleCore::installed().ok_or_else(|| missing_core_message(name))?;
        let short_name = short_name.trim_prefix("ansible.builtin.");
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
        location: &ModuleLocation,
        source: &str,
        collections: &[String],
    ) -> Result<Vec<PythonArchive>, String> {
        let mut cache = self.0.archives.lock();
        let mut archives = Vec::new();
        let mut required = vec![String::new()];
        required.extend(imported_collections(source));
        // A relative import does not name the module's own collection.
        required.extend(location.collection.clone().filter(|own| !required.contains(own)));
        let mut next = 0;
        while let Some(name) = required.get(next).cloned() {
            next += 1;
            let (root, package_path) = if name.is_empty() {
                (core.path.clone(), "ansible".to_owned())
            } else {
                // The import may be optional or unused. Otherwise, Python names what is missing.
                let Some(root) = core.collection(&name, collections) else { continue };
                (
                    root.join("plugins"),
                    format!("ansible_collections/{}/plugins", name.replace('.', "/")),
                )
            };
            let mut directories = vec![root.join("module_utils")];
            if name.is_empty() {
                let custom = [self.in_roots("module_utils"), self.0.module_utils.lock().clone()];
                // In the archive, a later file replaces an earlier one.
                directories.extend(custom.concat().into_iter().rev());
            }
            let files: Vec<_> = directories.iter().flat_map(|path| python_files(path)).collect();
            for (_, text) in files.iter().filter(|_| !name.is_empty()) {
                for other in imported_collections(&String::from_utf8_lossy(text)) {
                    if !required.contains(&other) {
                        required.push(other);
                    }
                }
            }
            let archive = match cache.get(&directories) {
                Some(archive) => archive.clone(),
                None => pack(&package_path, files).map_err(|error| {
                    format!("cannot build the Python archive for {name}: {error}")
                })?,
            };
            cache.insert(directories, archive.clone());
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

/// Finds the module `name` in `directory` or its subdirectories.
fn find_in_directory(directory: &Path, name: &str) -> Option<PathBuf> {
    let direct = [directory.join(format!("{name}.py")), directory.join(name)];
    if let Some(path) = direct.into_iter().find(|path| path.is_file()) {
        return Some(path);
    }
    let entries = fs::read_dir(directory).ok()?.flatten().map(|entry| entry.path());
    let entries: BTreeSet<PathBuf> = entries.collect();
    let is_module = |path: &&PathBuf| {
        let extension = path.extension().unwrap_or_default().to_string_lossy();
        let is_ignored = IGNORED_EXTENSIONS.contains(&&*extension) || extension.ends_with('~');
        path.file_stem().is_some_and(|stem| stem == name) && !is_ignored && path.is_file()
    };
    let mut subdirectories =
        entries.iter().filter(|path| path.is_dir() && !path.ends_with("__pycache__"));
    let found = entries.iter().find(is_module).cloned();
    found.or_else(|| subdirectories.find_map(|path| find_in_directory(path, name)))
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

/// Returns the Python files under `root`, with paths that start with `module_utils`.
fn python_files(root: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "py")
                && let (Ok(text), Ok(name)) = (fs::read(&path), path.strip_prefix(root))
            {
                files.push((Path::new("module_utils").join(name), text));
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
        for directory in path.ancestors().filter(|directory| !directory.is_empty()) {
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
        let python = Python::default();
        python.add_root(directory.path());
        let module = python.module("greet", &[]).unwrap();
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
