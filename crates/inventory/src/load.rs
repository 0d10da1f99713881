//! Loads inventories and variable files from disk.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k3sup_rs_core::limits::YAML_BYTES_MAX;
use k3sup_rs_core::secret::MASK;
use k3sup_rs_core::yaml::{Document, Entry, Node, SourceDiagnostic, SourcePosition, Value};
use k3sup_rs_core::{vault, yaml};
use k3sup_rs_template::{LookupContext, sops};

use super::extra::{self, ExtraVars};
use super::model::Inventory;
use super::origin::InventoryOrigin;
use super::resolve::{COMMAND_LINE, ValidationLevel};
use super::source::{InventoryDocument, InventorySources, VarsFiles};
use super::tree::GroupTree;
use super::{ini, program};
use crate::config::Config;

/// The YAML file extensions (JSON is YAML), in the order in which variable files are looked up.
const YAML_EXTENSIONS: [&str; 3] = ["yml", "yaml", "json"];

/// Subdirectories of an inventory directory that do not contain inventories.
const NOT_INVENTORIES: [&str; 3] = ["host_vars", "group_vars", "vars_plugins"];

/// The maximum depth of subdirectories in an inventory directory.
const DEPTH_MAX: usize = 16;

/// The built-in inventories, by the path that selects each.
const BUILT_IN: [(&str, &str); 2] = [
    ("inventories/lab.yaml", include_str!("../inventories/lab.yaml")),
    ("inventories/example.yaml", include_str!("../inventories/example.yaml")),
];

/// The inventory sources to load and the options for loading them.
#[derive(Clone, Debug, Default)]
pub struct InventoryRequest {
    /// Files, directories, programs, or comma-separated host lists (`web1,web2,`). Later sources
    /// add to earlier ones.
    pub sources: Vec<String>,
    /// The contents of in-memory sources, keyed by their names in `sources`.
    pub texts: BTreeMap<String, String>,
    /// The variables from `-e`.
    pub extra: ExtraVars,
    /// The playbook directory, whose `group_vars` and `host_vars` are also loaded.
    pub playbook_dir: Option<PathBuf>,
    /// The intended use of the hosts, which determines how strictly the inventory is validated.
    pub need: ValidationLevel,
    /// Access to the control node for templates, including vault passwords.
    pub outside: Option<Arc<dyn LookupContext>>,
    /// Ansible's configuration, which names the files to skip in an inventory directory.
    pub config: Arc<Config>,
}

impl Inventory {
    /// Returns whether `path` selects a built-in inventory if there is no such file.
    pub fn is_built_in(path: &str) -> bool {
        BUILT_IN.iter().any(|(known, _)| *known == path)
    }

    /// Reads the inventory of a cluster at `path`; see [`Inventory::read`].
    pub fn load(path: &Path, extra: ExtraVars) -> Result<Self, Vec<SourceDiagnostic>> {
        let sources = vec![path.display().to_string()];
        Self::read(InventoryRequest { sources, extra, ..InventoryRequest::default() })
    }

    /// Reads and merges inventories, with the `group_vars` and `host_vars` next to them (or inside
    /// them). If `inventories/lab.yaml` does not exist, the built-in inventory of that name is
    /// used.
    ///
    /// On failure, returns all diagnostics in file order.
    pub fn read(request: InventoryRequest) -> Result<Self, Vec<SourceDiagnostic>> {
        Self::read_with_documents(request, &[])
    }

    /// Like [`Inventory::read`], and adds the variables in the `arguments` of `-e`. Diagnostics
    /// about these variables point into their files.
    pub fn read_with_arguments<S: AsRef<str>>(
        mut request: InventoryRequest,
        arguments: &[S],
    ) -> Result<Self, Vec<SourceDiagnostic>> {
        let (extra, documents) = read_extra_vars(arguments, request.outside.clone())?;
        request.extra.extend(extra);
        Self::read_with_documents(request, &documents)
    }

    fn read_with_documents(
        request: InventoryRequest,
        extra_documents: &[InventoryDocument],
    ) -> Result<Self, Vec<SourceDiagnostic>> {
        let InventoryRequest { sources: names, texts, extra, playbook_dir, need, outside, config } =
            request.clone();
        let mut loader = InventoryLoader {
            lookup_context: outside.clone(),
            config,
            ..InventoryLoader::default()
        };
        let mut sources = InventorySources {
            extra,
            file: names.first().cloned().unwrap_or_default(),
            outside,
            ..InventorySources::default()
        };
        let mut directories: Vec<PathBuf> = Vec::new();
        for name in &names {
            let path = Path::new(name);
            if let Some(text) = texts.get(name) {
                let known = GroupTree::read(&sources.inventory).order;
                let read = parse_inventory_text(Path::new(""), name, text, &known);
                sources.inventory.extend(loader.record_parse_result(name.clone(), read));
                continue;
            }
            let built_in = BUILT_IN.iter().find(|(known, _)| known == name && !path.exists());
            if let Some((name, text)) = built_in {
                sources.built_in = true;
                sources.inventory.extend(
                    loader.record_parse_result((*name).to_owned(), yaml::parse_partial(name, text)),
                );
            } else if name.contains(',') && !path.exists() {
                sources.inventory.push(parse_host_list(name));
            } else {
                loader.load_inventory_path(path, 0, &mut sources.inventory);
                let directory = if path.is_dir() { Some(path) } else { path.parent() };
                let directory = directory.map_or_default(Path::to_owned);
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
        let names = InventoryNames::from_sources(&sources.inventory);
        for directory in &directories {
            sources.beside_inventory.push(loader.load_vars_directories(directory, &names));
        }
        let canonicalize = |path: &Path| {
            std::fs::canonicalize(if path.is_empty() { Path::new(".") } else { path }).ok()
        };
        let known: Vec<_> = directories.iter().map(|directory| canonicalize(directory)).collect();
        if let Some(directory) =
            playbook_dir.filter(|directory| !known.contains(&canonicalize(directory)))
        {
            sources.beside_playbook = loader.load_vars_directories(&directory, &names);
            directories.push(directory);
        }
        sources.warnings.append(&mut loader.warnings);
        if loader.incomplete {
            return Err(loader.errors);
        }
        match Self::resolve_with_documents(&sources, need, extra_documents) {
            Ok(inventory) if loader.errors.is_empty() => {
                let extra_documents = extra_documents.to_vec();
                let origin = InventoryOrigin { request, sources, directories, extra_documents };
                Ok(Self { origin: Some(Arc::new(origin)), ..inventory })
            }
            Ok(_) => Err(loader.errors),
            // Skip follow-up errors at a position that is already reported, such as a duplicate
            // key.
            Err(resolve_errors) => {
                let position = |diagnostic: &SourceDiagnostic| {
                    (Arc::clone(&diagnostic.file), diagnostic.line, diagnostic.column)
                };
                let known: BTreeSet<_> = loader.errors.iter().map(position).collect();
                let resolve_errors = resolve_errors
                    .into_iter()
                    .filter(|diagnostic| !known.contains(&position(diagnostic)));
                let errors = loader.errors.into_iter().chain(resolve_errors);
                Err(errors.map(|it| mask_decrypted(it, sources.outside.as_ref())).collect())
            }
        }
    }

    /// Parses the arguments of `-e`: `name=value …`, a YAML or JSON mapping, or `@file`. Later
    /// arguments take precedence.
    pub fn extra_vars<S: AsRef<str>>(arguments: &[S]) -> Result<ExtraVars, Vec<SourceDiagnostic>> {
        read_extra_vars(arguments, None).map(|(vars, _)| vars)
    }
}

/// Masks the decrypted values that `diagnostic` quotes.
fn mask_decrypted(
    mut diagnostic: SourceDiagnostic,
    lookup_context: Option<&Arc<dyn LookupContext>>,
) -> SourceDiagnostic {
    let values = lookup_context.map(|it| it.vault_values_in(&diagnostic.message));
    for value in values.unwrap_or_default() {
        diagnostic.message = diagnostic.message.replace(&format!("`{}`", value.expose()), MASK);
    }
    diagnostic
}

/// Returns the variables in the arguments of `-e`, and the documents that define them.
fn read_extra_vars<S: AsRef<str>>(
    arguments: &[S],
    lookup_context: Option<Arc<dyn LookupContext>>,
) -> Result<(ExtraVars, Vec<InventoryDocument>), Vec<SourceDiagnostic>> {
    let mut loader = InventoryLoader { lookup_context, ..InventoryLoader::default() };
    let (mut vars, mut documents) = (ExtraVars::new(), Vec::new());
    for argument in arguments {
        let argument = argument.as_ref();
        let read: Vec<_> = match argument.strip_prefix('@') {
            Some(file) => {
                loader.load_yaml_file(Path::new(file)).into_iter().flatten().map(Ok).collect()
            }
            None => vec![extra::parse(argument).map(|it| InventoryDocument::new(COMMAND_LINE, it))],
        };
        for document in read {
            match document.and_then(|it| Ok((extra::from_document(&it.document)?, it))) {
                Ok((parsed_vars, document)) => {
                    vars.extend(parsed_vars);
                    documents.push(document);
                }
                Err(errors) => loader.errors.extend(errors),
            }
        }
    }
    if loader.errors.is_empty() { Ok((vars, documents)) } else { Err(loader.errors) }
}

/// Adds the variable files of `groups` and `hosts` to `sources`, unless it already has them.
/// `directories` are those of its `beside_inventory`, followed by that of `beside_playbook`.
pub(super) fn load_more_vars_files(
    sources: &mut InventorySources,
    directories: &[PathBuf],
    groups: &[String],
    hosts: &[String],
) -> Result<(), Vec<SourceDiagnostic>> {
    let mut loader =
        InventoryLoader { lookup_context: sources.outside.clone(), ..InventoryLoader::default() };
    let files = sources.beside_inventory.iter_mut().chain([&mut sources.beside_playbook]);
    for (files, directory) in files.zip(directories) {
        let new = |names: &[String], known: &BTreeMap<String, _>| {
            names.iter().filter(|name| !known.contains_key(*name)).cloned().collect()
        };
        let names =
            InventoryNames { groups: new(groups, &files.groups), hosts: new(hosts, &files.hosts) };
        let more = loader.load_vars_directories(directory, &names);
        files.groups.extend(more.groups);
        files.hosts.extend(more.hosts);
    }
    if loader.errors.is_empty() { Ok(()) } else { Err(loader.errors) }
}

/// Precedes the name of a file that was skipped, and whose variables therefore seem to be undefined.
pub const UNKNOWN_VARIABLES: &str = "the encrypted variables in";

/// Returns the text of a variables file, decrypted if necessary, and whether it was encrypted.
pub fn vars_text(
    name: &str,
    bytes: &[u8],
    lookup_context: Option<&Arc<dyn LookupContext>>,
) -> Result<(String, bool), SourceDiagnostic> {
    let text = yaml::decode(bytes);
    let finding = |reason: String| SourcePosition::new(name, 1, 1).finding(reason);
    if let Some(plain) =
        sops::decrypt_in(lookup_context.map(AsRef::as_ref), name, &text).map_err(finding)?
    {
        lookup_context.inspect(|context| context.add_plaintext(&text, &plain));
        return Ok((plain.expose().to_owned(), true));
    }
    if !vault::is_encrypted(text.as_bytes()) {
        return Ok((text.into_owned(), false));
    }
    let decrypted = match lookup_context {
        Some(context) => context.open_vault(&text).or_else(|reason| {
            let skips = context.skips(&format!("{UNKNOWN_VARIABLES} {name}"));
            skips.then(|| k3sup_rs_core::secret::Secret::new("{}")).ok_or(reason)
        }),
        None => Err(vault::VaultError::NoPassword.to_string()),
    };
    decrypted.map(|text| (text.expose().to_owned(), true)).map_err(finding)
}

/// Parses a list such as `web1,web2,` into hosts without groups or variables.
fn parse_host_list(text: &str) -> InventoryDocument {
    let mark = SourcePosition::new(text, 1, 1);
    let null_node = || Node { value: Value::Null, mark: mark.clone() };
    let entry = |key: &str, value| Entry { key: key.into(), key_mark: mark.clone(), value };
    let map = |entries| Node { value: Value::Map(entries), mark: mark.clone() };
    let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
    let hosts = map(names.map(|name| entry(name, null_node())).collect());
    let root = map(vec![entry("ungrouped", map(vec![entry("hosts", hosts)]))]);
    InventoryDocument::new(text, Document::from_root(root))
}

/// The group and host names that variable files may be named after.
struct InventoryNames {
    groups: Vec<String>,
    hosts: Vec<String>,
}

impl InventoryNames {
    fn from_sources(sources: &[InventoryDocument]) -> Self {
        let tree = GroupTree::read(sources);
        Self { groups: tree.order, hosts: tree.hosts.into_iter().map(|host| host.name).collect() }
    }
}

/// Reads files and collects diagnostics.
#[derive(Default)]
struct InventoryLoader {
    errors: Vec<SourceDiagnostic>,
    warnings: Vec<SourceDiagnostic>,
    /// Whether a file could not be read at all, so that the inventory is incomplete.
    incomplete: bool,
    config: Arc<Config>,
    lookup_context: Option<Arc<dyn LookupContext>>,
}

impl InventoryLoader {
    /// Reads an inventory file, or all files of a directory recursively, in name order.
    fn load_inventory_path(
        &mut self,
        path: &Path,
        depth: usize,
        collected: &mut Vec<InventoryDocument>,
    ) {
        if !path.is_dir() {
            let known_groups =
                if collected.is_empty() { Vec::new() } else { GroupTree::read(collected).order };
            collected.extend(self.load_inventory_file(path, &known_groups));
            return;
        }
        let suffixes = self.config.list("INVENTORY_IGNORE_EXTS");
        let patterns = self.ignored_patterns();
        for entry in self.list_directory(path) {
            let name = entry.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let is_ignored = name.starts_with('.')
                || NOT_INVENTORIES.contains(&name.as_str())
                || suffixes.iter().any(|suffix| name.ends_with(suffix))
                || patterns.iter().any(|pattern| pattern.is_match(&name).unwrap_or_default());
            if !is_ignored && depth < DEPTH_MAX {
                self.load_inventory_path(&entry, depth + 1, collected);
            }
        }
    }

    /// Returns the configured patterns of file names to skip in an inventory directory.
    fn ignored_patterns(&mut self) -> Vec<fancy_regex::Regex> {
        let name = "INVENTORY_IGNORE_PATTERNS";
        let mut patterns = Vec::new();
        for pattern in self.config.list(name) {
            match fancy_regex::Regex::new(&pattern) {
                Ok(pattern) => patterns.push(pattern),
                Err(error) => {
                    let mark =
                        SourcePosition::new(self.config.origin(name).unwrap_or_default(), 1, 1);
                    let message =
                        format!("invalid pattern `{pattern}` of inventory files: {error}");
                    self.errors.push(mark.finding(message));
                }
            }
        }
        patterns
    }

    fn load_inventory_file(
        &mut self,
        path: &Path,
        known_groups: &[String],
    ) -> Option<InventoryDocument> {
        let name = path.display().to_string();
        let bytes = self.read_bytes(path)?;
        if program::is_program(path, &bytes) {
            let output = program::run_inventory_program(path);
            return self.record_parse_result(
                name,
                output.map_or_else(|reason| (None, vec![reason]), |tree| (Some(tree), Vec::new())),
            );
        }
        let (text, secret) = match vars_text(&name, &bytes, self.lookup_context.as_ref()) {
            Ok(text) => text,
            Err(diagnostic) => return self.record_parse_result(name, (None, vec![diagnostic])),
        };
        let source = self.record_parse_result(
            name.clone(),
            parse_inventory_text(path, &name, &text, known_groups),
        )?;
        Some(InventoryDocument { secret, ..source })
    }

    /// Returns the variables of a file, in two documents if SOPS has encrypted only some.
    fn load_yaml_file(&mut self, path: &Path) -> Option<Vec<InventoryDocument>> {
        let name = path.display().to_string();
        let bytes = self.read_bytes(path)?;
        let (text, secret) = match vars_text(&name, &bytes, self.lookup_context.as_ref()) {
            Ok(text) => text,
            Err(diagnostic) => {
                self.record_parse_result(name, (None, vec![diagnostic]));
                return None;
            }
        };
        let source = self.record_parse_result(name.clone(), yaml::parse_partial(&name, &text))?;
        let parts = secret.then(|| sops::split(&String::from_utf8_lossy(&bytes), &source.document));
        Some(match parts.flatten() {
            Some([readable, document]) => vec![
                InventoryDocument::new(&name, readable),
                InventoryDocument { name, document, secret },
            ],
            None => vec![InventoryDocument { secret, ..source }],
        })
    }

    fn record_parse_result(
        &mut self,
        name: String,
        (document, errors): (Option<Document>, Vec<SourceDiagnostic>),
    ) -> Option<InventoryDocument> {
        self.errors.extend(errors);
        self.errors.extend(document.iter().flat_map(|it| sops::stray_values(it.root())));
        self.incomplete |= document.is_none();
        document.map(|document| InventoryDocument::new(name, document))
    }

    /// Reads a file up to one byte over the size limit, so that the parser reports an oversized
    /// file.
    fn read_bytes(&mut self, path: &Path) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        let limit = YAML_BYTES_MAX as u64 + 1;
        match File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes)) {
            Ok(_) => Some(bytes),
            Err(error) => {
                self.report_read_error(path, &error);
                None
            }
        }
    }

    fn report_read_error(&mut self, path: &Path, error: &std::io::Error) {
        self.incomplete = true;
        let mark = SourcePosition::new(path.display().to_string(), 1, 1);
        self.errors.push(mark.finding(format!("cannot be read: {error}")));
    }

    /// Returns the entries of a directory sorted by name, or none if it does not exist.
    fn list_directory(&mut self, path: &Path) -> Vec<PathBuf> {
        match std::fs::read_dir(path).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
            Ok(entries) => {
                let mut paths: Vec<_> = entries.into_iter().map(|entry| entry.path()).collect();
                paths.sort();
                paths
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            Err(error) => {
                self.report_read_error(path, &error);
                Vec::new()
            }
        }
    }

    /// Reads `group_vars` and `host_vars` in a directory.
    fn load_vars_directories(&mut self, directory: &Path, names: &InventoryNames) -> VarsFiles {
        VarsFiles {
            groups: self.load_vars_by_name(&directory.join("group_vars"), &names.groups, "group"),
            hosts: self.load_vars_by_name(&directory.join("host_vars"), &names.hosts, "host"),
        }
    }

    /// Reads the variable files for each name: the first existing of `name`, `name.yml`,
    /// `name.yaml` and `name.json`, or all files in the directory `name`. Those of `community.sops`,
    /// such as `name.sops.yaml`, follow.
    fn load_vars_by_name(
        &mut self,
        directory: &Path,
        names: &[String],
        kind: &str,
    ) -> BTreeMap<String, Vec<InventoryDocument>> {
        let mut unmatched: BTreeMap<String, PathBuf> = BTreeMap::new();
        for path in self.list_directory(directory) {
            if let Some(name) = path.file_name() {
                unmatched.insert(name.to_string_lossy().into_owned(), path);
            }
        }
        let mut found = Vec::new();
        for name in names {
            let file_names = YAML_EXTENSIONS.map(|extension| format!("{name}.{extension}"));
            let mut paths =
                std::iter::once(name).chain(&file_names).filter_map(|file| unmatched.remove(file));
            let (first, mut files) = (paths.next(), Vec::new());
            if let Some(path) = &first {
                for other in paths {
                    let message =
                        format!("this file is ignored because {} also exists", path.display());
                    let mark = SourcePosition::new(other.display().to_string(), 1, 1);
                    self.warnings.push(
                        mark.finding(message).hint("Ansible also reads only the first match"),
                    );
                }
                self.collect_vars_files(path, 0, &mut files);
            }
            let encrypted = YAML_EXTENSIONS.map(|extension| format!("{name}.sops.{extension}"));
            files.extend(encrypted.iter().filter_map(|file| unmatched.remove(file)));
            if first.is_some() || !files.is_empty() {
                found.push((name.clone(), files));
            }
        }
        sops::prefetch(&found.iter().flat_map(|(_, files)| files.clone()).collect::<Vec<_>>());
        let mut collected = BTreeMap::new();
        for (name, files) in found {
            collected.insert(
                name,
                files.iter().filter_map(|file| self.load_yaml_file(file)).flatten().collect(),
            );
        }
        for (file, path) in unmatched {
            let extension = path.extension().and_then(|extension| extension.to_str());
            if extension.is_some_and(|extension| YAML_EXTENSIONS.contains(&extension))
                && !file.starts_with('.')
            {
                let name = path.file_stem().unwrap_or_default().to_string_lossy();
                // The implicit localhost reads its file without being in the inventory.
                if kind == "host" && name == "localhost" {
                    continue;
                }
                // The sample of k3s-ansible has this file, although its group is optional.
                if name == "proxmox" && names.iter().any(|it| it == super::k3s_ansible::GROUP) {
                    continue;
                }
                let mark = SourcePosition::new(path.display().to_string(), 1, 1);
                let message = format!("there is no {kind} `{name}` for these variables");
                let hint = format!("they apply only if a playbook adds this {kind}");
                self.warnings.push(mark.finding(message).hint(hint));
            }
        }
        collected
    }

    /// Collects the file itself, or the files of a directory recursively, except backups.
    fn collect_vars_files(&mut self, path: &Path, depth: usize, collected: &mut Vec<PathBuf>) {
        if !path.is_dir() {
            collected.push(path.to_owned());
            return;
        }
        for entry in self.list_directory(path) {
            let name = entry.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let extension = entry.extension().and_then(|extension| extension.to_str());
            let is_candidate = match extension {
                None => true,
                Some(extension) => YAML_EXTENSIONS.contains(&extension) && !entry.is_dir(),
            };
            if is_candidate && !name.starts_with('.') && !name.ends_with('~') && depth < DEPTH_MAX {
                self.collect_vars_files(&entry, depth + 1, collected);
            }
        }
    }
}

/// Parses an inventory as YAML or INI, detecting the format from the content where necessary.
fn parse_inventory_text(
    path: &Path,
    name: &str,
    text: &str,
    known_groups: &[String],
) -> (Option<Document>, Vec<SourceDiagnostic>) {
    let unsupported = |message: &str, hint: &str| {
        (None, vec![SourcePosition::new(name, 1, 1).finding(message).hint(hint)])
    };
    let extension = path.extension().and_then(|extension| extension.to_str());
    let has_yaml_extension = extension.is_some_and(|extension| {
        YAML_EXTENSIONS.contains(&extension.to_ascii_lowercase().as_str())
    });
    if extension == Some("toml") {
        return unsupported(
            "TOML inventories are not supported",
            "write the inventory as YAML or INI",
        );
    }
    let read_ini = || match ini::parse(name, text, known_groups) {
        Ok(document) => (Some(document), Vec::new()),
        Err(errors) => (None, errors),
    };
    if extension.is_some() && !has_yaml_extension {
        let (ini, errors) = read_ini();
        if ini.is_some() || !looks_like_yaml(text) {
            return (ini, errors);
        }
    }
    let (document, errors) = yaml::parse_partial(name, text);
    if let Some(document) = &document
        && matches!(document.root().value, Value::Map(_) | Value::Null)
    {
        if document.root().get("plugin").is_some_and(|plugin| plugin.as_str().is_some()) {
            return unsupported(
                "inventory plugin configurations are not supported",
                "save the output of `ansible-inventory -i FILE --list --export --yaml`, \
                     or use an inventory program",
            );
        }
        return (Some(document.clone()), errors);
    }
    let (ini, ini_errors) = read_ini();
    if ini.is_some() || !(has_yaml_extension || looks_like_yaml(text)) {
        return (ini, ini_errors);
    }
    (document, errors)
}

/// Guesses from the first significant line whether text that is neither valid YAML nor valid INI
/// was meant as YAML.
fn looks_like_yaml(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with('#'));
    first.is_some_and(|line| {
        line.starts_with("---")
            || line.starts_with('{')
            || (line.contains(':') && !line.starts_with(['[', ';']))
    })
}
