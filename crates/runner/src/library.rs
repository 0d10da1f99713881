//! Where playbooks and templates come from: built in, unless a file on disk has the same name and
//! says something else.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::distribution::{embedded_files, playbook_names};
use super::local::{LocalContent, LocalFiles};
use super::python::Python;
use super::texts::{home, read, shown, source_file};
use k3sup_rs_ansible::playbook::{Layer, Place, Source as _, SourceFile, layer, read_vars};
use k3sup_rs_ansible::template::is_safe_name;

/// Playbooks and templates.
#[derive(Clone, Debug)]
pub struct Library {
    /// Directories whose files win, the first one first.
    directories: Vec<Directory>,
    /// The playbook that is run is one's own.
    ones_own: bool,
    /// A playbook that is no file: its name and its text.
    given: Option<(String, String)>,
    /// Where roles and collections are beside those of the playbook.
    pub(super) shared: Arc<Shared>,
    /// Files for hosts.
    files: LocalFiles,
    /// Modules that are not built in.
    python: Python,
}

/// Directories that several playbooks share.
#[derive(Clone, Debug, Default)]
pub struct Shared {
    /// With roles.
    pub roles: Vec<String>,
    /// With `ansible_collections`.
    pub collections: Vec<String>,
}

/// A directory with files that win.
#[derive(Clone, Debug)]
struct Directory {
    path: PathBuf,
    /// Somebody named it, so files that lie in it itself count, too. In the directory that a person
    /// happens to stand in only those of `playbooks`, `templates` and `files` do.
    named: bool,
}

impl Directory {
    /// Where the file `name` of a kind may be.
    fn candidates(&self, kind: &str, name: &str) -> Vec<PathBuf> {
        let (own, below) = (self.path.join(name), self.path.join(kind).join(name));
        match (self.named, kind) {
            (true, "playbooks") => vec![own, below],
            (true, _) => vec![below, own],
            (false, _) => vec![below],
        }
    }
}

/// A file and where it came from.
#[derive(Clone, Debug)]
pub struct Found {
    /// The file.
    pub file: SourceFile,
    /// `built in`, or its path.
    pub origin: String,
    /// It stands in for a built-in one and says something else.
    pub replaces: bool,
}

impl Library {
    /// A library in which files of `playbook_dir` (`--playbook-dir`) win; without it those of
    /// `here`, the directory that the person works in.
    pub fn new(playbook_dir: Option<&Path>, here: &Path) -> Self {
        let path = playbook_dir.unwrap_or(here).to_owned();
        let directories = vec![Directory { path, named: playbook_dir.is_some() }];
        Self { directories, ..Self::built_in() }
    }

    /// A library of the built-in files alone.
    pub fn built_in() -> Self {
        Self {
            directories: Vec::new(),
            ones_own: false,
            given: None,
            shared: Arc::default(),
            files: LocalFiles::default(),
            python: Python::default(),
        }
    }

    /// The same for a playbook of one's own: what has a built-in file's name has it by chance.
    pub fn of_ones_own(self) -> Self {
        Self { ones_own: true, ..self }
    }

    /// The same with a playbook that is no file. Its files are looked for as if it were one of this directory.
    #[must_use]
    pub fn with_playbook(self, name: &str, text: String) -> Self {
        Self { given: Some((name.to_owned(), text)), ..self }
    }

    /// The same with roles and collections of other places, too.
    #[must_use]
    pub fn with_shared(self, shared: Shared) -> Self {
        Self { shared: Arc::new(shared), ..self }
    }

    /// Whether [`Self::of_ones_own`] made it.
    pub(crate) fn is_ones_own(&self) -> bool {
        self.ones_own
    }

    /// What a person types for the playbook `name`: `up` for `site.yml`, `token rotate` for
    /// `token-rotate.yml`, `play mine.yml` for one of their own.
    pub fn verb(&self, name: &str) -> String {
        match name.strip_suffix(".yml") {
            _ if self.given.as_ref().is_some_and(|(given, _)| given == name) => name.to_owned(),
            _ if !Self::is_built_in(name) => format!("play {name}"),
            Some("site") => "up".to_owned(),
            Some("verify-quorum") => "verify --quorum-loss".to_owned(),
            Some("verify-restore") => "verify".to_owned(),
            Some(verb) if verb.starts_with("certificate-rotate-ca-") => {
                "certificate rotate-ca".to_owned()
            }
            Some(verb) => match verb.strip_prefix("secrets-encrypt-") {
                Some(what) => format!("secrets-encrypt {what}"),
                None => verb.replacen('-', " ", 1),
            },
            None => name.to_owned(),
        }
    }

    /// Whether there is a built-in playbook `name`, be it for K3s alone.
    fn is_built_in(name: &str) -> bool {
        let library = Self::built_in();
        playbook_names(name).any(|name| library.playbook(&name).is_ok())
    }

    /// The playbook `name`, for example `site.yml`.
    pub fn playbook(&self, name: &str) -> Result<Found, String> {
        if let Some((_, text)) = self.given.as_ref().filter(|(given, _)| given == name) {
            let directory = self.directories.first().map(|directory| shown(&directory.path));
            let directory = directory.unwrap_or_default();
            let file = SourceFile { name: name.to_owned(), text: text.clone(), directory };
            return Ok(Found { file, origin: "typed".to_owned(), replaces: false });
        }
        self.find("playbooks", name)
    }

    /// The template `name`, for example `server.yaml.j2`.
    pub fn template(&self, name: &str) -> Result<Found, String> {
        self.find("templates", name)
    }

    /// The template `name` of a task that is written at `place`.
    pub fn template_at(&self, name: &str, place: &Place) -> Result<Found, String> {
        self.found_at("templates", name, place).unwrap_or_else(|| self.template(name))
    }

    /// The file of variables `name` of a play or task that is written at `place`.
    pub fn vars_at(&self, name: &str, place: &Place) -> Result<Found, String> {
        self.found_at("vars", name, place).unwrap_or_else(|| self.playbook(name))
    }

    /// The file `name` for `copy` of a task that is written at `place`.
    pub fn file_at(&self, name: &str, place: &Place) -> Result<LocalContent, String> {
        let Some(path) = self.path_at("files", name, place).filter(|path| path.is_file()) else {
            return self.file(name);
        };
        let show = |error| format!("cannot read {}: {error}", path.display());
        self.files.read(&path).map_err(show)
    }

    /// Where `name` is for a task that is written at `place`, looked for in directories called `kind`
    /// and beside them.
    pub fn path_at(&self, kind: &str, name: &str, place: &Place) -> Option<PathBuf> {
        if !self.ones_own {
            return None;
        }
        let name = home(name);
        let below = |directory: &String| {
            let directory = Path::new(directory);
            [directory.join(kind).join(&name), directory.join(&name)]
        };
        place.searched().iter().flat_map(below).find(|path| path.exists())
    }

    /// What files say of a group that a playbook made: `group_vars` beside the playbook, and in the
    /// inventory's directory.
    pub(super) fn group_vars(&self, inventory: &str, group: &str) -> Layer {
        let own = self.directories.iter().map(|directory| directory.path.clone());
        let mut places = vec![PathBuf::from(inventory)];
        places.extend(own);
        let mut vars = Layer::new();
        for place in places {
            let place = place.join("group_vars");
            let ending = |ending: &str| place.join(format!("{group}{ending}"));
            let mut files: Vec<PathBuf> = ["", ".yml", ".yaml", ".json"].map(ending).to_vec();
            let below = self.list(&place.join(group).to_string_lossy()).unwrap_or_default();
            files.extend(below.iter().map(|name| place.join(group).join(name)));
            let files = files.iter().filter(|path| self.ones_own && path.is_file());
            for file in files.filter_map(|path| source_file(path).ok()) {
                vars.extend(read_vars(&file).map(|map| layer(&map)).unwrap_or_default());
            }
        }
        vars
    }

    /// Modules in Python.
    pub(super) fn python(&self) -> &Python {
        &self.python
    }

    /// Directories around `place` that may have modules in `library`, and those with collections.
    pub(super) fn around(&self, place: &Place) -> (Vec<String>, Vec<String>) {
        let places = place.searched();
        let beside = places.iter().map(|place| format!("{place}/collections"));
        let collections = beside.chain(self.shared.collections.iter().cloned()).collect();
        (places, collections)
    }

    fn found_at(&self, kind: &str, name: &str, place: &Place) -> Option<Result<Found, String>> {
        let path = self.path_at(kind, name, place).filter(|path| path.is_file())?;
        let found = |file: SourceFile| Found { origin: file.name.clone(), file, replaces: false };
        Some(source_file(&path).map(found))
    }

    /// The file `name` for `copy`, which is never built in.
    pub fn file(&self, name: &str) -> Result<LocalContent, String> {
        let path = Path::new(name);
        let candidates: Vec<PathBuf> = if path.is_absolute() {
            vec![path.to_owned()]
        } else {
            self.directories.iter().flat_map(|one| one.candidates("files", name)).collect()
        };
        for candidate in candidates {
            if candidate.is_file() {
                return self
                    .files
                    .read(&candidate)
                    .map_err(|error| format!("cannot read {}: {error}", candidate.display()));
            }
        }
        Err(format!("there is no file `{name}` on the control machine"))
    }

    /// Begins to hash the long ones of files that will be asked for, while hosts are connected to.
    pub(super) fn read_ahead(&self, files: Vec<(String, Arc<Place>)>) {
        let library = self.clone();
        // What is wrong with one is said to who asks for it.
        std::thread::spawn(move || {
            for (name, place) in &files {
                drop(library.file_at(name, place));
            }
        });
    }

    fn find(&self, kind: &str, name: &str) -> Result<Found, String> {
        if !is_safe_name(name) {
            let why = if self.ones_own {
                "there is no such file"
            } else {
                "the name leaves its directory"
            };
            return Err(why.to_owned());
        }
        let path = format!("{kind}/{name}");
        let built_in = embedded_files().find(|(known, _)| *known == path).map(|(_, text)| Found {
            file: SourceFile {
                name: path.clone(),
                text: (*text).to_owned(),
                directory: String::new(),
            },
            origin: "built in".to_owned(),
            replaces: false,
        });
        for directory in &self.directories {
            for candidate in directory.candidates(kind, name) {
                let root = Some(&*directory.path).filter(|_| !self.ones_own);
                if let Some(text) = read(&candidate, root)? {
                    if let Some(built_in) = built_in.as_ref().filter(|it| it.file.text == text) {
                        return Ok(built_in.clone());
                    }
                    let origin = candidate.display().to_string();
                    let parent = candidate.parent().filter(|_| self.ones_own);
                    let directory = parent.map_or_else(String::new, shown);
                    let file = SourceFile { name: origin.clone(), text, directory };
                    let replaces = built_in.is_some() && !self.ones_own;
                    return Ok(Found { file, origin, replaces });
                }
            }
        }
        built_in.ok_or_else(|| format!("there is no {path}, neither built in nor on disk"))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_on_disk_wins_and_the_origin_says_so() {
        let directory = tempfile::tempdir().unwrap();
        let library = Library::new(None, directory.path());
        assert_eq!(library.playbook("site.yml").unwrap().origin, "built in");
        assert_eq!(library.verb("site.yml"), "up");
        assert_eq!(library.verb("mine.yml"), "play mine.yml");
        let verb = library.verb("secrets-encrypt-rotate-keys.yml");
        assert_eq!(verb, "secrets-encrypt rotate-keys");
        fs::create_dir(directory.path().join("playbooks")).unwrap();
        let path = directory.path().join("playbooks/site.yml");
        fs::write(&path, "[]").unwrap();
        let found = library.playbook("site.yml").unwrap();
        assert_eq!((found.file.text.as_str(), found.origin), ("[]", path.display().to_string()));
        fs::write(&path, Library::built_in().playbook("site.yml").unwrap().file.text).unwrap();
        assert_eq!(library.playbook("site.yml").unwrap().origin, "built in", "the same text");
        assert!(library.playbook("../x").unwrap_err().contains("leaves"));
        std::os::unix::fs::symlink("/etc/passwd", directory.path().join("playbooks/p.yml"))
            .unwrap();
        assert!(library.playbook("p.yml").unwrap_err().contains("leads out"));
    }

    #[test]
    fn every_built_in_playbook_can_be_read() {
        let library = Library::built_in();
        // Others are files of tasks, which playbooks import.
        let is_playbook = |(path, text): &&(&str, &str)| {
            path.starts_with("playbooks/")
                && text.lines().any(|line| {
                    ["- hosts:", "  hosts:", "- import_playbook:"]
                        .iter()
                        .any(|key| line.starts_with(key))
                })
        };
        assert!(embedded_files().filter(is_playbook).count() > 20);
        for (path, _) in embedded_files().filter(is_playbook) {
            let name = path.trim_start_matches("playbooks/");
            let found = library.playbook(name).unwrap();
            if let Err(findings) = k3sup_rs_ansible::playbook::parse(&found.file, &library) {
                panic!("{}", k3sup_rs_core::yaml::report(&findings));
            }
        }
    }
}
