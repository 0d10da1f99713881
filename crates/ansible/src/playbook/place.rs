//! Where tasks are written: what they name is looked for around there.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::template::Var;

/// Variables that were read together.
pub type Layer = BTreeMap<String, Var>;

/// Where a file of tasks is, and how the play came to it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Place {
    /// The file's directory; empty for what is built in.
    pub directory: String,
    /// The role that it belongs to.
    pub role: Option<Arc<Role>>,
    /// Where it was named.
    pub from: Option<Arc<Place>>,
}

/// A role as it was read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Role {
    /// Its name, without that of a collection.
    pub name: String,
    /// Its name as the playbook has it.
    pub full_name: String,
    /// Its directory.
    pub path: String,
    /// Its defaults and those of the roles that it needs: below the inventory's variables.
    pub defaults: Arc<Layer>,
    /// Its variables and those of the roles that it needs: above the play's.
    pub vars: Arc<Layer>,
}

impl Place {
    /// This place and those that it was named from, the nearest first.
    pub fn chain(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |place| place.from.as_deref())
    }

    /// The roles around it, the innermost first.
    pub fn roles(&self) -> Vec<&Arc<Role>> {
        let mut roles: Vec<&Arc<Role>> = Vec::new();
        for role in self.chain().filter_map(|place| place.role.as_ref()) {
            if !roles.iter().any(|known| known.path == role.path) {
                roles.push(role);
            }
        }
        roles
    }

    /// Directories in which a task's files, templates and variables are looked for: each in its
    /// `files`, `templates` or `vars`, then itself.
    pub fn searched(&self) -> Vec<String> {
        let roles = self.roles().into_iter().map(|role| role.path.clone());
        let last = self.chain().last().unwrap_or(self);
        let own = [self.directory.clone(), last.directory.clone()];
        unique(roles.chain(own))
    }

    /// Directories in which a file of tasks is looked for.
    pub fn searched_for_tasks(&self) -> Vec<String> {
        let kinds = |role: &Role| [format!("{}/tasks", role.path), role.path.clone()];
        let roles: Vec<String> = self.roles().into_iter().flat_map(|role| kinds(role)).collect();
        unique(self.chain().map(|place| place.directory.clone()).chain(roles))
    }
}

fn unique(paths: impl Iterator<Item = String>) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    for path in paths.filter(|path| !path.is_empty()) {
        if !found.contains(&path) {
            found.push(path);
        }
    }
    found
}

/// `name` in `directory`, or `name` itself where it begins at the root.
pub(super) fn join(directory: &str, name: &str) -> String {
    if name.starts_with('/') || directory.is_empty() {
        name.to_owned()
    } else {
        format!("{}/{name}", directory.trim_end_matches('/'))
    }
}

/// The directory of the file `path`.
pub(super) fn directory(path: &str) -> String {
    path.rsplit_once('/').map_or(".", |(directory, _)| directory).to_owned()
}
