//! Locates playbooks and templates. The built-in file is used unless a file on disk has the same
//! name and different content.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use k3sup_rs_ansible::playbook::{ParseSettings, SourceFile, TaskLocation};
use k3sup_rs_core::error::ExitCode;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::fs::expand_home;
use k3sup_rs_inventory::config::Config;
use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_template::is_safe_name;

use super::local_files::{LocalContent, LocalFiles};
use super::python::Python;
use super::source_files::{display_path, read, source_file};
use crate::conventions::Conventions;
use crate::hosts::fleet::Fleet;
use crate::inspect::is_local_host;

/// The playbooks and templates that are compiled into the program.
#[derive(Debug)]
pub struct BuiltIns {
    /// The path and the content of each.
    pub files: Vec<(&'static str, &'static str)>,
    /// Returns the folder with a distribution's own playbooks, if it has one.
    pub folder_of: fn(Distribution) -> Option<&'static str>,
    /// How these playbooks depart from Ansible's semantics.
    pub conventions: Conventions,
}

/// A source of playbooks and templates.
#[derive(Clone, Debug)]
pub struct Library {
    /// The directories whose files override built-in ones, in order of precedence.
    directories: Vec<OverrideDirectory>,
    built_ins: &'static BuiltIns,
    /// The conventions of the playbook that is run.
    pub conventions: Conventions,
    /// The name and text of an in-memory playbook.
    inline_playbook: Option<(String, String)>,
    /// Additional locations of roles and collections, besides the playbook's own.
    pub(crate) shared: Arc<SharedSearchPaths>,
    /// The local files to copy to hosts.
    pub files: LocalFiles,
    /// The external (Python) modules.
    python: Python,
    parse_settings: ParseSettings,
}

/// Directories that several playbooks share.
#[derive(Clone, Debug, Default)]
pub struct SharedSearchPaths {
    /// The directories that contain roles.
    pub roles: Vec<String>,
    /// The directories that contain `ansible_collections`.
    pub collections: Vec<String>,
    /// The directories that contain modules.
    pub modules: Vec<String>,
}

/// A directory whose files override built-in ones.
#[derive(Clone, Debug)]
pub struct OverrideDirectory {
    path: PathBuf,
    /// Whether the user specified the directory, in which case its top-level files count too. In
    /// the implicit working directory, only `playbooks`, `templates` and `files` are searched.
    pub is_explicit: bool,
}

impl OverrideDirectory {
    /// Returns the candidate paths for the file `name` of this `kind`.
    pub fn candidates(&self, kind: &str, name: &str) -> Vec<PathBuf> {
        let (top_level, in_subdirectory) = (self.path.join(name), self.path.join(kind).join(name));
        match (self.is_explicit, kind) {
            (true, "playbooks") => vec![top_level, in_subdirectory],
            (true, _) => vec![in_subdirectory, top_level],
            (false, _) => vec![in_subdirectory],
        }
    }
}

/// A file and its origin.
#[derive(Clone, Debug)]
pub struct LibraryFile {
    /// The file.
    pub file: SourceFile,
    /// [`Self::BUILT_IN`], or the file's path.
    pub origin: String,
    /// Whether the file overrides a built-in one with different content.
    pub replaces: bool,
}

impl LibraryFile {
    /// The origin of a file that is compiled into the binary.
    pub const BUILT_IN: &'static str = "built in";
}

impl Library {
    /// Creates a library in which files in `playbook_dir` (`--playbook-dir`) take precedence, or
    /// else those in `working_dir`.
    pub fn new(
        built_ins: &'static BuiltIns,
        playbook_dir: Option<&Path>,
        working_dir: &Path,
    ) -> Self {
        let path = playbook_dir.unwrap_or(working_dir).to_owned();
        let directories = vec![OverrideDirectory { path, is_explicit: playbook_dir.is_some() }];
        Self { directories, ..Self::built_in(built_ins) }
    }

    /// Creates a library with only the built-in files.
    pub fn built_in(built_ins: &'static BuiltIns) -> Self {
        Self {
            directories: Vec::new(),
            built_ins,
            conventions: built_ins.conventions,
            inline_playbook: None,
            shared: Arc::default(),
            files: LocalFiles::default(),
            python: Python::default(),
            parse_settings: ParseSettings::default(),
        }
    }

    /// Marks the playbook as user-defined, so that a file that shares a built-in file's name does
    /// not count as an override.
    pub fn user_defined(self) -> Self {
        Self { conventions: Conventions::default(), ..self }
    }

    /// Adds an in-memory playbook. Its files are looked up as if it were in the library's
    /// directory.
    #[must_use]
    pub fn with_playbook(self, name: &str, text: String) -> Self {
        Self { inline_playbook: Some((name.to_owned(), text)), ..self }
    }

    /// Adds further locations of roles and collections.
    #[must_use]
    pub fn with_shared(self, shared: SharedSearchPaths) -> Self {
        Self { python: Python::new(shared.modules.clone()), shared: Arc::new(shared), ..self }
    }

    /// Returns this library with the parse settings of a run on `fleet` with `config`.
    pub(crate) fn for_run(&self, fleet: &Fleet, config: &Config) -> Self {
        self.python.set_module_utils(config.list("DEFAULT_MODULE_UTILS_PATH"));
        let private = "DEFAULT_PRIVATE_ROLE_VARS";
        let is_configured = config.origin(private).is_some_and(|origin| origin != "default");
        let parse_settings = ParseSettings {
            extra: Arc::clone(&fleet.extra),
            outside: fleet.outside.clone(),
            has_local_host: fleet.hosts.iter().any(|host| is_local_host(&host.vars)),
            private_role_vars: is_configured.then(|| config.flag(private)),
            allows_missing_handlers: !config.flag("ERROR_ON_MISSING_HANDLER"),
        };
        Self { parse_settings, ..self.clone() }
    }

    pub(crate) fn parse_settings(&self) -> &ParseSettings {
        &self.parse_settings
    }

    /// Returns whether `name` is the playbook of [`Self::with_playbook`].
    pub fn is_inline(&self, name: &str) -> bool {
        self.inline_playbook.as_ref().is_some_and(|(inline_name, _)| inline_name == name)
    }

    /// Finds the playbook `name` for `distribution`.
    ///
    /// A built-in playbook that exists only for another distribution is refused.
    pub fn playbook_for(
        &self,
        distribution: Distribution,
        name: &str,
    ) -> Result<LibraryFile, Failure> {
        let bad_input = |reason: String| Failure::new(ExitCode::BadInput, reason);
        let folder =
            (self.built_ins.folder_of)(distribution).filter(|_| self.conventions.is_self_contained);
        let Some(folder) = folder else { return self.playbook(name).map_err(bad_input) };
        let own_name = format!("{folder}/{name}");
        let own = self.playbook(&own_name);
        // An unreadable override is an error, not a reason to use another distribution's playbook.
        if own.is_ok() || Self::built_in(self.built_ins).playbook(&own_name).is_ok() {
            return own.map_err(bad_input);
        }
        let playbook = self.playbook(name).map_err(bad_input)?;
        if playbook.origin == LibraryFile::BUILT_IN {
            let reason = format!("{name} is not available for `distribution: {folder}`");
            return Err(bad_input(reason)
                .hint("available playbooks include site.yml (`up`) and reset.yml (`reset`)"));
        }
        Ok(playbook)
    }

    /// Returns the playbook `name`, for example `site.yml`.
    pub fn playbook(&self, name: &str) -> Result<LibraryFile, String> {
        if let Some((_, text)) =
            self.inline_playbook.as_ref().filter(|(inline_name, _)| inline_name == name)
        {
            let directory = self.directories.first().map(|directory| display_path(&directory.path));
            let directory = directory.unwrap_or_default();
            let file = SourceFile { name: name.to_owned(), text: text.clone(), directory };
            return Ok(LibraryFile { file, origin: "typed".to_owned(), replaces: false });
        }
        self.find("playbooks", name)
    }

    /// Returns the directory whose files override built-in ones, if there is one.
    pub fn override_directory(&self) -> Option<&OverrideDirectory> {
        self.directories.first().filter(|_| self.conventions.is_self_contained)
    }

    /// Returns whether the user has replaced the built-in playbook file `name`.
    pub fn is_overridden(&self, name: &str) -> bool {
        !self.playbook(name).is_ok_and(|file| !file.replaces)
    }

    /// Returns the name and the origin of each built-in file that a different one overrides.
    pub fn overrides(&self) -> Vec<(&'static str, String)> {
        if !self.conventions.is_self_contained {
            return Vec::new();
        }
        let names = self.built_ins.files.iter().filter_map(|(path, _)| path.split_once('/'));
        names
            .filter_map(|(kind, name)| {
                let found =
                    if kind == "playbooks" { self.playbook(name) } else { self.template(name) };
                // An unreadable file is reported by the run that needs it.
                found.ok().filter(|file| file.replaces).map(|file| (name, file.origin))
            })
            .collect()
    }

    /// Returns the template `name`, for example `server.yaml.j2`.
    pub fn template(&self, name: &str) -> Result<LibraryFile, String> {
        self.find("templates", name)
    }

    /// Returns the template `name` for a task defined at `location`.
    pub fn template_at(&self, name: &str, location: &TaskLocation) -> Result<LibraryFile, String> {
        self.find_at("templates", name, location).unwrap_or_else(|| self.template(name))
    }

    /// Returns the variables file `name` for a play or task defined at `location`.
    pub fn vars_at(&self, name: &str, location: &TaskLocation) -> Result<LibraryFile, String> {
        self.find_at("vars", name, location).unwrap_or_else(|| self.playbook(name))
    }

    /// Returns the file `name` for a `copy` task defined at `location`.
    pub fn file_at(&self, name: &str, location: &TaskLocation) -> Result<LocalContent, String> {
        let Some(path) = self.path_at("files", name, location).filter(|path| path.is_file()) else {
            return self.file(name);
        };
        let read_error = |error| format!("cannot read {}: {error}", path.display());
        self.files.read(&path).map_err(read_error)
    }

    /// Returns the path of `name` for a task defined at `location`, searching the `kind`
    /// subdirectories and their parents.
    pub fn path_at(&self, kind: &str, name: &str, location: &TaskLocation) -> Option<PathBuf> {
        if self.conventions.is_self_contained {
            return None;
        }
        let name = expand_home(name);
        let candidates = |directory: &String| {
            let directory = Path::new(directory);
            [directory.join(kind).join(&name), directory.join(&name)]
        };
        location.search_paths().iter().flat_map(candidates).find(|path| path.exists())
    }

    /// Returns the external (Python) modules.
    pub(crate) fn python(&self) -> &Python {
        &self.python
    }

    /// Returns the directories that may contain collections for a task at `location`.
    pub(crate) fn collection_paths(&self, location: &TaskLocation) -> Vec<String> {
        let local = location.search_paths().into_iter().map(|path| format!("{path}/collections"));
        local.chain(self.shared.collections.iter().cloned()).collect()
    }

    fn find_at(
        &self,
        kind: &str,
        name: &str,
        location: &TaskLocation,
    ) -> Option<Result<LibraryFile, String>> {
        let path = self.path_at(kind, name, location).filter(|path| path.is_file())?;
        let to_library_file =
            |file: SourceFile| LibraryFile { origin: file.name.clone(), file, replaces: false };
        Some(source_file(&path).map(to_library_file))
    }

    /// Returns the file `name` for `copy`. Such files are never built in.
    pub fn file(&self, name: &str) -> Result<LocalContent, String> {
        let path = Path::new(name);
        let candidates: Vec<PathBuf> = if path.is_absolute() {
            vec![path.to_owned()]
        } else {
            self.directories
                .iter()
                .flat_map(|directory| directory.candidates("files", name))
                .collect()
        };
        for candidate in candidates {
            if candidate.is_file() {
                return self
                    .files
                    .read(&candidate)
                    .map_err(|error| format!("cannot read {}: {error}", candidate.display()));
            }
        }
        Err(format!("there is no file `{name}` on the control node"))
    }

    /// Starts hashing the large ones among `files` in the background, while connections to hosts
    /// are being opened.
    pub fn read_ahead(&self, files: Vec<(String, Arc<TaskLocation>)>) {
        let library = self.clone();
        // Errors are reported when a task requests the file.
        std::thread::spawn(move || {
            for (name, location) in &files {
                drop(library.file_at(name, location));
            }
        });
    }

    /// Returns the file `name` from the disk, or else the embedded one.
    fn find(&self, kind: &str, name: &str) -> Result<LibraryFile, String> {
        if !is_safe_name(name) {
            let reason = if self.conventions.is_self_contained {
                "the file name leaves its directory"
            } else {
                "there is no such file"
            };
            return Err(reason.to_owned());
        }
        let path = format!("{kind}/{name}");
        let built_in =
            self.built_ins.files.iter().find(|(embedded_path, _)| *embedded_path == path).map(
                |(_, text)| LibraryFile {
                    file: SourceFile {
                        name: path.clone(),
                        text: (*text).to_owned(),
                        directory: String::new(),
                    },
                    origin: LibraryFile::BUILT_IN.to_owned(),
                    replaces: false,
                },
            );
        for directory in &self.directories {
            for candidate in directory.candidates(kind, name) {
                let root = (self.conventions.is_self_contained).then_some(&*directory.path);
                if let Some(text) = read(&candidate, root)? {
                    if let Some(built_in) =
                        built_in.as_ref().filter(|embedded| embedded.file.text == text)
                    {
                        return Ok(built_in.clone());
                    }
                    let origin = candidate.display().to_string();
                    let parent = candidate.parent().filter(|_| !self.conventions.is_self_contained);
                    let directory = parent.map_or_else(String::new, display_path);
                    let file = SourceFile { name: origin.clone(), text, directory };
                    let replaces = built_in.is_some() && self.conventions.is_self_contained;
                    return Ok(LibraryFile { file, origin, replaces });
                }
            }
        }
        built_in.ok_or_else(|| {
            if self.conventions.is_self_contained {
                format!("there is no {path}, neither built in nor on disk")
            } else {
                format!("there is no file {name}")
            }
        })
    }
}
