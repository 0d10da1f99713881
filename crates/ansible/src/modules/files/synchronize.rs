//! The `synchronize` module: mirrors a directory between the control node and the host, like rsync.

use std::path::Path;

use k3sup_rs_cluster::protocol::PathKind;
use serde::Deserialize;

use super::find::glob_to_regex;
use super::paths::{file_name, stays_below};
use super::tree::{self, TreeCopyOptions, TreeSource};
use crate::modules::types::{
    FetchItem, FetchItemKind, HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError,
    module_spec, no_reads,
};
use crate::pattern::{Pattern, RegexFlags};

pub(crate) static SYNCHRONIZE: ModuleSpec = module_spec(
    "synchronize",
    &[
        "src",
        "dest",
        "mode",
        "archive",
        "recursive",
        "delete",
        "checksum",
        "compress",
        "perms",
        "times",
        "links",
        "owner",
        "group",
        "dirs",
        "rsync_opts",
        "rsync_path",
        "rsync_timeout",
        "set_remote_user",
        "use_ssh_args",
        "ssh_args",
        "private_key",
        "dest_port",
        "verify_host",
        "partial",
    ],
    &["src", "dest"],
    no_reads,
    plan,
);

#[derive(Deserialize)]
struct Args {
    src: String,
    dest: String,
    mode: Option<SyncDirection>,
    #[serde(default)]
    delete: bool,
    perms: Option<bool>,
    #[serde(default)]
    rsync_opts: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum SyncDirection {
    Push,
    Pull,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let excluded = excluded(&args.rsync_opts)?;
    let is_excluded = |path: &str| excluded.iter().any(|exclude| exclude.matches(path));
    // A trailing slash selects the directory's contents instead of the directory itself.
    let name = if args.src.ends_with('/') { "" } else { file_name(&args.src) };
    if args.mode == Some(SyncDirection::Pull) {
        return plan_pull(input, host_state, &args, name, &is_excluded);
    }
    let dest = host_state.expand_path(input, &args.dest)?;
    let Some(local) = &input.tree else {
        return Err(PlanError::failed(format!(
            "{} is not a directory on the control node",
            args.src
        )));
    };
    let dest = format!("{}/{name}", dest.trim_end_matches('/'));
    let mut source = TreeSource::from_local(local, args.perms.unwrap_or(true));
    source.retain(|path| !is_excluded(path));
    let options = TreeCopyOptions { directory_mode: None, delete: args.delete };
    // Here `mode` is the direction. Files keep their own permissions.
    let mut tree_input = input.clone();
    for key in ["mode", "owner", "group"] {
        tree_input.args.remove(key);
    }
    tree::plan(&tree_input, host_state, &options, &source, dest.trim_end_matches('/'), &is_excluded)
}

/// Plans the copy of a file or directory from the host to the control node. The copy is placed
/// below `mirror_root`, the destination directory, in which links are never followed.
fn plan_pull(
    input: &ModuleInput,
    host_state: &HostState,
    args: &Args,
    name: &str,
    is_excluded: &dyn Fn(&str) -> bool,
) -> Result<ModulePlan, PlanError> {
    if args.delete {
        return Err(PlanError::failed("`delete` is not supported with `mode: pull`"));
    }
    let src = host_state.expand_path(input, args.src.trim_end_matches('/'))?;
    let (root, root_facts) = host_state.resolve_links(&src, false)?;
    let Some(root_facts) = root_facts else {
        return Err(PlanError::failed(format!("{src} does not exist on the host")));
    };
    let dest = match (root_facts.kind, args.dest.strip_suffix('/')) {
        (PathKind::Directory, _) | (_, Some(_)) => {
            format!("{}/{name}", args.dest.trim_end_matches('/'))
        }
        _ => args.dest.clone(),
    };
    let dest = dest.trim_end_matches('/');
    let mirror_root = args.dest.trim_end_matches('/');
    let mut plan =
        ModulePlan { mirror_root: Some(mirror_root.to_owned()), ..ModulePlan::default() };
    for (path, facts) in host_state.tree(&root, true)? {
        let escape_error =
            || PlanError::failed(format!("cannot pull {path}: it would lead out of {}", args.dest));
        let relative = path
            .strip_prefix(root.trim_end_matches('/'))
            .filter(|relative| relative.is_empty() || relative.starts_with('/'))
            .filter(|relative| stays_below(relative) && stays_below(name))
            .ok_or_else(escape_error)?;
        if is_excluded(relative.trim_start_matches('/')) {
            continue;
        }
        let what = match (facts.kind, &facts.sha256, &facts.target) {
            (PathKind::Directory, ..) => FetchItemKind::Directory,
            (PathKind::File, Some(sha256), _) => FetchItemKind::File(sha256.clone()),
            (PathKind::Link, _, Some(target)) => FetchItemKind::Link(target.clone()),
            _ => continue,
        };
        // A setuid or setgid program would run with the privileges of the operator, who owns the
        // copy.
        let allowed_bits = if what == FetchItemKind::Directory { 0o7777 } else { 0o777 };
        let mode = args.perms.unwrap_or(true).then_some(facts.mode & allowed_bits);
        let to = format!("{dest}{relative}");
        // A link at `dest` itself is followed, so only the operator may create one there.
        if matches!(what, FetchItemKind::Link(_)) && Path::new(&to) == Path::new(mirror_root) {
            return Err(escape_error());
        }
        plan.fetched.push(FetchItem { from: path.clone(), to, mode, what });
    }
    Ok(plan)
}

/// A pattern of `--exclude`.
struct ExcludePattern {
    /// Whether the pattern contains a slash, which anchors it at the root. Otherwise it matches any
    /// path component.
    anchored: bool,
    pattern: Pattern,
}

impl ExcludePattern {
    fn matches(&self, path: &str) -> bool {
        let mut prefix = String::new();
        path.split('/').any(|part| {
            prefix = if prefix.is_empty() { part.to_owned() } else { format!("{prefix}/{part}") };
            self.pattern.matches(if self.anchored { &prefix } else { part }).unwrap_or(false)
        })
    }
}

/// Parses the `--exclude` options of rsync. No other options are supported.
fn excluded(options: &[String]) -> Result<Vec<ExcludePattern>, PlanError> {
    let mut excluded = Vec::new();
    let mut options = options.iter();
    while let Some(option) = options.next() {
        let value = match option.split_once('=') {
            Some(("--exclude", value)) => value.to_owned(),
            None if option == "--exclude" => options.next().cloned().unwrap_or_default(),
            _ => {
                let reason =
                    format!("the rsync option `{option}` is not supported; only --exclude is");
                return Err(PlanError::failed(reason));
            }
        };
        let value = value.trim_matches(['/', '"', '\'']);
        let pattern = Pattern::new(&glob_to_regex(value), RegexFlags::default());
        let pattern = pattern.map_err(PlanError::Failed)?;
        excluded.push(ExcludePattern { anchored: value.contains('/'), pattern });
    }
    Ok(excluded)
}

#[cfg(test)]
mod tests {
    use k3sup_rs_cluster::protocol::{PathFacts, Read, ReadResult};
    use serde_json::json;

    use super::*;
    use crate::modules::tests::{file_facts, input, plan_with};

    #[test]
    fn a_listing_of_the_host_stays_below_dest() {
        let file = file_facts("aa", 0o6755);
        let link = PathFacts { kind: PathKind::Link, target: Some("/x".into()), ..file.clone() };
        let plan_pull = |path: &str, facts: &PathFacts| {
            let observe_host = |read: &Read| match read {
                Read::Tree { .. } => ReadResult::Tree(Some(vec![(path.to_owned(), facts.clone())])),
                _ => {
                    ReadResult::Path(Some(PathFacts { kind: PathKind::Directory, ..file.clone() }))
                }
            };
            let args = json!({ "src": "/etc/a/", "dest": "out", "mode": "pull" });
            plan_with("synchronize", &input(args), observe_host)
        };
        for (path, facts) in [
            ("/etc/a/../../b", &file),
            ("/etc/a.yml", &file),
            ("/b", &file),
            ("/etc/a", &link),
            ("/etc/a/.", &link),
        ] {
            let error = plan_pull(path, facts).unwrap_err();
            assert!(format!("{error:?}").contains("lead out of out"), "{path}: {error:?}");
        }
        assert_eq!(plan_pull("/etc/a/b", &file).unwrap().fetched[0].mode, Some(0o755));
    }

    #[test]
    fn pull_copies_a_directory_to_the_control_node() {
        let directory = || PathFacts { kind: PathKind::Directory, ..file_facts("", 0o755) };
        let observe_host = |read: &Read| match read {
            Read::Tree { .. } => ReadResult::Tree(Some(vec![
                ("/etc/a".to_owned(), directory()),
                ("/etc/a/b".to_owned(), file_facts("aa", 0o600)),
                ("/etc/a/b.tmp".to_owned(), file_facts("bb", 0o600)),
            ])),
            _ => ReadResult::Path(Some(directory())),
        };
        for (src, top) in [("/etc/a", "out/a"), ("/etc/a/", "out")] {
            let args = json!({ "src": src, "dest": "out", "mode": "pull",
                "rsync_opts": ["--exclude=*.tmp"] });
            let plan = plan_with("synchronize", &input(args), observe_host).unwrap();
            let to: Vec<&str> = plan.fetched.iter().map(|each| each.to.as_str()).collect();
            assert_eq!(to, [top, &format!("{top}/b")]);
            assert_eq!(plan.fetched[1].what, FetchItemKind::File("aa".to_owned()));
        }
    }
}
