//! Locates the directory of a role and reads its files.

use k3sup_rs_core::yaml::{Node, SourcePosition};
use serde_json::{Map, Value as Json, json};

use super::location::{VarLayer, directory, join};
use super::source::SourceFile;
use super::task::TaskParser;
use crate::template::Var;

/// The extensions of role files, in lookup order.
const EXTENSIONS: [&str; 4] = ["", ".yml", ".yaml", ".json"];

/// The metadata of a role.
#[derive(Default)]
pub(super) struct RoleMeta {
    /// The roles that run before this one (`dependencies`).
    pub(super) dependencies: Vec<Node>,
    /// Whether the role runs each time that it is listed (`allow_duplicates`).
    pub(super) allow_duplicates: bool,
    /// The role's `argument_specs`.
    pub(super) specs: Option<Node>,
}

impl TaskParser<'_> {
    /// Finds the directory of the role `name`.
    pub(super) fn role_path(&self, name: &str) -> Option<String> {
        let playbook = self.location.chain().last().map(|location| location.directory.clone());
        let playbook = playbook.unwrap_or_default();
        let mut candidates = Vec::new();
        let collections = self.source.collections();
        let collection_dirs = |collection: &str, role: &str| -> Vec<String> {
            let relative_path =
                format!("ansible_collections/{}/roles/{role}", collection.replace('.', "/"));
            collections.iter().map(|location| join(location, &relative_path)).collect()
        };
        let parts: Vec<&str> = name.splitn(3, '.').collect();
        if let [namespace, collection, role] = parts.as_slice()
            && !name.contains('/')
        {
            candidates.extend(collection_dirs(
                &format!("{namespace}.{collection}"),
                &role.replace('.', "/"),
            ));
        }
        for collection in &self.collections {
            candidates.extend(collection_dirs(collection, name));
        }
        candidates.push(join(&join(&playbook, "roles"), name));
        candidates.extend(self.source.roles().iter().map(|location| join(location, name)));
        let enclosing_roles = self.location.roles();
        candidates.extend(enclosing_roles.iter().map(|role| join(&directory(&role.path), name)));
        candidates.push(join(&playbook, name));
        candidates.into_iter().find(|location| self.source.list(location).is_some())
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

    /// Reads the variables in a role's file, or in all files of a directory of that name. `kind` is
    /// the subdirectory, `defaults` or `vars`.
    pub(super) fn read_role_vars(
        &mut self,
        path: &str,
        kind: &str,
        name: &str,
        mark: &SourcePosition,
    ) -> VarLayer {
        let location = join(path, kind);
        let vars_dir = join(&location, name);
        let mut files: Vec<SourceFile> = Vec::new();
        for file_name in self.source.list(&vars_dir).unwrap_or_default() {
            files.extend(self.source.read(&join(&vars_dir, &file_name)).ok().flatten());
        }
        if files.is_empty() {
            files.extend(self.role_file(&location, name));
        }
        if files.is_empty() && name != "main" {
            self.diagnostics.add(mark.finding(format!("the role has no file `{kind}/{name}`")));
        }
        let mut vars = VarLayer::new();
        for file in files {
            match read_vars(&file) {
                Ok(map) => vars.extend(layer(&map)),
                Err(diagnostics) => self.diagnostics.diagnostics.extend(diagnostics),
            }
        }
        vars
    }

    /// Reads the metadata of the role at `path`.
    pub(super) fn read_role_meta(&mut self, path: &str) -> RoleMeta {
        let mut meta = RoleMeta::default();
        let location = join(path, "meta");
        if let Some(file) = self.role_file(&location, "main") {
            let (document, diagnostics) =
                k3sup_rs_core::yaml::parse_partial(&file.name, &file.text);
            self.diagnostics.diagnostics.extend(diagnostics);
            let root = document.as_ref().map(k3sup_rs_core::yaml::Document::root);
            let get = |key: &str| root.and_then(|root| root.get(key));
            if let Some(dependencies) = get("dependencies").and_then(Node::as_seq) {
                meta.dependencies = dependencies.to_vec();
            }
            meta.allow_duplicates =
                get("allow_duplicates").is_some_and(|node| node.to_json() == json!(true));
            meta.specs = get("argument_specs").cloned();
        }
        if let Some(file) = self.role_file(&location, "argument_specs") {
            let (document, diagnostics) =
                k3sup_rs_core::yaml::parse_partial(&file.name, &file.text);
            self.diagnostics.diagnostics.extend(diagnostics);
            let document = document.as_ref();
            meta.specs = document.and_then(|it| it.root().get("argument_specs")).cloned();
        }
        meta
    }
}

/// Parses the variables in a file.
pub fn read_vars(
    file: &SourceFile,
) -> Result<Map<String, Json>, Vec<k3sup_rs_core::yaml::SourceDiagnostic>> {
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
