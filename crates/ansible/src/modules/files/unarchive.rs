//! The `unarchive` module: extracts an archive into a directory with the host's tar or unzip.

use k3sup_rs_cluster::protocol::{
    Change, ChangeResult, CommandSpec, DownloadTarget, FileContent, HttpRequest,
};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::paths::file_name;
use crate::modules::args::{Attributes, file_keys};
use crate::modules::host_commands::{change_command, conclude_self_reported};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

/// A script that extracts a tar archive unless its contents are already in place. Its arguments are
/// the archive, the directory, `1` to remove the archive afterwards, the `tar --diff` pattern that
/// marks a difference, the additional pattern for root, the owner, the mode, `1` to list the files,
/// and further tar options.
const TAR_SCRIPT: &str = r#"
archive=$1 dest=$2 gone=$3 differs=$4 owners=$5 owner=$6 mode=$7 list=$8
shift 8
[ "$gone" = 1 ] && trap 'rm -f "$archive"' EXIT
[ -d "$dest" ] || { echo "$dest is not a directory" >&2; exit 1; }
case $(tar --version 2>&1) in *GNU*) ;; *) echo "GNU tar is needed on the host" >&2; exit 1 ;; esac
files=$(tar --list -C "$dest" --show-transformed-names "$@" -f "$archive") || exit 1
[ "$(id -u)" = 0 ] && differs="$differs$owners"
if tar --diff -C "$dest" "$@" -f "$archive" 2>&1 | grep -Eq "$differs"; then
  tar --extract -C "$dest" "$@" -f "$archive" || exit 1
  said=changed
fi
if [ -n "$owner$mode" ]; then
  more=$(printf '%s\n' "$files" | while IFS= read -r file; do
    [ -n "$owner" ] && chown -ch "$owner" "$dest/$file"
    [ -n "$mode" ] && [ ! -L "$dest/$file" ] && chmod -c "$mode" "$dest/$file"
  done)
  [ -n "$more" ] && said=changed
fi
[ "$list" = 1 ] && printf '%s\n' "$files"
echo "${said:-unchanged}"
"#;

/// The equivalent script for a zip archive. Its arguments are the same first three, the owner, the
/// mode, the list flag and further options.
const ZIP_SCRIPT: &str = r#"
archive=$1 dest=$2 gone=$3 owner=$4 mode=$5 list=$6
shift 6
trial=$(mktemp -d) || exit 1
trap 'rm -rf "$trial"; [ "$gone" = 1 ] && rm -f "$archive"' EXIT
[ -d "$dest" ] || { echo "$dest is not a directory" >&2; exit 1; }
unzip -qq -o "$archive" "$@" -d "$trial" || exit 1
files=$(cd "$trial" && find . -mindepth 1 | sed 's,^\./,,')
if ! printf '%s\n' "$files" | while IFS= read -r file; do
  if [ -d "$trial/$file" ]; then [ -d "$dest/$file" ]; else cmp -s "$trial/$file" "$dest/$file"; fi || exit 1
done; then
  unzip -qq -o "$archive" "$@" -d "$dest" || exit 1
  said=changed
fi
if [ -n "$owner$mode" ]; then
  more=$(printf '%s\n' "$files" | while IFS= read -r file; do
    [ -n "$owner" ] && chown -ch "$owner" "$dest/$file"
    [ -n "$mode" ] && chmod -c "$mode" "$dest/$file"
  done)
  [ -n "$more" ] && said=changed
fi
[ "$list" = 1 ] && printf '%s\n' "$files"
echo "${said:-unchanged}"
"#;

pub(crate) static UNARCHIVE: ModuleSpec = ModuleSpec {
    conclude,
    ..module_spec(
        "unarchive",
        file_keys![
            "src",
            "dest",
            "remote_src",
            "copy",
            "creates",
            "list_files",
            "keep_newer",
            "exclude",
            "include",
            "extra_opts",
            "validate_certs",
            "decrypt",
            "io_buffer_size"
        ],
        &["src", "dest"],
        no_reads,
        plan,
    )
};

#[derive(Deserialize)]
struct Args {
    src: String,
    dest: String,
    remote_src: Option<bool>,
    copy: Option<bool>,
    creates: Option<String>,
    #[serde(default)]
    list_files: bool,
    #[serde(default)]
    keep_newer: bool,
    #[serde(default)]
    exclude: Vec<String>,
    #[serde(default)]
    include: Vec<String>,
    #[serde(default)]
    extra_opts: Vec<String>,
    validate_certs: Option<bool>,
}

/// The archive's path on the host, and the change that puts it there.
struct StagedArchive {
    path: String,
    transfer: Option<Change>,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let attributes = Attributes::from_input(input)?;
    let dest = host_state.expand_login_path(input, &args.dest)?;
    let mut plan = ModulePlan::default();
    plan.set_result("dest", dest.as_str());
    plan.set_result("src", args.src.as_str());
    if let Some(path) = &args.creates {
        let path = host_state.expand_login_path(input, path)?;
        if host_state.path(&path, false)?.is_some() {
            plan.skipped = Some(format!("skipped, since {path} exists"));
            return Ok(plan);
        }
    }
    let archive = archive(input, host_state, &args, &dest)?;
    let remove_archive = if archive.transfer.is_some() { "1" } else { "0" };
    let list = if args.list_files { "1" } else { "0" };
    let group = attributes.group().map(|group| format!(":{group}")).unwrap_or_default();
    let owner = format!("{}{group}", attributes.owner().unwrap_or_default());
    let mode = match input.args.get("mode") {
        Some(Json::String(mode)) => mode.clone(),
        Some(Json::Number(mode)) => format!("{:o}", mode.as_u64().unwrap_or_default()),
        _ => String::new(),
    };
    let is_zip = args.src.to_lowercase().ends_with(".zip");
    plan.set_result("handler", if is_zip { "ZipArchive" } else { "TgzArchive" });
    let mut argv = vec!["/bin/sh", "-c", if is_zip { ZIP_SCRIPT } else { TAR_SCRIPT }, "unarchive"];
    argv.extend([archive.path.as_str(), &dest, remove_archive]);
    let (diff_pattern, owner_pattern) = tar_diff_patterns(&attributes);
    let excludes: Vec<String> =
        args.exclude.iter().map(|path| format!("--exclude={path}")).collect();
    if is_zip {
        argv.extend([owner.as_str(), &mode, list]);
        argv.extend(args.extra_opts.iter().chain(&args.include).map(String::as_str));
        if !args.exclude.is_empty() {
            argv.push("-x");
            argv.extend(args.exclude.iter().map(String::as_str));
        }
    } else {
        argv.extend([diff_pattern.as_str(), &owner_pattern, &owner, &mode, list]);
        argv.extend(args.extra_opts.iter().chain(&excludes).map(String::as_str));
        argv.extend(args.keep_newer.then_some("--keep-newer-files"));
        // Member names are not options, so their position does not matter.
        argv.extend(args.include.iter().map(String::as_str));
    }
    plan.changes.extend(archive.transfer);
    let reason = format!("the contents of {} may not be in {dest}", args.src);
    plan.change(
        Change::Run(CommandSpec { env: environment(input), ..change_command(&argv) }),
        reason,
    );
    Ok(plan)
}

fn environment(input: &ModuleInput) -> Vec<(String, String)> {
    let locale =
        [("LC_ALL", "C"), ("LANGUAGE", "C")].map(|(name, value)| (name.into(), value.into()));
    input.environment.iter().cloned().chain(locale).collect()
}

fn archive(
    input: &ModuleInput,
    host_state: &HostState,
    args: &Args,
    dest: &str,
) -> Result<StagedArchive, PlanError> {
    let remote = args.remote_src.unwrap_or(args.copy.is_some_and(|copy| !copy));
    let staging_path = |name: &str| format!("{}/.k3sup-{name}", dest.trim_end_matches('/'));
    if remote && args.src.contains("://") {
        let path = staging_path(file_name(args.src.split('?').next().unwrap_or_default()));
        let request = HttpRequest {
            url: args.src.clone(),
            method: "GET".to_owned(),
            follow: "all".to_owned(),
            insecure: !args.validate_certs.unwrap_or(true),
            use_proxy: true,
            env: input.environment.clone(),
            timeout_ms: 60_000,
            save: Some(DownloadTarget {
                path: path.clone(),
                statuses: vec![200],
                ..DownloadTarget::default()
            }),
            ..HttpRequest::default()
        };
        return Ok(StagedArchive { path, transfer: Some(Change::Http(Box::new(request))) });
    }
    if remote {
        let path = host_state.expand_path(input, &args.src)?;
        return Ok(StagedArchive { path, transfer: None });
    }
    let content = match (&input.content, &input.local) {
        (Some(bytes), _) => FileContent::Bytes(bytes.clone()),
        (None, Some(file)) => {
            let (path, sha256, size) = (file.path.clone(), file.sha256.clone(), file.size);
            FileContent::Local { path, sha256, size }
        }
        (None, None) => {
            return Err(PlanError::failed(format!(
                "the archive {} does not exist on the control node",
                args.src
            )));
        }
    };
    let path = staging_path(file_name(&args.src));
    let put_file = Change::PutFile {
        path: path.clone(),
        content,
        mode: 0o600,
        owner: None,
        group: None,
        backup: false,
        validate: Vec::new(),
    };
    Ok(StagedArchive { path, transfer: Some(put_file) })
}

/// Returns the `tar --diff` patterns that mark a differing file, excluding attributes that are set
/// anyway. The second pattern applies only to root, which alone can change ownership.
fn tar_diff_patterns(attributes: &Attributes) -> (String, String) {
    let mut diff_pattern =
        "Mod time differs|No such file|Symlink differs|Contents differ|Size differs\
                       |Invalid owner|Invalid group"
            .to_owned();
    if attributes.mode.is_none() {
        diff_pattern.push_str("|Mode differs");
    }
    let mut owner_pattern = String::new();
    if attributes.owner.is_none() {
        owner_pattern.push_str("|Uid differs");
    }
    if attributes.group.is_none() {
        owner_pattern.push_str("|Gid differs");
    }
    (diff_pattern, owner_pattern)
}

fn conclude(input: &ModuleInput, result: &mut Map<String, Json>, change_results: &[ChangeResult]) {
    conclude_self_reported(input, result, change_results);
    let files = result.remove("stdout");
    if input.args.contains_key("list_files") {
        let files = files.as_ref().and_then(Json::as_str).unwrap_or_default();
        result.insert("files".to_owned(), files.lines().collect::<Vec<_>>().into());
    }
}
