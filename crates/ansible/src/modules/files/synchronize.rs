//! The `synchronize` module: mirrors a directory between the control node and the host, like rsync.

use std::path::Path;

use k3sup_rs_protocol::{PathKind, Read};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::paths::{file_name, join, observe_path, parent, stays_below, trim_trailing_slashes};
use super::rsync_filter::RsyncFilter;
use super::tree::{self, TreeCopyOptions, TreeSource};
use super::walk::{DEPTH_MAX, Walk, depth_of, relative_to};
use crate::modules::args::{flag, text};
use crate::modules::types::{
    FetchItem, FetchItemKind, HostState, LocalContent, LocalTree, ModuleInput, ModulePlan,
    ModuleSpec, PlanError, TreeFile, module_spec, path_read,
};

/// The arguments that tune rsync and its connection, neither of which is used.
const TRANSPORT_ARGUMENTS: [&str; 11] = [
    "compress",
    "partial",
    "delay_updates",
    "rsync_path",
    "rsync_timeout",
    "set_remote_user",
    "use_ssh_args",
    "ssh_connection_multiplexing",
    "private_key",
    "dest_port",
    "verify_host",
];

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
        "private_key",
        "dest_port",
        "verify_host",
        "partial",
        "delay_updates",
        "ssh_connection_multiplexing",
        "copy_links",
    ],
    &["src", "dest"],
    observe,
    plan,
);

#[derive(Deserialize)]
struct Args {
    src: String,
    dest: String,
    mode: Option<SyncDirection>,
    #[serde(default)]
    delete: bool,
    archive: Option<bool>,
    recursive: Option<bool>,
    #[serde(default)]
    dirs: bool,
    links: Option<bool>,
    #[serde(default)]
    copy_links: bool,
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

impl Args {
    /// Returns an `option` that defaults to `archive`.
    fn archived(&self, option: Option<bool>) -> bool {
        option.or(self.archive).unwrap_or(true)
    }

    /// Returns the name of the source in `dest`. A trailing slash selects a directory's contents
    /// instead of the directory itself.
    fn source_name(&self) -> &str {
        Some(file_name(&self.src))
            .filter(|name| !self.src.ends_with('/') && *name != ".")
            .unwrap_or_default()
    }

    /// Returns whether the transfer includes `name`, a path in the source directory.
    fn includes(&self, filter: &RsyncFilter, name: &str, is_directory: bool) -> bool {
        let path = join(self.source_name(), name);
        let path = path.trim_start_matches('/');
        (self.archived(self.recursive) || depth_of(path) <= 1)
            && !filter.excludes(path, is_directory)
    }

    /// Fails for a directory as source if rsync would skip it.
    fn check_directory(&self) -> Result<(), PlanError> {
        if self.archived(self.recursive) || self.dirs {
            return Ok(());
        }
        Err(PlanError::failed(format!("{} is a directory; set `recursive: true`", self.src)))
    }
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let key = if text(args, &["mode"]) == Some("pull") { "src" } else { "dest" };
    observe_path(text(args, &[key]), |path| vec![path_read(trim_trailing_slashes(path), false)])
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let is_set = |key: &&str| flag(&input.args, key) == Some(true);
    if let Some(key) = ["times", "owner", "group"].into_iter().find(is_set) {
        return Err(PlanError::failed(format!(
            "`{key}: true` is not supported: files get the current time and the task's user as \
             owner; set them with the `file` module"
        )));
    }
    let filter = RsyncFilter::parse(&args.rsync_opts)?;
    let mut plan = match args.mode {
        Some(SyncDirection::Pull) => plan_pull(input, host_state, &args, &filter)?,
        None | Some(SyncDirection::Push) => plan_push(input, host_state, &args, &filter)?,
    };
    plan.warn_unused(input, &TRANSPORT_ARGUMENTS, "the play's connection is used, not rsync");
    Ok(plan)
}

/// Plans the copy of a file or directory from the control node to the host.
fn plan_push(
    input: &ModuleInput,
    host_state: &HostState,
    args: &Args,
    filter: &RsyncFilter,
) -> Result<ModulePlan, PlanError> {
    let dest = host_state.expand_path(input, &args.dest)?;
    let keeps_modes = args.archived(args.perms);
    let mut options =
        TreeCopyOptions { replaces_with_directories: true, ..TreeCopyOptions::default() };
    let Some(local) = &input.tree else {
        let (_, existing) = host_state.resolve_links(trim_trailing_slashes(&dest), false)?;
        let is_directory =
            dest.ends_with('/') || existing.is_some_and(|it| it.kind == PathKind::Directory);
        let (directory, name) = if is_directory {
            (dest.as_str(), file_name(&args.src))
        } else {
            (parent(&dest), file_name(&dest))
        };
        let mut source = TreeSource::from_local(&single_file(input, name)?, keeps_modes, false);
        source.retain(&|_, _| !filter.excludes(file_name(&args.src), false));
        return tree::plan(input, host_state, &options, &source, trim_trailing_slashes(directory));
    };
    args.check_directory()?;
    let includes = |name: &str, is_directory| args.includes(filter, name, is_directory);
    let mut source = TreeSource::from_local(local, keeps_modes, false);
    source.retain(&includes);
    if !args.archived(args.links) {
        source.drop_links();
    }
    if args.delete {
        options.delete = Some(&includes);
    }
    tree::plan(input, host_state, &options, &source, &join(&dest, args.source_name()))
}

/// Returns a tree that contains only the source file, as `name`.
fn single_file(input: &ModuleInput, name: &str) -> Result<LocalTree, PlanError> {
    let content = input.content.clone().map(LocalContent::Short);
    let content = content.or_else(|| input.local.clone().map(LocalContent::Long));
    let content = content.ok_or_else(|| PlanError::failed("`src` is not on the control node"))?;
    let file = TreeFile { path: name.to_owned(), mode: input.local_mode.unwrap_or(0o644), content };
    Ok(LocalTree { files: vec![file], ..LocalTree::default() })
}

/// Plans the copy of a file or directory from the host to the control node. The copy is placed
/// below `mirror_root`, the destination directory, in which links are never followed.
fn plan_pull(
    input: &ModuleInput,
    host_state: &HostState,
    args: &Args,
    filter: &RsyncFilter,
) -> Result<ModulePlan, PlanError> {
    if args.delete {
        return Err(PlanError::failed("`delete` is not supported with `mode: pull`"));
    }
    let src = host_state.expand_path(input, trim_trailing_slashes(&args.src))?;
    let (root, root_facts) = host_state.resolve_links(&src, false)?;
    let Some(root_facts) = root_facts else {
        return Err(PlanError::failed(format!("{src} does not exist on the host")));
    };
    if root_facts.kind == PathKind::Directory {
        args.check_directory()?;
    }
    let is_inside = root_facts.kind == PathKind::Directory || args.dest.ends_with('/');
    let dest = join(&args.dest, if is_inside { args.source_name() } else { "" });
    let mirror_root = trim_trailing_slashes(&args.dest);
    let escape_error = |path: &str| {
        PlanError::failed(format!("cannot pull {path}: it would lead out of {}", args.dest))
    };
    let listing = host_state.tree(&root, true)?;
    if let Some((path, _)) = listing.iter().find(|(path, _)| relative_to(&root, path).is_none()) {
        return Err(escape_error(path));
    }
    let mut plan =
        ModulePlan { mirror_root: Some(mirror_root.to_owned()), ..ModulePlan::default() };
    let walk = Walk { depth: DEPTH_MAX, follow: args.copy_links, hash: true };
    for entry in walk.entries(host_state, &root)? {
        let (path, facts) = entry.resolved();
        if !stays_below(&entry.name) || !stays_below(args.source_name()) {
            return Err(escape_error(path));
        }
        let what = match (facts.kind, &facts.sha256, &facts.target) {
            (kind, ..) if !args.includes(filter, &entry.name, kind == PathKind::Directory) => {
                continue;
            }
            (PathKind::Directory, ..) => FetchItemKind::Directory,
            (PathKind::File, Some(sha256), _) => FetchItemKind::File(sha256.clone()),
            (PathKind::File, None, _) => {
                return Err(PlanError::failed(format!("cannot pull {path}: it is not readable")));
            }
            (PathKind::Link, _, Some(target)) if args.archived(args.links) => {
                FetchItemKind::Link(target.clone())
            }
            _ => continue,
        };
        // A setuid or setgid program would run with the privileges of the operator, who owns the
        // copy.
        let allowed_bits = if what == FetchItemKind::Directory { 0o7777 } else { 0o777 };
        let mode = args.archived(args.perms).then_some(facts.mode & allowed_bits);
        let to = join(&dest, &entry.name);
        // A link at `dest` itself is followed, so only the operator may create one there.
        if matches!(what, FetchItemKind::Link(_)) && Path::new(&to) == Path::new(mirror_root) {
            return Err(escape_error(path));
        }
        plan.fetched.push(FetchItem { from: path.to_owned(), to, mode, what });
    }
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::{PathFacts, ReadResult};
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

    /// Pushes `app` to `/srv`, which has `app/old` and `app/logs/kept.log`. Returns the changes and
    /// the warnings.
    fn push(mut args: Json) -> Result<(Vec<String>, Json), String> {
        (args["src"], args["dest"]) = ("app".into(), "/srv".into());
        let content = LocalContent::Short("a".into());
        let file =
            |path: &str| TreeFile { path: path.into(), mode: 0o600, content: content.clone() };
        let tree = LocalTree {
            directories: vec![("sub".into(), 0o755)],
            files: vec![file("x"), file("sub/x")],
            links: vec![("link".into(), "x".into())],
        };
        let input = ModuleInput { tree: Some(tree), diff: false, ..input(args) };
        let plan = plan_with("synchronize", &input, |_| {
            let entry =
                |name, kind| (join("/srv/app", name), PathFacts { kind, ..file_facts("", 0o755) });
            ReadResult::Tree(Some(vec![
                entry("", PathKind::Directory),
                entry("logs", PathKind::Directory),
                entry("logs/kept.log", PathKind::File),
                entry("old", PathKind::File),
            ]))
        })?;
        let warnings = plan.result.get("warnings").cloned().unwrap_or_default();
        Ok((plan.changes.iter().map(crate::plan::describe).collect(), warnings))
    }

    #[test]
    fn push_honours_the_options_of_rsync() {
        let filtered = json!({ "mode": "push", "delete": true, "links": false, "checksum": true,
            "rsync_opts": ["--exclude=/app/x", "--exclude=*.log"] });
        assert_eq!(
            push(filtered).unwrap().0,
            [
                "create /srv/app/sub (mode 0755)",
                "write 1 bytes to /srv/app/sub/x (mode 0600)",
                "remove /srv/app/old"
            ]
        );
        let plain = push(json!({ "perms": false })).unwrap().0;
        assert_eq!(plain[1], "write 1 bytes to /srv/app/x (mode 0644)");
        assert_eq!(plain[3], "link /srv/app/link to x");
        assert!(push(json!({ "archive": false })).unwrap_err().contains("recursive"));
        assert!(push(json!({ "recursive": false, "dirs": true })).unwrap().0.is_empty());
        for key in ["times", "owner", "group"] {
            assert!(push(json!({ key: true })).unwrap_err().contains(key));
        }
        for key in TRANSPORT_ARGUMENTS {
            assert!(push(json!({ key: "1" })).unwrap().1[0].as_str().unwrap().contains(key));
        }
    }

    #[test]
    fn pull_with_copy_links_copies_the_targets() {
        let file = file_facts("aa", 0o600);
        let directory = PathFacts { kind: PathKind::Directory, ..file.clone() };
        let link = PathFacts { kind: PathKind::Link, real: Some("/b".into()), ..file.clone() };
        let args = json!({ "src": "/a/", "dest": "out", "mode": "pull", "copy_links": true });
        let plan = plan_with("synchronize", &input(args), |read| match read {
            Read::Tree { path, .. } => ReadResult::Tree(Some(match path.as_str() {
                "/a" => vec![("/a".into(), directory.clone()), ("/a/link".into(), link.clone())],
                _ => vec![("/b".into(), file.clone())],
            })),
            _ => ReadResult::Path(Some(directory.clone())),
        });
        let fetched = &plan.unwrap().fetched[1];
        assert_eq!((fetched.from.as_str(), fetched.to.as_str()), ("/b", "out/link"));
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
