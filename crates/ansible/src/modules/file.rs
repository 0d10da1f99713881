//! `file`: directories, links, attributes, and what shall not be there.

use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::args::{Attributes, file_keys, text};
use super::diff::{Diff, Side};
use super::paths::{file_name, parent, without_parents};
use super::times::seconds;
use super::types::{Input, ModulePlan, PlanError, Spec, World, path_read, plain};
use k3sup_rs_cluster::protocol::{Change, FileContent, PathFacts, PathKind, Read};

pub(super) static FILE: Spec = plain(
    "file",
    file_keys![
        "path",
        "dest",
        "name",
        "state",
        "src",
        "recurse",
        "force",
        "follow",
        "modification_time",
        "modification_time_format",
        "access_time",
        "access_time_format"
    ],
    &["path|dest|name"],
    observe,
    plan,
);

#[derive(Deserialize)]
struct Args {
    #[serde(alias = "dest", alias = "name")]
    path: String,
    state: Option<State>,
    src: Option<String>,
    #[serde(default)]
    recurse: bool,
    #[serde(default)]
    force: bool,
    follow: Option<bool>,
    modification_time: Option<String>,
    modification_time_format: Option<String>,
    access_time: Option<String>,
    access_time_format: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    File,
    Directory,
    Absent,
    Link,
    Hard,
    Touch,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let path = text(args, &["path", "dest", "name"]).filter(|path| path.starts_with('/'));
    path.map(|path| path_read(whole(path), false)).into_iter().collect()
}

/// `path` without slashes at its end.
fn whole(path: &str) -> &str {
    match path.trim_end_matches('/') {
        "" if !path.is_empty() => "/",
        path => path,
    }
}

fn plan(input: &Input, world: &World) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let attributes = Attributes::of(input)?;
    // A variable that is empty must not stand for the root.
    match (args.path.is_empty(), args.state) {
        (true, Some(State::Absent)) => return Ok(ModulePlan::default()),
        (true, _) => return Err(PlanError::failed("`path` is empty")),
        (false, _) => {}
    }
    let mut path = whole(&world.place(input, &args.path)?).to_owned();
    let mut found = world.path(&path, false)?;
    let state = args.state.unwrap_or(match found {
        _ if args.recurse => State::Directory,
        Some(found) if found.kind == PathKind::Directory => State::Directory,
        Some(found) if found.kind == PathKind::Link => State::Link,
        _ => State::File,
    });
    if args.recurse && state != State::Directory {
        return Err(PlanError::failed("`recurse` is for state: directory"));
    }
    if args.src.is_some() && !matches!(state, State::Link | State::Hard) {
        return Err(PlanError::failed("`src` is for state: link and state: hard"));
    }
    let mut plan = ModulePlan::default();
    match state {
        State::Absent => {
            if let Some(found) = found {
                remove(&mut plan, &path, found);
            }
            plan.say("path", path);
            plan.say("state", "absent");
            return Ok(plan);
        }
        State::Link => link(world, &mut plan, &args, &path, found)?,
        State::Hard => hard(world, input, &mut plan, &args, &path, found)?,
        State::File | State::Directory | State::Touch => {}
    }
    // Mode and owner are those of what a link leads to, unless `follow` says otherwise.
    if args.follow.unwrap_or(true) && !matches!(state, State::Link | State::Hard) {
        (path, found) = world.followed(&path, false)?;
    }
    match (state, found) {
        (State::Directory, None) => make_directory(&mut plan, &attributes, &path),
        (State::Touch, None) => touch(&mut plan, &attributes, &path),
        (State::Directory, Some(found)) if found.kind != PathKind::Directory => {
            return Err(PlanError::failed(format!("{path} is there already and is no directory")));
        }
        (State::File, None) => {
            return Err(PlanError::failed(format!(
                "{path} is not there; `file` makes a file only with state: touch, `copy` gives it \
                 a content"
            )));
        }
        (State::File, Some(found)) if found.kind == PathKind::Directory => {
            return Err(PlanError::failed(format!("{path} is there already and is a directory")));
        }
        (State::Link, _) => own_link(world, &mut plan, &args, &attributes, &path, found)?,
        (_, Some(found)) => attributes.correct(&mut plan, &path, found),
        _ => {}
    }
    if args.recurse && found.is_some() {
        for (below, facts) in world.tree(&path, false)?.iter().filter(|(below, _)| *below != path) {
            attributes.correct(&mut plan, below, facts);
        }
    }
    times(&mut plan, &args, state, &path, found)?;
    plan.say(
        if matches!(state, State::Touch | State::Link | State::Hard) { "dest" } else { "path" },
        path,
    );
    describe(&mut plan, &attributes, state, found);
    Ok(plan)
}

/// What Ansible says of what is there then.
fn describe(
    plan: &mut ModulePlan,
    attributes: &Attributes,
    state: State,
    found: Option<&PathFacts>,
) {
    let is_directory = state == State::Directory;
    let mode = match (&attributes.mode, found) {
        (Some(mode), Some(found)) => mode.apply(found.mode, is_directory),
        (Some(mode), None) => mode.fresh(is_directory),
        (None, Some(found)) => found.mode,
        (None, None) if is_directory => 0o755,
        (None, None) => 0o644,
    };
    plan.say("mode", format!("{mode:04o}"));
    plan.say(
        "state",
        match state {
            State::Directory => "directory",
            State::Link => "link",
            State::Hard => "hard",
            _ => "file",
        },
    );
    if let Some(owner) = attributes.owner().or(found.map(|found| found.owner.clone())) {
        plan.say("owner", owner);
    }
    if let Some(group) = attributes.group().or(found.map(|found| found.group.clone())) {
        plan.say("group", group);
    }
}

fn remove(plan: &mut ModulePlan, path: &str, found: &PathFacts) {
    let kind = format!("{:?}", found.kind).to_lowercase();
    plan.diffs.push(Diff { path: path.to_owned(), before: Side::Note(kind), after: Side::Absent });
    plan.change(Change::Remove { path: path.to_owned() }, format!("{path} is there"));
}

fn make_directory(plan: &mut ModulePlan, attributes: &Attributes, path: &str) {
    let change = Change::MakeDirectory {
        path: path.to_owned(),
        mode: attributes.mode.as_ref().map_or(0o755, |mode| mode.fresh(true)),
        owner: attributes.owner(),
        group: attributes.group(),
    };
    plan.diffs.push(note(path, "directory"));
    plan.change(change, format!("{path} is not there"));
}

fn touch(plan: &mut ModulePlan, attributes: &Attributes, path: &str) {
    let change = Change::PutFile {
        path: path.to_owned(),
        content: FileContent::Bytes(bytes::Bytes::new()),
        mode: attributes.mode.as_ref().map_or(0o644, |mode| mode.fresh(false)),
        owner: attributes.owner(),
        group: attributes.group(),
        backup: false,
        validate: Vec::new(),
    };
    plan.diffs.push(note(path, "empty file"));
    plan.change(change, format!("{path} is not there"));
}

fn link(
    world: &World,
    plan: &mut ModulePlan,
    args: &Args,
    path: &str,
    found: Option<&PathFacts>,
) -> Result<(), PlanError> {
    let Some(target) = &args.src else {
        if found.is_some_and(|found| found.kind == PathKind::Link) {
            return Ok(());
        }
        return Err(PlanError::failed("a link needs `src`: what it points to"));
    };
    plan.say("src", target.as_str());
    let reason = match found {
        Some(found) if found.target.as_ref() == Some(target) => return Ok(()),
        None => format!("{path} is not there"),
        Some(found) if found.kind != PathKind::Link => {
            if !args.force {
                let why = format!("{path} is there and no link; `force: true` replaces it");
                return Err(PlanError::failed(why));
            }
            if found.kind == PathKind::Directory && world.tree(path, false)?.len() > 1 {
                return Err(PlanError::failed(format!("{path} is a directory with files in it")));
            }
            plan.changes.push(Change::Remove { path: path.to_owned() });
            format!("{path} is no link")
        }
        Some(found) => format!(
            "{path} points to {}, should to {target}",
            found.target.as_deref().unwrap_or("nothing")
        ),
    };
    if !args.force {
        let end = end_of(path, target);
        if !target.contains("..") && world.path(&end, false)?.is_none() {
            let why = format!("{end} is not there; `force: true` makes the link all the same");
            return Err(PlanError::failed(why));
        }
    }
    plan.change(Change::Link { path: path.to_owned(), target: target.clone() }, reason);
    Ok(())
}

/// Gives mode and owner to what the link at `path` will lead to, or without `follow` to the link.
fn own_link(
    world: &World,
    plan: &mut ModulePlan,
    args: &Args,
    attributes: &Attributes,
    path: &str,
    found: Option<&PathFacts>,
) -> Result<(), PlanError> {
    let (owner, group) = (attributes.owner(), attributes.group());
    if attributes.mode.is_none() && owner.is_none() && group.is_none() {
        return Ok(());
    }
    if args.follow.unwrap_or(true) {
        let end = args.src.as_ref().map_or_else(|| path.to_owned(), |target| end_of(path, target));
        if let (end, Some(facts)) = world.followed(&without_parents(end), false)? {
            attributes.correct(plan, &end, facts);
        }
    } else if let Some(found) = found.filter(|_| plan.changes.is_empty()) {
        attributes.correct(plan, path, found);
    } else {
        plan.changes.push(Change::SetAttributes {
            path: path.to_owned(),
            mode: None,
            owner,
            group,
        });
    }
    Ok(())
}

/// Where a link at `path` to `target` leads.
fn end_of(path: &str, target: &str) -> String {
    if target.starts_with('/') {
        target.to_owned()
    } else {
        format!("{}/{target}", parent(path).trim_end_matches('/'))
    }
}

fn hard(
    world: &World,
    input: &Input,
    plan: &mut ModulePlan,
    args: &Args,
    path: &str,
    found: Option<&PathFacts>,
) -> Result<(), PlanError> {
    let Some(target) = &args.src else {
        return Err(PlanError::failed("a hard link needs `src`: the file that it is a name of"));
    };
    let target = world.place(input, target)?;
    let Some(file) = world.path(&target, false)? else {
        return Err(PlanError::failed(format!("{target} is not there")));
    };
    plan.say("src", target.as_str());
    let reason = match found {
        None => format!("{path} is not there"),
        Some(found)
            if (found.inode.number, found.inode.device)
                == (file.inode.number, file.inode.device) =>
        {
            return Ok(());
        }
        Some(found) if found.kind != PathKind::Link && !args.force => {
            let why = format!("{path} is another file; `force: true` replaces it");
            return Err(PlanError::failed(why));
        }
        Some(_) => format!("{path} is another file than {}", file_name(&target)),
    };
    plan.change(Change::HardLink { path: path.to_owned(), target }, reason);
    Ok(())
}

/// When the file was read and written last, if that is asked for: of what is touched, now.
fn times(
    plan: &mut ModulePlan,
    args: &Args,
    state: State,
    path: &str,
    found: Option<&PathFacts>,
) -> Result<(), PlanError> {
    let wanted = |text: &Option<String>, format: &Option<String>| match text.as_deref() {
        None if state == State::Touch && found.is_some() => Ok(Some(0)),
        None | Some("preserve") => Ok(None),
        Some("now") => Ok(Some(0)),
        Some(text) => {
            let format = format.as_deref().unwrap_or("%Y%m%d%H%M.%S");
            seconds(text, format).map(Some).map_err(PlanError::Failed)
        }
    };
    let modified = wanted(&args.modification_time, &args.modification_time_format)?;
    let accessed = wanted(&args.access_time, &args.access_time_format)?;
    let is = |wanted: Option<u64>, now: i64| {
        wanted.is_none_or(|wanted| wanted != 0 && i64::try_from(wanted) == Ok(now / 1_000_000_000))
    };
    let same = found.map_or(modified.is_none() && accessed.is_none(), |found| {
        is(modified, found.inode.modified_ns) && is(accessed, found.inode.accessed_ns)
    });
    if !same {
        let change = Change::SetTimes { path: path.to_owned(), accessed, modified };
        plan.change(change, format!("the times of {path} are others"));
    }
    Ok(())
}

fn note(path: &str, after: &str) -> Diff {
    Diff { path: path.to_owned(), before: Side::Absent, after: Side::Note(after.to_owned()) }
}
