//! Resolves an inventory again while a playbook runs: with the hosts and groups that it adds, for
//! the implicit `localhost`, and for `meta: refresh_inventory`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k3sup_rs_core::yaml::{Document, Entry, Node, SourceDiagnostic, SourcePosition, Value};
use k3sup_rs_template::Var;

use super::load::{InventoryRequest, load_more_vars_files};
use super::model::{Host, Inventory};
use super::names::{group_name_problem, host_name_problem};
use super::resolve::ValidationLevel;
use super::source::{InventoryDocument, InventorySources, VarsFiles};
use super::tree::{ALL, GroupTree};

/// The file name of the definitions that a playbook has added.
const PLAYBOOK: &str = "the playbook";

/// The request and the parsed files from which an inventory was resolved.
pub struct InventoryOrigin {
    pub(super) request: InventoryRequest,
    pub(super) sources: InventorySources,
    /// The directories whose `group_vars` and `host_vars` apply, in order of precedence.
    pub(super) directories: Vec<PathBuf>,
    /// The arguments of `-e`.
    pub(super) extra_documents: Vec<InventoryDocument>,
}

/// The files may have been encrypted, so their content is left out.
impl std::fmt::Debug for InventoryOrigin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("InventoryOrigin").field(&self.sources.file).finish()
    }
}

/// The hosts, groups and variables that a playbook has added to an inventory.
#[derive(Clone, Debug, Default)]
pub struct InventoryAdditions {
    /// The variables of each host that was added or changed. They rank with those that an inventory
    /// file sets on a host.
    pub host_vars: BTreeMap<String, BTreeMap<String, Var>>,
    /// The hosts added to each group.
    pub members: BTreeMap<String, BTreeSet<String>>,
    /// The child groups added to each group.
    pub children: BTreeMap<String, BTreeSet<String>>,
}

impl InventoryOrigin {
    /// Returns the inventory's sources, with files and directories as absolute paths.
    pub fn paths(&self) -> Vec<String> {
        let absolute = |source: &String| match std::path::absolute(source) {
            Ok(path) if path.exists() => path.display().to_string(),
            _ => source.clone(),
        };
        self.request.sources.iter().map(absolute).collect()
    }

    /// Reads the inventory's files again, and runs its programs.
    ///
    /// # Errors
    /// Returns all diagnostics if the inventory is no longer valid.
    pub fn read_again(&self) -> Result<Inventory, Vec<SourceDiagnostic>> {
        Inventory::read(self.request.clone())
    }

    /// Returns this origin with the variable files next to a playbook in `directory` instead of the
    /// current ones, or `None` if that makes no difference.
    ///
    /// # Errors
    /// Returns all diagnostics if a variable file is invalid.
    pub fn for_playbook_dir(
        &self,
        directory: &Path,
    ) -> Result<Option<Self>, Vec<SourceDiagnostic>> {
        let count = self.sources.beside_inventory.len().min(self.directories.len());
        let (of_inventory, of_playbook) = self.directories.split_at(count);
        // Returns the real path of a directory that has variable files of its own.
        let source = |path: &Path| {
            let real = |path: &Path| Path::new(".").join(path).canonicalize().ok();
            let has_files = ["group_vars", "host_vars"].iter().any(|it| path.join(it).is_dir());
            real(path).filter(|path| {
                has_files && !of_inventory.iter().any(|it| real(it).as_ref() == Some(path))
            })
        };
        let new = source(directory);
        if new == of_playbook.first().and_then(|path| source(path)) {
            return Ok(None);
        }
        let directories: Vec<PathBuf> = of_inventory.iter().cloned().chain(new).collect();
        let mut sources =
            InventorySources { beside_playbook: VarsFiles::default(), ..self.sources.clone() };
        let tree = GroupTree::read(&sources.inventory);
        let hosts: Vec<String> = tree.hosts.into_iter().map(|host| host.name).collect();
        load_more_vars_files(&mut sources, &directories, &tree.order, &hosts)?;
        let request =
            InventoryRequest { playbook_dir: Some(directory.to_owned()), ..self.request.clone() };
        Ok(Some(Self {
            request,
            sources,
            directories,
            extra_documents: self.extra_documents.clone(),
        }))
    }

    /// Returns the hosts as they are with `additions`, whose `group_vars` and `host_vars` are loaded.
    /// Names that an inventory file could not contain are left out.
    ///
    /// # Errors
    /// Returns all diagnostics if a variable file is invalid or the groups form a cycle.
    pub fn hosts_with(
        &self,
        additions: &InventoryAdditions,
    ) -> Result<Vec<Host>, Vec<SourceDiagnostic>> {
        resolve_with(self.sources.clone(), &self.directories, additions)
    }

    /// Returns the host `name`, which is not in the inventory, with its own `vars`, those of the
    /// group `all`, and its `host_vars`.
    ///
    /// # Errors
    /// Returns all diagnostics if a variable file is invalid.
    pub fn unlisted_host(
        &self,
        name: &str,
        vars: BTreeMap<String, Var>,
    ) -> Result<Option<Host>, Vec<SourceDiagnostic>> {
        // Only the variables of `all` are kept, so that the other hosts are not resolved again. The
        // emptied files still tell which of those variables were encrypted.
        let mut tree = GroupTree::read(&self.sources.inventory);
        let shared = tree.groups.remove(ALL).map_or_default(|group| group.vars);
        let emptied = |file: &InventoryDocument| InventoryDocument {
            secret: file.secret,
            ..InventoryDocument::new(&file.name, Document::from_root(mapping([])))
        };
        let mut inventory: Vec<_> = self.sources.inventory.iter().map(emptied).collect();
        let shared = Node { value: Value::Map(shared), mark: position() };
        inventory.push(document(mapping([(ALL, mapping([("vars", shared)]))])));
        let sources = InventorySources { inventory, ..self.sources.clone() };
        let additions = InventoryAdditions {
            host_vars: BTreeMap::from([(name.to_owned(), vars)]),
            ..InventoryAdditions::default()
        };
        Ok(resolve_with(sources, &self.directories, &additions)?.pop())
    }
}

fn resolve_with(
    mut sources: InventorySources,
    directories: &[PathBuf],
    additions: &InventoryAdditions,
) -> Result<Vec<Host>, Vec<SourceDiagnostic>> {
    let is_host = |name: &&String| host_name_problem(name).is_none();
    let is_group = |name: &&String| group_name_problem(name).is_none();
    let groups = additions.members.keys().chain(additions.children.keys()).filter(is_group);
    let groups: Vec<String> = groups.cloned().collect::<BTreeSet<_>>().into_iter().collect();
    let hosts: Vec<String> = additions.host_vars.keys().filter(is_host).cloned().collect();
    load_more_vars_files(&mut sources, directories, &groups, &hosts)?;

    // The values may be untrusted, so the document has only the names of the variables.
    let null = || Node { value: Value::Null, mark: position() };
    let placeholders = additions.host_vars.iter().filter(|(name, _)| is_host(name));
    let placeholders = placeholders
        .map(|(name, vars)| (name.as_str(), mapping(vars.keys().map(|key| (&**key, null())))));
    sources.inventory.push(document(mapping([(ALL, mapping([("hosts", mapping(placeholders))]))])));
    let definitions = groups.iter().map(|group| {
        let members = additions.members.get(group).into_iter().flatten().filter(is_host);
        let children = additions.children.get(group).into_iter().flatten().filter(is_group);
        let members = mapping(members.map(|name| (name.as_str(), null())));
        let children = mapping(children.map(|name| (name.as_str(), null())));
        (group.as_str(), mapping([("hosts", members), ("children", children)]))
    });
    sources.inventory.push(document(mapping(definitions)));

    let mut hosts = Inventory::resolve_for(&sources, ValidationLevel::Names)?.hosts;
    for host in &mut hosts {
        let Some(mut vars) = additions.host_vars.get(&host.name).cloned() else { continue };
        vars.retain(|name, _| host.marks.get(name).is_none_or(|mark| &*mark.file == PLAYBOOK));
        host.vars.push(Arc::new(vars));
    }
    Ok(hosts)
}

fn position() -> SourcePosition {
    SourcePosition::new(PLAYBOOK, 1, 1)
}

fn mapping<'a>(entries: impl IntoIterator<Item = (&'a str, Node)>) -> Node {
    let entry = |(key, value): (&str, Node)| Entry { key: key.into(), key_mark: position(), value };
    Node { value: Value::Map(entries.into_iter().map(entry).collect()), mark: position() }
}

fn document(root: Node) -> InventoryDocument {
    InventoryDocument::new(PLAYBOOK, Document::from_root(root))
}
