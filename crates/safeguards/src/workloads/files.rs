//! The variable `files`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};

use k3sup_rs_cluster::logs::is_credential_file;
use k3sup_rs_core::limits::YAML_BYTES_MAX;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::variables::{PROFILE_FILES, secret_items};
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_template::{Engine, RenderedText, Var, Vars, detection};
use k3sup_rs_volumes::{Config, HostFile};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::sources;
use super::variables::list;

/// The sources that have been read, so that each is read and decrypted once for all hosts.
#[derive(Default)]
pub(super) struct SourceCache {
    templates: BTreeMap<PathBuf, RenderedText>,
    /// The plaintext of the other sources, if SOPS has encrypted them.
    plaintexts: BTreeMap<PathBuf, Option<String>>,
}

/// Returns the value for `path` in `cache`, which `read` supplies the first time.
fn cached<'a, T>(
    cache: &'a mut BTreeMap<PathBuf, T>,
    path: &Path,
    read: impl FnOnce() -> Result<T, String>,
) -> Result<&'a T, String> {
    let value = match cache.entry(path.to_owned()) {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => entry.insert(read()?),
    };
    Ok(value)
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct File {
    dest: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    src: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content: Option<String>,
    #[serde(skip_serializing)]
    template: Option<bool>,
    mode: Option<Json>,
    owner: Option<String>,
    group: Option<String>,
    /// Whether `src` yields nothing, which is more likely an accident than a wish to empty `dest`.
    #[serde(skip_deserializing)]
    has_empty_source: bool,
    /// Whether `content` has a secret.
    #[serde(skip_deserializing)]
    is_secret: bool,
}

impl File {
    /// Finds `src`, and renders it into `content` if it is a template. Returns whether the content is
    /// a secret.
    fn load(
        &mut self,
        engine: &Engine,
        vars: &Vars,
        src: &str,
        cache: &mut SourceCache,
    ) -> Result<bool, String> {
        let path = sources::find(engine, vars, "files", src)?;
        if !path.is_file() {
            return Err(format!("`files`: {src} is not a file"));
        }
        if self.template.unwrap_or_else(|| sources::has_template_suffix(&path)) {
            let template = cached(&mut cache.templates, &path, || sources::read(vars, &path))?;
            let rendered = sources::render(engine, vars, &path, template)?;
            self.has_empty_source = rendered.text.trim().is_empty()
                && !detection::has_defined_switch(engine, vars, &template.text);
            self.content = Some(rendered.text);
            return Ok(rendered.secret);
        }
        if self.dest.ends_with('/') {
            self.dest.push_str(&path.file_name().unwrap_or_default().to_string_lossy());
        }
        if let Some(plain) = self.decrypt(&path, cache)? {
            self.has_empty_source = plain.is_empty();
            self.content = Some(plain);
            return Ok(true);
        }
        self.has_empty_source = path.metadata().is_ok_and(|metadata| metadata.len() == 0);
        self.src = Some(std::path::absolute(&path).unwrap_or(path).display().to_string());
        Ok(false)
    }

    /// Returns whether the content has a credential of the control node. Reading a source that is named like one
    /// also has it masked.
    fn has_credential(&self, vars: &Vars) -> bool {
        let Some(control_node) = vars.outside() else { return false };
        let source = self.src.as_ref().map(Path::new).filter(|it| is_credential_file(it));
        let bytes = source.and_then(|path| control_node.read(path).ok()?).unwrap_or_default();
        control_node
            .has_credential(self.content.as_deref().unwrap_or(&String::from_utf8_lossy(&bytes)))
    }

    /// Returns the plaintext of `source` if SOPS has encrypted it, unless the host is meant to get it so.
    fn decrypt(&self, source: &Path, cache: &mut SourceCache) -> Result<Option<String>, String> {
        if self.dest.rsplit('/').next().is_some_and(|name| name.contains(".sops.")) {
            return Ok(None);
        }
        let read = || {
            let is_small = source.metadata().is_ok_and(|it| it.len() <= YAML_BYTES_MAX as u64);
            let text = is_small.then(|| std::fs::read_to_string(source).ok());
            text.flatten().map_or(Ok(None), |text| sources::open_sops(source, &text))
        };
        cached(&mut cache.plaintexts, source, read).cloned()
    }
}

/// Returns the arguments of `copy` for each of a host's files, and the same list without the content
/// that is secret. `root` is the root of a lab host.
pub(super) fn read(
    context: &RunContext<'_>,
    vars: &Vars,
    root: &str,
    cache: &mut SourceCache,
) -> Result<[Var; 2], String> {
    let (mut files, has_secret) = if belongs_to_a_playbook(vars) {
        (Vec::new(), false)
    } else {
        list::<File>(&context.engine, vars, "files")?
    };
    let are_secret = has_secret.then(|| secret_items(&context.engine, vars, "files")).flatten();
    let mut are_secret = are_secret.filter(|it| it.len() == files.len()).unwrap_or_default();
    are_secret.resize(files.len(), has_secret);
    files.extend(list::<File>(&context.engine, vars, PROFILE_FILES)?.0);
    let mut paths = Vec::new();
    for (index, file) in files.iter_mut().enumerate() {
        let src = file.src.take();
        match (&src, &file.content) {
            (None, Some(_)) => file.is_secret = are_secret.get(index) == Some(&true),
            (Some(src), None) => file.is_secret = file.load(&context.engine, vars, src, cache)?,
            _ => return Err(format!("`files`: {} needs either `src` or `content`", file.dest)),
        }
        let dest = file.dest.clone();
        if !dest.starts_with('/') || paths.contains(&dest) {
            return Err(format!("`files`: {dest} must be an absolute path, and be listed once"));
        }
        if dest.ends_with('/') {
            return Err(format!("`files`: {dest} is a directory: add the file's name to `dest`"));
        }
        let mode = file.mode.as_ref().and_then(Json::as_str);
        let has_secret = file.has_credential(vars) || file.is_secret;
        if has_secret && mode.is_some_and(|mode| mode.ends_with(['4', '5', '6', '7'])) {
            return Err(format!(
                "`files`: {dest} would contain a secret and be accessible to all users: its mode must end in 0"
            ));
        }
        if let Some(src) = src.filter(|_| file.has_empty_source) {
            context.warn(format!(
                "`files`: {src} is empty, so it does not replace an existing {dest}; to empty that, use `content: ''`"
            ));
        }
        if !dest.starts_with(root) {
            file.dest = format!("{root}{dest}");
        }
        paths.push(dest);
    }
    let complete = Var::data(json!(files), has_secret || files.iter().any(|file| file.is_secret));
    for file in files.iter_mut().filter(|file| file.is_secret) {
        file.content = None;
    }
    Ok([complete, Var::Plain(json!(files))])
}

/// Returns the files that restic may use with `config`. Templates are rendered without a host's facts.
pub fn files_for_restic(
    engine: &Engine,
    vars: &Vars,
    config: &Config,
) -> Result<Vec<HostFile>, String> {
    let mut used = Vec::new();
    for mut file in entries(engine, vars)? {
        if !HostFile::is_used(config, &file.dest) {
            continue;
        }
        if let Some(src) = file.src.take() {
            file.load(engine, vars, &src, &mut SourceCache::default())?;
        }
        let content = match file.src {
            Some(path) => sources::read(vars, Path::new(&path))?.text,
            None => file.content.unwrap_or_default(),
        };
        used.push(HostFile::new(file.dest, Secret::new(content)));
    }
    Ok(used)
}

/// Returns whether `files` writes `path`, if it can be evaluated without a host's facts.
pub fn writes_file(engine: &Engine, vars: &Vars, path: &str) -> Option<bool> {
    Some(entries(engine, vars).ok()?.iter().any(|file| file.dest == path))
}

/// Returns the paths that `files` writes below `root`, as far as they are known without a host's facts.
pub fn destinations(engine: &Engine, vars: &Vars, root: &str) -> Vec<PathBuf> {
    let files = entries(engine, vars).unwrap_or_default();
    files.iter().map(|file| format!("{root}{}", file.dest.trim_prefix(root)).into()).collect()
}

/// Returns the entries of `files` without reading their sources. Each `dest` has its file's name.
fn entries(engine: &Engine, vars: &Vars) -> Result<Vec<File>, String> {
    if belongs_to_a_playbook(vars) {
        return Ok(Vec::new());
    }
    let (mut files, _) = list::<File>(engine, vars, "files")?;
    for file in files.iter_mut().filter(|it| it.dest.ends_with('/')) {
        let name = file.src.as_deref().and_then(|it| it.rsplit('/').next());
        file.dest.push_str(name.unwrap_or_default());
    }
    Ok(files)
}

/// Returns whether `files` cannot have a destination, as with a list of names for the user's own
/// playbook. The inventory's validation has warned about it.
fn belongs_to_a_playbook(vars: &Vars) -> bool {
    let Some(Var::Plain(files) | Var::Template(files) | Var::Sensitive { value: files, .. }) =
        vars.get("files")
    else {
        return false;
    };
    // A brace starts a mapping or a template.
    !files.to_string().contains('{')
}
