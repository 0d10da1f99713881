//! Locates the directory of a role and reads its files.

use std::path::{Component, Path};
use std::sync::Arc;

use k3sup_rs_core::yaml::{Node, SourceDiagnostic, SourcePosition};
use k3sup_rs_inventory::{secret_variable, vars_text};
use k3sup_rs_template::{LookupContext, Var, sops};
use serde_json::{Map, Value as Json};

use super::location::{VarLayer, absolute, directory, join};
use super::source::SourceFile;
use super::task::TaskParser;

/// The extensions of role files, in lookup order.
const EXTENSIONS: [&str; 4] = [".yml", ".yaml", ".json", ""];

/// The maximum depth of subdirectories with variable files.
const DEPTH_MAX: usize = 16;

/// The keys of a role's `meta/main.yml`.
const META_KEYS: [&str; 5] =
    ["dependencies", "allow_duplicates", "argument_specs", "collections", "galaxy_info"];

/// The place where a role was found.
pub(super) struct RoleDirectory {
    pub(super) path: String,
    /// The collection that contains the role.
    pub(super) collection: Option<String>,
}

/// The metadata of a role.
#[derive(Default)]
pub(super) struct RoleMeta {
    /// The roles that run before this one (`dependencies`).
    pub(super) dependencies: Vec<Node>,
    /// Whether the role runs each time that it is listed (`allow_duplicates`).
    pub(super) allow_duplicates: bool,
    /// The role's `argument_specs`.
    pub(super) specs: Option<Node>,
    /// The collections whose roles and modules the role uses without a prefix.
    pub(super) collections: Vec<String>,
}

impl TaskParser<'_> {
    /// Finds the directory of the role `name`.
    pub(super) fn role_directory(&self, name: &str) -> Option<RoleDirectory> {
        let playbook = self.location.chain().last().map(|location| location.directory.clone());
        let playbook = playbook.unwrap_or_default();
        let mut roots = vec![join(&playbook, "collections")];
        roots.extend(self.source.collections());
        let mut in_collections: Vec<(String, &str)> =
            self.collections.iter().map(|collection| (collection.clone(), name)).collect();
        if let [namespace, collection, role] = name.splitn(3, '.').collect::<Vec<_>>()[..] {
            in_collections.insert(0, (format!("{namespace}.{collection}"), role));
        }
        let mut candidates = Vec::new();
        for (collection, role) in in_collections.into_iter().filter(|_| !name.contains('/')) {
            let path = format!("ansible_collections.{collection}.roles.{role}").replace('.', "/");
            candidates.extend(roots.iter().map(|root| RoleDirectory {
                path: join(root, &path),
                collection: Some(collection.clone()),
            }));
        }
        let mut parents = vec![join(&playbook, "roles")];
        parents.extend(self.source.roles());
        parents.extend(self.location.roles().iter().map(|role| directory(&role.path)));
        // The last candidate is relative to the working directory.
        parents.extend([playbook, String::new()]);
        let plain = |parent: &String| RoleDirectory { path: join(parent, name), collection: None };
        candidates.extend(parents.iter().map(plain));
        candidates.into_iter().find(|candidate| self.source.list(&candidate.path).is_some())
    }

    /// Returns whether the file `name` is below `directory`, and reports it otherwise.
    pub(super) fn check_inside_role(
        &mut self,
        directory: &str,
        name: &str,
        mark: &SourcePosition,
    ) -> bool {
        let normalize = |path: &Path| {
            let mut parts = Vec::new();
            for part in path.components() {
                match part {
                    Component::ParentDir => drop(parts.pop()),
                    part => parts.push(part.as_os_str().to_owned()),
                }
            }
            parts
        };
        let root = absolute(directory);
        let is_inside = normalize(&root.join(name)).starts_with(&normalize(&root));
        if !is_inside {
            self.diagnostics.add(mark.finding(format!(
                "cannot load `{name}` as it is not inside the expected role path: {directory}"
            )));
        }
        is_inside
    }

    /// Reads the file `name` in `directory`, trying each extension.
    pub(super) fn role_file(&mut self, directory: &str, name: &str) -> Option<SourceFile> {
        for extension in EXTENSIONS {
            match self.source.read(&join(directory, &format!("{name}{extension}"))) {
                Ok(Some(file)) => return Some(file),
                Ok(None) => {}
                Err(reason) => {
                    self.diagnostics.add(SourcePosition::new(directory, 1, 1).finding(reason));
                }
            }
        }
        None
    }

    /// Reads the variables in a role's file, or in all files below a directory of that name. `kind`
    /// is the subdirectory, `defaults` or `vars`. Without a `name`, reads `main`, which may be
    /// missing.
    pub(super) fn read_role_vars(
        &mut self,
        path: &str,
        kind: &str,
        name: Option<&str>,
        mark: &SourcePosition,
    ) -> VarLayer {
        let location = join(path, kind);
        let mut vars = VarLayer::new();
        if name.is_some_and(|name| !self.check_inside_role(&location, name, mark)) {
            return vars;
        }
        let stem = name.unwrap_or("main");
        let mut files = Vec::from_iter(self.role_file(&location, stem));
        if files.is_empty() {
            self.collect_vars_files(&join(&location, stem), 0, &mut files);
        }
        if files.is_empty() && stem != "main" {
            self.diagnostics.add(mark.finding(format!("the role has no file `{kind}/{stem}`")));
        }
        for file in files {
            match load_vars(&file, self.scope.settings.outside.as_ref()) {
                Ok(file_vars) => vars.extend(file_vars),
                Err(diagnostics) => self.diagnostics.diagnostics.extend(diagnostics),
            }
        }
        vars
    }

    /// Collects the variable files below `directory` in name order, except backups and notes.
    fn collect_vars_files(&mut self, directory: &str, depth: usize, files: &mut Vec<SourceFile>) {
        for name in self.source.list(directory).filter(|_| depth < DEPTH_MAX).unwrap_or_default() {
            let extension = name.rfind('.').and_then(|dot| name.get(dot..)).unwrap_or_default();
            if name.ends_with('~') || !EXTENSIONS.contains(&extension) {
                continue;
            }
            let path = join(directory, &name);
            match self.source.read(&path) {
                Ok(Some(file)) => files.push(file),
                Ok(None) => self.collect_vars_files(&path, depth + 1, files),
                Err(reason) => {
                    self.diagnostics.add(SourcePosition::new(path, 1, 1).finding(reason));
                }
            }
        }
    }

    /// Reads the metadata of the role at `path`.
    pub(super) fn read_role_meta(&mut self, path: &str) -> RoleMeta {
        let mut meta = RoleMeta::default();
        let main = self.read_meta_file(path, "main");
        for entry in main.iter().flat_map(|root| root.as_map().unwrap_or_default()) {
            match &*entry.key {
                _ if entry.value.is_null() => {}
                "dependencies" => {
                    meta.dependencies =
                        self.diagnostics.seq(&entry.value, "`dependencies`").to_vec();
                }
                "allow_duplicates" => {
                    meta.allow_duplicates = self.diagnostics.flag(entry).known() != Some(false);
                }
                "argument_specs" => meta.specs = Some(entry.value.clone()),
                "collections" => meta.collections = self.diagnostics.names(entry),
                // Ansible Galaxy reads this.
                "galaxy_info" => {}
                key => self.warnings.push(
                    (entry.key_mark.finding(format!("`{key}` has no effect in a role's metadata")))
                        .hint(format!("valid keys: {}", META_KEYS.join(", "))),
                ),
            }
        }
        if let Some(root) = self.read_meta_file(path, "argument_specs") {
            meta.specs = root.get("argument_specs").cloned();
        }
        meta
    }

    fn read_meta_file(&mut self, path: &str, name: &str) -> Option<Node> {
        let file = self.role_file(&join(path, "meta"), name)?;
        let (document, diagnostics) = k3sup_rs_core::yaml::parse_partial(&file.name, &file.text);
        self.diagnostics.diagnostics.extend(diagnostics);
        document.map(|document| document.root().clone())
    }
}

/// Parses the variables in a file that may be encrypted, in which case all of them are secret.
///
/// # Errors
/// Returns the syntax errors, or the reason why the file cannot be decrypted.
pub fn load_vars(
    file: &SourceFile,
    outside: Option<&Arc<dyn LookupContext>>,
) -> Result<VarLayer, Vec<SourceDiagnostic>> {
    let (text, is_secret) = vars_text(&file.name, file.text.as_bytes(), outside)
        .map_err(|diagnostic| vec![diagnostic])?;
    if sops::has_stray_value(&text) {
        return Err(vec![SourcePosition::new(file.name.as_str(), 1, 1).finding(sops::STRAY_VALUE)]);
    }
    let vars = read_vars(&SourceFile { name: file.name.clone(), text, directory: String::new() })?;
    let var = if is_secret { secret_variable } else { Var::Template };
    Ok(vars.into_iter().map(|(name, value)| (name, var(value))).collect())
}

/// Parses the variables in a file.
pub fn read_vars(file: &SourceFile) -> Result<Map<String, Json>, Vec<SourceDiagnostic>> {
    // As in Ansible, the last value of a duplicate key wins, because users cannot fix third-party
    // roles.
    let (document, mut diagnostics) = k3sup_rs_core::yaml::parse_partial(&file.name, &file.text);
    diagnostics.retain(|diagnostic| !diagnostic.is_duplicate_key());
    let document = document.filter(|_| diagnostics.is_empty()).ok_or(diagnostics)?;
    match document.root().to_json() {
        Json::Object(map) => Ok(map),
        Json::Null => Ok(Map::new()),
        _ => Err(vec![document.root().finding("a file of variables must be a mapping")]),
    }
}

/// Converts user-written variables to a layer of templates.
pub fn layer(map: &Map<String, Json>) -> VarLayer {
    map.iter().map(|(name, value)| (name.clone(), Var::Template(value.clone()))).collect()
}
