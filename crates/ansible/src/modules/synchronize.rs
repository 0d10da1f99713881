//! The `synchronize` module: mirrors a directory between the control node and the host, like rsync.

use std::path::Path;

use k3sup_rs_cluster::protocol::PathKind;
use serde::Deserialize;

use super::find::shell_pattern;
use super::paths::{file_name, stays_below};
use super::tree::{self, Source, Tree};
use super::types::{
    Fetched, FetchedKind, Input, ModulePlan, PlanError, Spec, World, nothing_to_see, plain,
};
use crate::pattern::{Flags, Pattern};

pub(super) static SYNCHRONIZE: Spec = plain(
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
    nothing_to_see,
    plan,
);

#[derive(Deserialize)]
struct Args {
    src: String,
    dest: String,
    mode: Option<Direction>,
    #[serde(default)]
    delete: bool,
    perms: Option<bool>,
    #[serde(default)]
    rsync_opts: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Direction {
    Push,
    Pull,
}

fn plan(input: &Input, world: &World) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let excluded = excluded(&args.rsync_opts)?;
    let is_out = |path: &str| excluded.iter().any(|each| each.matches(path));
    // A trailing slash selects the directory's contents instead of the directory itself.
    let name = if args.src.ends_with('/') { "" } else { file_name(&args.src) };
    if args.mode == Some(Direction::Pull) {
        return pull(input, world, &args, name, &is_out);
    }
    let dest = world.place(input, &args.dest)?;
    let Some(local) = &input.tree else {
        return Err(PlanError::failed(format!(
            "{} is not a directory on the control node",
            args.src
        )));
    };
    let dest = format!("{}/{name}", dest.trim_end_matches('/'));
    let mut source = Source::of(local, args.perms.unwrap_or(true));
    source.retain(|path| !is_out(path));
    let wanted = Tree { directory_mode: None, delete: args.delete };
    // Here `mode` is the direction. Files keep their own permissions.
    let mut own = input.clone();
    for key in ["mode", "owner", "group"] {
        own.args.remove(key);
    }
    tree::plan(&own, world, &wanted, &source, dest.trim_end_matches('/'), &is_out)
}

/// Plans the copy of a file or directory from the host to the control node.
fn pull(
    input: &Input,
    world: &World,
    args: &Args,
    name: &str,
    is_out: &dyn Fn(&str) -> bool,
) -> Result<ModulePlan, PlanError> {
    if args.delete {
        return Err(PlanError::failed("`delete` is not supported with `mode: pull`"));
    }
    let src = world.place(input, args.src.trim_end_matches('/'))?;
    let (root, found) = world.followed(&src, false)?;
    let Some(found) = found else {
        return Err(PlanError::failed(format!("{src} does not exist on the host")));
    };
    let dest = match (found.kind, args.dest.strip_suffix('/')) {
        (PathKind::Directory, _) | (_, Some(_)) => {
            format!("{}/{name}", args.dest.trim_end_matches('/'))
        }
        _ => args.dest.clone(),
    };
    let dest = dest.trim_end_matches('/');
    let mirror_root = args.dest.trim_end_matches('/');
    let mut plan =
        ModulePlan { mirror_root: Some(mirror_root.to_owned()), ..ModulePlan::default() };
    for (path, facts) in world.tree(&root, true)? {
        let outside =
            || PlanError::failed(format!("cannot pull {path}: it would lead out of {}", args.dest));
        let below = path
            .strip_prefix(root.trim_end_matches('/'))
            .filter(|below| below.is_empty() || below.starts_with('/'))
            .filter(|below| stays_below(below) && stays_below(name))
            .ok_or_else(outside)?;
        if is_out(below.trim_start_matches('/')) {
            continue;
        }
        let what = match (facts.kind, &facts.sha256, &facts.target) {
            (PathKind::Directory, ..) => FetchedKind::Directory,
            (PathKind::File, Some(sha256), _) => FetchedKind::File(sha256.clone()),
            (PathKind::Link, _, Some(target)) => FetchedKind::Link(target.clone()),
            _ => continue,
        };
        // A setuid or setgid program would run with the privileges of the operator, who owns the
        // copy.
        let allowed = if what == FetchedKind::Directory { 0o7777 } else { 0o777 };
        let mode = args.perms.unwrap_or(true).then_some(facts.mode & allowed);
        let to = format!("{dest}{below}");
        // A link at `dest` itself is followed, so only the operator may create one there.
        if matches!(what, FetchedKind::Link(_)) && Path::new(&to) == Path::new(mirror_root) {
            return Err(outside());
        }
        plan.fetched.push(Fetched { from: path.clone(), to, mode, what });
    }
    Ok(plan)
}

/// A pattern of `--exclude`.
struct Excluded {
    /// Whether the pattern contains a slash, which anchors it at the root. Otherwise it matches any
    /// path component.
    whole: bool,
    pattern: Pattern,
}

impl Excluded {
    fn matches(&self, path: &str) -> bool {
        let mut top = String::new();
        path.split('/').any(|part| {
            top = if top.is_empty() { part.to_owned() } else { format!("{top}/{part}") };
            self.pattern.matches(if self.whole { &top } else { part }).unwrap_or(false)
        })
    }
}

/// Parses the `--exclude` options of rsync. No other options are supported.
fn excluded(options: &[String]) -> Result<Vec<Excluded>, PlanError> {
    let mut excluded = Vec::new();
    let mut options = options.iter();
    while let Some(option) = options.next() {
        let value = match option.split_once('=') {
            Some(("--exclude", value)) => value.to_owned(),
            None if option == "--exclude" => options.next().cloned().unwrap_or_default(),
            _ => {
                let why =
                    format!("the rsync option `{option}` is not supported; only --exclude is");
                return Err(PlanError::failed(why));
            }
        };
        let value = value.trim_matches(['/', '"', '\'']);
        let pattern = Pattern::new(&shell_pattern(value), Flags::default());
        let pattern = pattern.map_err(PlanError::Failed)?;
        excluded.push(Excluded { whole: value.contains('/'), pattern });
    }
    Ok(excluded)
}

#[cfg(test)]
mod tests {
    use k3sup_rs_cluster::protocol::{Observed, PathFacts, Read};
    use serde_json::json;

    use super::super::tests::{file_facts, input, plan_with};
    use super::*;

    #[test]
    fn a_listing_of_the_host_stays_below_dest() {
        let file = file_facts("aa", 0o6755);
        let link = PathFacts { kind: PathKind::Link, target: Some("/x".into()), ..file.clone() };
        let pull = |path: &str, facts: &PathFacts| {
            let there = |read: &Read| match read {
                Read::Tree { .. } => Observed::Tree(Some(vec![(path.to_owned(), facts.clone())])),
                _ => Observed::Path(Some(PathFacts { kind: PathKind::Directory, ..file.clone() })),
            };
            let args = json!({ "src": "/etc/a/", "dest": "out", "mode": "pull" });
            plan_with("synchronize", &input(args), there)
        };
        for (path, facts) in [
            ("/etc/a/../../b", &file),
            ("/etc/a.yml", &file),
            ("/b", &file),
            ("/etc/a", &link),
            ("/etc/a/.", &link),
        ] {
            let error = pull(path, facts).unwrap_err();
            assert!(format!("{error:?}").contains("lead out of out"), "{path}: {error:?}");
        }
        assert_eq!(pull("/etc/a/b", &file).unwrap().fetched[0].mode, Some(0o755));
    }

    #[test]
    fn a_directory_of_the_host_comes_here() {
        let directory = || PathFacts { kind: PathKind::Directory, ..file_facts("", 0o755) };
        let there = |read: &Read| match read {
            Read::Tree { .. } => Observed::Tree(Some(vec![
                ("/etc/a".to_owned(), directory()),
                ("/etc/a/b".to_owned(), file_facts("aa", 0o600)),
                ("/etc/a/b.tmp".to_owned(), file_facts("bb", 0o600)),
            ])),
            _ => Observed::Path(Some(directory())),
        };
        for (src, top) in [("/etc/a", "out/a"), ("/etc/a/", "out")] {
            let args = json!({ "src": src, "dest": "out", "mode": "pull",
                "rsync_opts": ["--exclude=*.tmp"] });
            let plan = plan_with("synchronize", &input(args), there).unwrap();
            let to: Vec<&str> = plan.fetched.iter().map(|each| each.to.as_str()).collect();
            assert_eq!(to, [top, &format!("{top}/b")]);
            assert_eq!(plan.fetched[1].what, FetchedKind::File("aa".to_owned()));
        }
    }
}
