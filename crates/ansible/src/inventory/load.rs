//! The file of this room that reads disks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k3sup_rs_core::limits::YAML_BYTES_MAX;
use crate::template::Outside;
use k3sup_rs_core::vault;
use k3sup_rs_core::yaml;
use k3sup_rs_core::yaml::{Document, Entry, Finding, Mark, Node, Value};

use super::extra::{self, ExtraVars};
use super::model::Inventory;
use super::resolve::Need;
use super::source::{Source, Sources, VarsFiles};
use super::tree::Tree;
use super::{ini, program};

/// File name extensions of YAML; JSON is YAML. The order is that in which files of variables are looked
/// for.
const YAML_EXTENSIONS: [&str; 3] = ["yml", "yaml", "json"];

/// What Ansible passes over in a directory of inventories: endings of backups and of notes.
const IGNORED: [&str; 12] =
    [".pyc", ".pyo", ".swp", ".bak", "~", ".rpm", ".md", ".txt", ".rst", ".orig", ".cfg", ".retry"];

/// Directories in one that are no inventories.
const NOT_INVENTORIES: [&str; 3] = ["host_vars", "group_vars", "vars_plugins"];

/// Deepest directory in a directory of inventories.
const DEPTH_MAX: usize = 16;

/// Inventories that come with the program, by the path that stands for each.
const BUILT_IN: [(&str, &str); 2] = [
    ("inventories/lab.yaml", include_str!("../../inventories/lab.yaml")),
    ("inventories/example.yaml", include_str!("../../inventories/example.yaml")),
];

/// Which inventory, and what for.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// Files, directories, programs, or lists of hosts with a comma (`web1,web2,`); later ones add.
    pub sources: Vec<String>,
    /// The texts of sources that are no files, by what stands for them in `sources`.
    pub texts: BTreeMap<String, String>,
    /// What `-e` gave.
    pub extra: ExtraVars,
    /// The directory of the playbook, whose `group_vars` and `host_vars` count, too.
    pub playbook_dir: Option<PathBuf>,
    /// What the hosts are wanted for.
    pub need: Need,
    /// What variables may ask of this machine, vault passwords among it.
    pub outside: Option<Arc<dyn Outside>>,
}

impl Inventory {
    /// Reads the inventory of a cluster at `path`; see [`Inventory::read`].
    pub fn load(path: &Path, extra: ExtraVars) -> Result<Self, Vec<Finding>> {
        let sources = vec![path.display().to_string()];
        Self::read(Request { sources, extra, ..Request::default() })
    }

    /// Reads inventories, with `group_vars` and `host_vars` beside them (or in them), and understands
    /// them as one. Where `inventories/lab.yaml` is not there, the one that comes with the program is
    /// meant.
    ///
    /// The findings are all that is wrong, in the order of the files.
    pub fn read(request: Request) -> Result<Self, Vec<Finding>> {
        let Request { sources: names, texts, extra, playbook_dir, need, outside } = request;
        let mut reader = Reader { outside: outside.clone(), ..Reader::default() };
        let mut sources = Sources { extra, file: names.join(","), outside, ..Sources::default() };
        let mut directories: Vec<PathBuf> = Vec::new();
        for name in &names {
            let path = Path::new(name);
            if let Some(text) = texts.get(name) {
                let known = Tree::read(&sources.inventory).order;
                let read = inventory_text(Path::new(""), name, text, &known);
                sources.inventory.extend(reader.keep(name.clone(), read));
                continue;
            }
            let built_in = BUILT_IN.iter().find(|(known, _)| known == name && !path.exists());
            if let Some((name, text)) = built_in {
                sources.built_in = true;
                sources
                    .inventory
                    .extend(reader.keep((*name).to_owned(), yaml::parse_partial(name, text)));
            } else if name.contains(',') && !path.exists() {
                sources.inventory.push(host_list(name));
            } else {
                reader.inventory(path, 0, &mut sources.inventory);
                let directory = if path.is_dir() { Some(path) } else { path.parent() };
                let directory = directory.map(Path::to_owned).unwrap_or_default();
                if !directories.contains(&directory) {
                    directories.push(directory);
                }
            }
        }
        for source in &sources.inventory {
            let path =
                std::path::absolute(&source.name).unwrap_or_else(|_| source.name.clone().into());
            sources.paths.insert(source.name.clone(), path.display().to_string());
        }
        let names = Names::of(&sources.inventory);
        for directory in &directories {
            sources.beside_inventory.push(reader.variables(directory, &names));
        }
        let real = |path: &Path| {
            std::fs::canonicalize(if path.as_os_str().is_empty() { Path::new(".") } else { path })
                .ok()
        };
        let known: Vec<_> = directories.iter().map(|directory| real(directory)).collect();
        if let Some(directory) = playbook_dir.filter(|directory| !known.contains(&real(directory)))
        {
            sources.beside_playbook = reader.variables(&directory, &names);
        }
        sources.warnings.append(&mut reader.warnings);
        if reader.incomplete {
            return Err(reader.findings);
        }
        match Self::resolve_for(&sources, need) {
            Ok(inventory) if reader.findings.is_empty() => Ok(inventory),
            Ok(_) => Err(reader.findings),
            // What follows from a duplicate key is not said once more.
            Err(more) => {
                let place =
                    |finding: &Finding| (Arc::clone(&finding.file), finding.line, finding.column);
                let known: BTreeSet<_> = reader.findings.iter().map(place).collect();
                let more = more.into_iter().filter(|finding| !known.contains(&place(finding)));
                Err(reader.findings.into_iter().chain(more).collect())
            }
        }
    }

    /// Reads the arguments of `-e`: `name=value …`, a mapping in YAML or JSON, or `@file`. A later
    /// one wins.
    pub fn extra_vars<S: AsRef<str>>(arguments: &[S]) -> Result<ExtraVars, Vec<Finding>> {
        Self::extra_vars_with(arguments, None)
    }

    /// Like [`Inventory::extra_vars`]; files may be encrypted.
    pub fn extra_vars_with<S: AsRef<str>>(
        arguments: &[S],
        outside: Option<Arc<dyn Outside>>,
    ) -> Result<ExtraVars, Vec<Finding>> {
        let mut reader = Reader { outside, ..Reader::default() };
        let mut vars = ExtraVars::new();
        for argument in arguments {
            let argument = argument.as_ref();
            let more = match argument.strip_prefix('@') {
                Some(file) => match reader.yaml_file(Path::new(file)) {
                    Some(source) => extra::from_document(&source.document),
                    None => continue,
                },
                None => extra::parse(argument),
            };
            match more {
                Ok(more) => vars.extend(more),
                Err(findings) => reader.findings.extend(findings),
            }
        }
        if reader.findings.is_empty() { Ok(vars) } else { Err(reader.findings) }
    }
}

/// The text of a file of variables, opened if it is encrypted, and whether it was.
pub fn vars_text(
    name: &str,
    bytes: &[u8],
    outside: Option<&Arc<dyn Outside>>,
) -> Result<(String, bool), Finding> {
    let text = yaml::decode(name, bytes)?;
    if !vault::is_encrypted(text.as_bytes()) {
        return Ok((text.into_owned(), false));
    }
    let opened = match outside {
        Some(outside) => outside.open_vault(&text),
        None => Err(vault::VaultError::NoPassword.to_string()),
    };
    opened
        .map(|text| (text.expose().to_owned(), true))
        .map_err(|why| Mark::new(name, 1, 1).finding(why))
}

/// `web1,web2,`: hosts without groups and variables.
fn host_list(text: &str) -> Source {
    let mark = Mark::new(text, 1, 1);
    let nothing = || Node { value: Value::Null, mark: mark.clone() };
    let entry = |key: &str, value| Entry { key: key.into(), key_mark: mark.clone(), value };
    let map = |entries| Node { value: Value::Map(entries), mark: mark.clone() };
    let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
    let hosts = map(names.map(|name| entry(name, nothing())).collect());
    let root = map(vec![entry("ungrouped", map(vec![entry("hosts", hosts)]))]);
    Source::new(text, Document::from_root(root))
}

/// What files of variables may be called for.
struct Names {
    groups: Vec<String>,
    hosts: Vec<String>,
}

impl Names {
    fn of(sources: &[Source]) -> Self {
        let tree = Tree::read(sources);
        Self { groups: tree.order, hosts: tree.hosts.into_iter().map(|host| host.name).collect() }
    }
}

/// Reads files and gathers what goes wrong.
#[derive(Default)]
struct Reader {
    findings: Vec<Finding>,
    warnings: Vec<Finding>,
    /// A file could not be read as a whole: what it would say is not known.
    incomplete: bool,
    outside: Option<Arc<dyn Outside>>,
}

impl Reader {
    /// A file, or all files of a directory and of those in it, in the order of their names.
    fn inventory(&mut self, path: &Path, depth: usize, found: &mut Vec<Source>) {
        if !path.is_dir() {
            let known = if found.is_empty() { Vec::new() } else { Tree::read(found).order };
            found.extend(self.inventory_file(path, &known));
            return;
        }
        for entry in self.list(path) {
            let name = entry.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let is_ignored = name.starts_with('.')
                || NOT_INVENTORIES.contains(&name.as_str())
                || IGNORED.iter().any(|ending| name.ends_with(ending));
            if !is_ignored && depth < DEPTH_MAX {
                self.inventory(&entry, depth + 1, found);
            }
        }
    }

    fn inventory_file(&mut self, path: &Path, known: &[String]) -> Option<Source> {
        let name = path.display().to_string();
        let bytes = self.bytes(path)?;
        if program::is_program(path, &bytes) {
            let answer = program::ask(path);
            return self.keep(
                name,
                answer.map_or_else(|why| (None, vec![why]), |tree| (Some(tree), Vec::new())),
            );
        }
        let (text, secret) = match vars_text(&name, &bytes, self.outside.as_ref()) {
            Ok(text) => text,
            Err(finding) => return self.keep(name, (None, vec![finding])),
        };
        let source = self.keep(name.clone(), inventory_text(path, &name, &text, known))?;
        Some(Source { secret, ..source })
    }

    fn yaml_file(&mut self, path: &Path) -> Option<Source> {
        let name = path.display().to_string();
        let bytes = self.bytes(path)?;
        let (text, secret) = match vars_text(&name, &bytes, self.outside.as_ref()) {
            Ok(text) => text,
            Err(finding) => return self.keep(name, (None, vec![finding])),
        };
        let source = self.keep(name.clone(), yaml::parse_partial(&name, &text))?;
        Some(Source { secret, ..source })
    }

    fn keep(
        &mut self,
        name: String,
        (document, findings): (Option<Document>, Vec<Finding>),
    ) -> Option<Source> {
        self.findings.extend(findings);
        self.incomplete |= document.is_none();
        document.map(|document| Source::new(name, document))
    }

    /// At most one byte more than is accepted: the parser says that it is too much.
    fn bytes(&mut self, path: &Path) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        let limit = YAML_BYTES_MAX as u64 + 1;
        match File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes)) {
            Ok(_) => Some(bytes),
            Err(error) => {
                self.fail(path, &error);
                None
            }
        }
    }

    fn fail(&mut self, path: &Path, error: &std::io::Error) {
        self.incomplete = true;
        let mark = Mark::new(path.display().to_string(), 1, 1);
        let finding = mark.finding(format!("cannot be read: {error}"));
        self.findings.push(match error.kind() {
            std::io::ErrorKind::NotFound => {
                finding.hint("name a file with -i; `-i inventories/lab.yaml` needs none")
            }
            _ => finding,
        });
    }

    /// The entries of a directory, by name; none if it is not there.
    fn list(&mut self, path: &Path) -> Vec<PathBuf> {
        match std::fs::read_dir(path).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
            Ok(entries) => {
                let mut paths: Vec<_> = entries.into_iter().map(|entry| entry.path()).collect();
                paths.sort();
                paths
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            Err(error) => {
                self.fail(path, &error);
                Vec::new()
            }
        }
    }

    /// `group_vars` and `host_vars` in a directory.
    fn variables(&mut self, directory: &Path, names: &Names) -> VarsFiles {
        VarsFiles {
            groups: self.variables_of(&directory.join("group_vars"), &names.groups, "group"),
            hosts: self.variables_of(&directory.join("host_vars"), &names.hosts, "host"),
        }
    }

    /// The files for each name: the first that is there of `name`, `name.yml`, `name.yaml` and `name.json`,
    /// or all in the directory `name`.
    fn variables_of(
        &mut self,
        directory: &Path,
        names: &[String],
        what: &str,
    ) -> BTreeMap<String, Vec<Source>> {
        let mut there: BTreeMap<String, PathBuf> = BTreeMap::new();
        for path in self.list(directory) {
            if let Some(name) = path.file_name() {
                there.insert(name.to_string_lossy().into_owned(), path);
            }
        }
        let mut found = BTreeMap::new();
        for name in names {
            let endings = YAML_EXTENSIONS.map(|ending| format!("{name}.{ending}"));
            let mut paths =
                std::iter::once(name).chain(&endings).filter_map(|file| there.remove(file));
            let Some(path) = paths.next() else { continue };
            for other in paths {
                let message = format!("is not read: {} is there, too", path.display());
                let mark = Mark::new(other.display().to_string(), 1, 1);
                self.warnings.push(mark.finding(message).hint("Ansible takes the first as well"));
            }
            let mut files = Vec::new();
            self.vars_files(&path, 0, &mut files);
            found.insert(
                name.clone(),
                files.iter().filter_map(|file| self.yaml_file(file)).collect(),
            );
        }
        for (file, path) in there {
            let ending = path.extension().and_then(|ending| ending.to_str());
            if ending.is_some_and(|ending| YAML_EXTENSIONS.contains(&ending))
                && !file.starts_with('.')
            {
                let name = path.file_stem().unwrap_or_default().to_string_lossy();
                let mark = Mark::new(path.display().to_string(), 1, 1);
                let message = format!("there is no {what} `{name}` for these variables");
                self.warnings.push(mark.finding(message));
            }
        }
        found
    }

    /// The file itself, or the files of a directory and of those in it, but for backups.
    fn vars_files(&mut self, path: &Path, depth: usize, found: &mut Vec<PathBuf>) {
        if !path.is_dir() {
            found.push(path.to_owned());
            return;
        }
        for entry in self.list(path) {
            let name = entry.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let ending = entry.extension().and_then(|ending| ending.to_str());
            let fits = match ending {
                None => true,
                Some(ending) => YAML_EXTENSIONS.contains(&ending) && !entry.is_dir(),
            };
            if fits && !name.starts_with('.') && !name.ends_with('~') && depth < DEPTH_MAX {
                self.vars_files(&entry, depth + 1, found);
            }
        }
    }
}

/// The tree of an inventory in YAML or INI, whatever the file is called.
fn inventory_text(
    path: &Path,
    name: &str,
    text: &str,
    known: &[String],
) -> (Option<Document>, Vec<Finding>) {
    let refused =
        |message: &str, hint: &str| (None, vec![Mark::new(name, 1, 1).finding(message).hint(hint)]);
    let ending = path.extension().and_then(|ending| ending.to_str());
    let is_called_yaml = ending
        .is_some_and(|ending| YAML_EXTENSIONS.contains(&ending.to_ascii_lowercase().as_str()));
    if ending == Some("toml") {
        return refused("an inventory in TOML is not read", "write it as YAML or INI");
    }
    let read_ini = || match ini::parse(name, text, known) {
        Ok(document) => (Some(document), Vec::new()),
        Err(findings) => (None, findings),
    };
    if ending.is_some() && !is_called_yaml {
        return read_ini();
    }
    let (document, findings) = yaml::parse_partial(name, text);
    if let Some(document) = &document
        && matches!(document.root().value, Value::Map(_) | Value::Null)
    {
        if document.root().get("plugin").is_some_and(|plugin| plugin.as_str().is_some()) {
            return refused(
                "the settings of a plugin are no inventory",
                "save what `ansible-inventory -i FILE --list --export --yaml` gives, or use a program",
            );
        }
        return (Some(document.clone()), findings);
    }
    let (ini, more) = read_ini();
    if ini.is_some() || !(is_called_yaml || looks_like_yaml(text)) {
        return (ini, more);
    }
    (document, findings)
}

/// Whether a text that is neither YAML nor INI was meant to be YAML: by its first line that says something.
fn looks_like_yaml(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with('#'));
    first.is_some_and(|line| {
        line.starts_with("---")
            || line.starts_with('{')
            || (line.contains(':') && !line.starts_with(['[', ';']))
    })
}
