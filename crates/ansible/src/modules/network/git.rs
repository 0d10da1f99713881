//! The `git` module: checks out a version of a repository, using the host's git.

use k3sup_rs_protocol::{Change, ChangeResult, CommandSpec, Output, Read};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::host_commands::{change_command, outputs, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

/// The start of both scripts. Their arguments are the repository, directory, version, remote name
/// and depth, then a flag (`1` for on) for each of clone, update, force, submodules, bare and single
/// branch.
const PRELUDE: &str = r#"
repo=$1 dest=$2 version=$3 remote=$4 depth=$5 clone=$6 update=$7 force=$8 modules=$9
shift 9
bare=$1 single=$2 before= branch= tag= tip=
fail() { echo "$1" >&2; exit 1; }
command -v git >/dev/null || fail "git is not installed on the host"
dir=$dest/.git
[ "$bare" = 1 ] && dir=$dest
is_cloned() { [ -e "$dir/HEAD" ] || [ -f "$dir" ]; }
# An interrupted clone leaves a repository without a commit.
current_commit() { git rev-parse --quiet --verify HEAD || git rev-parse --git-dir >/dev/null; }
has_ref() { git show-ref --quiet --verify "$1"; }
has_url() {
  have=$(git config --get "remote.$remote.url") want=${repo#file://}
  have=${have#file://}
  [ "${have%/}" = "${want%/}" ]
}
# In a checkout, the version HEAD means its current branch, or else the remote's default branch.
head_branch() {
  ref=$(git symbolic-ref --quiet HEAD || git symbolic-ref --quiet "refs/remotes/$remote/HEAD" ||
    git ls-remote --symref -- "$repo" HEAD | awk '$1 == "ref:" { print $2; exit }')
  ref=${ref#refs/heads/}
  printf '%s\n' "${ref#"refs/remotes/$remote/"}"
}
# Sets `tip` to the remote's commit for $1, and `branch` or `tag` to $1 if it is one.
look_up() {
  name=$1
  set -- "refs/heads/$name" "refs/tags/$name^{}" "refs/tags/$name" "$name"
  refs=$(git ls-remote -- "$repo" "$@") || exit 1
  for ref; do
    tip=$(echo "$refs" | awk -v ref="$ref" '$2 == ref { print $1 }')
    [ -n "$tip" ] || continue
    case $ref in "refs/heads/$name") branch=$name ;; "refs/tags/$name"*) tag=$name ;; esac
    break
  done
}
"#;

/// The checkout script. It prints `reset` if it discarded local modifications and `moved` if it
/// changed the remote's URL, and then the commits before and after.
const SCRIPT: &str = r#"
if ! is_cloned; then
  [ "$version" = HEAD ] && [ "$clone" = 1 ] || look_up "$version"
  [ "$clone" = 1 ] || { printf '\n%s\n' "${tip:-$version}"; exit 0; }
  # A shallow clone may not contain a commit that is named by its hash.
  [ "$version" = HEAD ] || [ -n "$branch$tag" ] || depth=
  if [ "$bare" = 1 ]; then set -- --bare; else set -- --origin "$remote"; fi
  [ -n "$depth" ] && set -- "$@" --depth "$depth"
  [ "$single" = 1 ] && set -- "$@" --single-branch
  [ -n "$branch$tag" ] && [ "$depth$single" != 0 ] && set -- "$@" --branch "$version"
  mkdir -p "$(dirname "$dest")"
  git -c advice.detachedHead=false clone --quiet "$@" -- "$repo" "$dest" && cd "$dest" || exit 1
  [ "$bare" != 1 ] || [ "$remote" = origin ] || git remote add "$remote" "$repo" || exit 1
  [ "$version" != HEAD ] || branch=$(head_branch)
else
  cd "$dest" && before=$(current_commit) || exit 1
  [ "$update" = 1 ] || { printf '%s\n%s\n' "$before" "$before"; exit 0; }
  if [ "$bare" != 1 ] && [ -n "$(git status --porcelain --untracked-files=no)" ]; then
    [ "$force" = 1 ] || fail "Local modifications exist in the destination: $dest (force=no)."
    git reset --quiet --hard || exit 1
    echo reset
  fi
  has_url || { git remote set-url "$remote" "$repo" && echo moved; } || exit 1
  if [ "$version" = HEAD ] && [ "$bare" != 1 ]; then
    look_up "$(head_branch)"
    [ -n "$branch" ] || fail "$dest is on the branch $name, which $repo does not have"
  else
    look_up "$version"
  fi
  if [ "$bare" = 1 ]; then
    set -- ${depth:+--depth "$depth"} "$remote" '+refs/heads/*:refs/heads/*' '+refs/tags/*:refs/tags/*'
  elif [ -n "$depth" ] && [ -n "$branch" ]; then
    set -- --depth "$depth" "$remote" "+refs/heads/$branch:refs/remotes/$remote/$branch"
    has_ref "refs/heads/$branch" || set -- "$@" "+refs/heads/$branch:refs/heads/$branch"
  elif [ -n "$depth" ] && [ -n "$tag" ]; then
    set -- --depth "$depth" "$remote" "+refs/tags/$tag:refs/tags/$tag"
  else
    set -- --tags "$remote"
  fi
  git fetch --quiet --force "$@" || exit 1
  # A clone of a single branch does not fetch the others.
  if [ "$bare" != 1 ] && [ -n "$branch" ] && [ "$(git rev-parse --quiet --verify "refs/remotes/$remote/$branch")" != "$tip" ]; then
    git fetch --quiet "$remote" "+refs/heads/$branch:refs/remotes/$remote/$branch" || exit 1
  fi
fi
if [ "$bare" = 1 ]; then
  :
elif [ -z "$branch" ]; then
  git checkout --quiet --force "$version" -- 2>/dev/null ||
    { git fetch --quiet ${depth:+--depth "$depth"} "$remote" "$version" && git checkout --quiet --force FETCH_HEAD; } || exit 1
elif has_ref "refs/heads/$branch"; then
  git checkout --quiet --force "$branch" -- && git reset --quiet --hard "refs/remotes/$remote/$branch" -- || exit 1
else
  git checkout --quiet -b "$branch" "refs/remotes/$remote/$branch" -- || exit 1
fi
if [ "$bare" != 1 ] && [ "$modules" = 1 ] && [ -f .gitmodules ]; then
  git submodule --quiet sync --recursive && git submodule --quiet update --init --recursive --force || exit 1
fi
printf '%s\n%s\n' "$before" "$(git rev-parse HEAD)"
"#;

/// Prints what [`SCRIPT`] would print for the same arguments, without writing or fetching.
const CHECK_SCRIPT: &str = r#"
if is_cloned; then
  cd "$dest" && before=$(current_commit) || exit 1
  [ "$update" = 1 ] || { printf '%s\n%s\n' "$before" "$before"; exit 0; }
  [ "$bare" = 1 ] || [ -z "$(GIT_OPTIONAL_LOCKS=0 git status --porcelain --untracked-files=no)" ] || echo reset
  has_url || echo moved
  [ "$version" != HEAD ] || version=$(head_branch)
fi
look_up "$version"
[ -n "$tip" ] || case $before in "$version"*) tip=$before ;; *) tip=$version ;; esac
printf '%s\n%s\n' "$before" "$tip"
"#;

pub(crate) static GIT: ModuleSpec = ModuleSpec {
    conclude,
    ..module_spec(
        "git",
        &[
            "repo",
            "name",
            "dest",
            "version",
            "remote",
            "force",
            "depth",
            "clone",
            "update",
            "accept_hostkey",
            "accept_newhostkey",
            "key_file",
            "ssh_opts",
            "bare",
            "recursive",
            "single_branch",
        ],
        &["repo|name"],
        no_reads,
        plan,
    )
};

#[derive(Deserialize)]
struct Args {
    #[serde(alias = "name")]
    repo: String,
    dest: Option<String>,
    version: Option<String>,
    remote: Option<String>,
    #[serde(default)]
    force: bool,
    depth: Option<u32>,
    clone: Option<bool>,
    update: Option<bool>,
    #[serde(default)]
    accept_hostkey: bool,
    #[serde(default)]
    accept_newhostkey: bool,
    key_file: Option<String>,
    ssh_opts: Option<String>,
    #[serde(default)]
    bare: bool,
    recursive: Option<bool>,
    #[serde(default)]
    single_branch: bool,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let clone = args.clone.unwrap_or(true);
    let dest = match &args.dest {
        Some(dest) => host_state.expand_path(input, dest)?,
        None if clone => return Err(PlanError::failed("argument `dest` is missing")),
        None => "/nonexistent".to_owned(),
    };
    let flag = |enabled: bool| if enabled { "1" } else { "0" };
    let depth = args.depth.filter(|depth| *depth > 0);
    let depth = depth.map_or_default(|depth| depth.to_string());
    // For a plain path, git ignores `--depth` and makes hard links to the source's objects.
    let repo = match args.repo.chars().next() {
        Some('/' | '~') => format!("file://{}", host_state.expand_user(input, &args.repo)?),
        _ => args.repo.clone(),
    };
    let arguments = [
        "git",
        &repo,
        &dest,
        args.version.as_deref().unwrap_or("HEAD"),
        args.remote.as_deref().unwrap_or("origin"),
        &depth,
        flag(clone),
        flag(args.update.unwrap_or(true)),
        flag(args.force),
        flag(args.recursive.unwrap_or(true)),
        flag(args.bare),
        flag(args.single_branch),
    ];
    let mut ssh = "ssh -o BatchMode=yes".to_owned();
    if let Some(key) = &args.key_file {
        let key = host_state.expand_path(input, key)?;
        ssh = format!("{ssh} -o IdentitiesOnly=yes -i {}", shell_words::quote(&key));
    }
    if args.accept_newhostkey {
        ssh.push_str(" -o StrictHostKeyChecking=accept-new");
    } else if args.accept_hostkey {
        ssh.push_str(" -o StrictHostKeyChecking=no");
    }
    if let Some(ssh_opts) = &args.ssh_opts {
        ssh = format!("{ssh} {ssh_opts}");
    }
    let defaults =
        [("GIT_SSH_COMMAND", ssh), ("GIT_TERMINAL_PROMPT", "0".into()), ("LC_ALL", "C".into())];
    let defaults = defaults.into_iter().map(|(name, value)| (name.to_owned(), value));
    let env: Vec<_> = defaults.chain(input.environment.iter().cloned()).collect();
    let command = |script: &str| CommandSpec {
        env: env.clone(),
        ..change_command(
            &[&["/bin/sh", "-c", &format!("{PRELUDE}{script}")], &arguments[..]].concat(),
        )
    };
    let mut plan = ModulePlan::default();
    if input.check {
        let read = Read::Command(CommandSpec { strict: false, ..command(CHECK_SCRIPT) });
        let output = host_state.output(&read)?;
        // A failure counts as a change: an earlier task may install git or its key.
        if output.status == 0 {
            set_result(&mut plan.result, output);
            if plan.result.get("changed") == Some(&Json::Bool(false)) {
                return Ok(plan);
            }
        }
    }
    let reason = format!("{} may have new commits", args.repo);
    plan.change(Change::Run(command(SCRIPT)), reason);
    Ok(plan)
}

fn conclude(_: &ModuleInput, result: &mut Map<String, Json>, change_results: &[ChangeResult]) {
    if let Some(output) = outputs(change_results).next_back() {
        set_result(result, output);
    }
}

fn set_result(result: &mut Map<String, Json>, output: &Output) {
    let stdout = text(&output.stdout);
    let mut lines = stdout.lines().rev();
    let (after, before) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    let before = Some(before).filter(|before| !before.is_empty());
    let has = |event: &str| stdout.lines().any(|line| line == event);
    result.insert(
        "changed".to_owned(),
        (before != Some(after) || has("reset") || has("moved")).into(),
    );
    result.insert("remote_url_changed".to_owned(), has("moved").into());
    result.insert("before".to_owned(), before.into());
    result.insert("after".to_owned(), after.into());
}
