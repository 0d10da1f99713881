//! The location of tasks, which determines the search paths for the files that they reference.

use std::collections::BTreeMap;
use std::sync::Arc;

use k3sup_rs_template::Var;
use serde_json::{Value as Json, json};
use sha2::{Digest as _, Sha256};

/// A set of variables from one source.
pub type VarLayer = BTreeMap<String, Var>;

/// The location of a task file, and the chain of files that led to it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TaskLocation {
    /// The file's directory. Empty for built-in files.
    pub directory: String,
    /// The role that the file belongs to.
    pub role: Option<Arc<PlaybookRole>>,
    /// The location of the file that references this one.
    pub from: Option<Arc<TaskLocation>>,
}

/// A loaded role.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PlaybookRole {
    /// The name without a collection prefix.
    pub name: String,
    /// The name as written in the playbook.
    pub full_name: String,
    /// The role's directory.
    pub path: String,
    /// The defaults of the role and its dependencies. Inventory variables override them.
    pub defaults: Arc<VarLayer>,
    /// The variables of the role and its dependencies. They override play variables.
    pub vars: Arc<VarLayer>,
    /// The defaults in the role's own files.
    pub own_defaults: Arc<VarLayer>,
    /// The variables in the role's own files.
    pub own_vars: Arc<VarLayer>,
    /// The `vars` of the entry that lists the role. The rest of the play does not see them.
    pub entry_vars: Arc<VarLayer>,
    /// The direct and indirect dependencies, in the order in which they run.
    pub dependencies: Vec<Arc<PlaybookRole>>,
    /// The collection that contains the role.
    pub collection: Option<String>,
    /// Identifies the role with its parameters. A host runs each key once in a play.
    pub key: String,
    /// Whether the role runs even if the host has already run its key.
    pub allows_duplicates: bool,
    /// Whether the role's variables are visible to the whole play.
    pub is_public: bool,
    /// Whether the role runs because another role depends on it.
    pub is_dependency: bool,
}

impl TaskLocation {
    /// Iterates over this location and those that reference it, nearest first.
    pub fn chain(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |location| location.from.as_deref())
    }

    /// Returns the enclosing roles, innermost first.
    pub fn roles(&self) -> Vec<&Arc<PlaybookRole>> {
        let mut roles: Vec<&Arc<PlaybookRole>> = Vec::new();
        for role in self.chain().filter_map(|location| location.role.as_ref()) {
            if !roles.iter().any(|existing| existing.path == role.path) {
                roles.push(role);
            }
        }
        roles
    }

    /// Returns the search directories for a task's files, templates and variables. For each, the
    /// `files`, `templates` or `vars` subdirectory is searched first, then the directory itself.
    pub fn search_paths(&self) -> Vec<String> {
        let roles = self.roles().into_iter().map(|role| role.path.clone());
        let last = self.chain().last().unwrap_or(self);
        let file_directories = [self.directory.clone(), last.directory.clone()];
        unique(roles.chain(file_directories))
    }

    /// Returns the variables that describe this location, such as `role_name`.
    pub fn variables(&self) -> VarLayer {
        let mut names = VarLayer::new();
        let mut set = |name: &str, value: Json| names.insert(name.to_owned(), Var::Plain(value));
        let search = self.search_paths();
        let absolute = |path: &String| json!(absolute(path));
        if !search.is_empty() {
            set("ansible_search_path", search.iter().map(absolute).collect());
        }
        // A role that includes itself occurs once per inclusion.
        let mut roles: Vec<_> = self.chain().filter_map(|it| it.role.as_ref()).collect();
        roles.dedup_by(|one, other| Arc::ptr_eq(one, other));
        if let Some(role) = roles.first() {
            set("role_name", role.name.as_str().into());
            set("ansible_role_name", role.full_name.as_str().into());
            set("ansible_collection_name", json!(role.collection));
            set("role_path", absolute(&role.path));
            set("role_uuid", uuid(&role.key).into());
        }
        // The parents are the roles that import or include, not those that have dependencies.
        let pairs = roles.iter().zip(roles.iter().skip(1));
        let parents: Vec<_> =
            pairs.filter(|(role, _)| !role.is_dependency).map(|(_, it)| it).collect();
        if !parents.is_empty() {
            set(
                "ansible_parent_role_names",
                parents.iter().map(|it| json!(it.full_name)).collect(),
            );
            set("ansible_parent_role_paths", parents.iter().map(|it| absolute(&it.path)).collect());
        }
        names
    }

    /// Returns the search directories for task files.
    pub fn task_search_paths(&self) -> Vec<String> {
        let role_directories =
            |role: &PlaybookRole| [format!("{}/tasks", role.path), role.path.clone()];
        let roles: Vec<String> =
            self.roles().into_iter().flat_map(|role| role_directories(role)).collect();
        unique(self.chain().map(|location| location.directory.clone()).chain(roles))
    }
}

fn unique(paths: impl Iterator<Item = String>) -> Vec<String> {
    let mut unique_paths: Vec<String> = Vec::new();
    for path in paths.filter(|path| !path.is_empty()) {
        if !unique_paths.contains(&path) {
            unique_paths.push(path);
        }
    }
    unique_paths
}

/// Joins `name` to `directory`, unless `name` is absolute.
pub(super) fn join(directory: &str, name: &str) -> String {
    if name.starts_with('/') || directory.is_empty() {
        name.to_owned()
    } else {
        format!("{}/{name}", directory.trim_end_matches('/'))
    }
}

/// Returns `path` as an absolute path.
pub(super) fn absolute(path: &str) -> std::path::PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.into())
}

/// Returns the directory of the file `path`.
pub(super) fn directory(path: &str) -> String {
    path.rsplit_once('/').map_or(".", |(directory, _)| directory).to_owned()
}

/// Returns a hash of `key` in the format of a UUID.
fn uuid(key: &str) -> String {
    let hash = hex::encode(Sha256::digest(key));
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| hash.get(part).unwrap_or_default()).join("-")
}
