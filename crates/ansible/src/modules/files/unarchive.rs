//! The `unarchive` module: extracts an archive into a directory with the host's tar or unzip.

use k3sup_rs_protocol::{
    Change, ChangeResult, CommandSpec, DownloadTarget, FileContent, HttpRequest, PathKind, Read,
    ReadResult,
};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::paths::{file_name, observe_path, trim_trailing_slashes};
use super::results::path_fields;
use crate::modules::args::{Attributes, file_keys, flag, text};
use crate::modules::host_commands::{change_command, conclude_self_reported};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, path_read,
};

/// The start of the script. Its arguments are the archive, the directory, `1` to remove the archive
/// afterwards, the owner, the mode, `1` to list the files, and those of the format's part.
const SCRIPT_START: &str = r#"
archive=$1 dest=$2 gone=$3 owner=$4 mode=$5 list=$6 trial='' said=
shift 6
trap '[ -n "$trial" ] && rm -rf "$trial"; [ "$gone" = 1 ] && rm -f "$archive"' EXIT
[ -e "$archive" ] || [ "$gone" = 0 ] || { echo "the archive could not be downloaded" >&2; exit 1; }
[ -e "$archive" ] || { echo "Source '$archive' does not exist" >&2; exit 1; }
"#;

/// The part that extracts a tar archive unless its contents are already in place. Its arguments are
/// the `tar --diff` pattern that marks a difference, the additional pattern for root, and further
/// tar options. tar reports a directory that `--strip-components` leaves without a name as missing.
const TAR_SCRIPT: &str = r#"
differs=$1 owners=$2
shift 2
case $(tar --version 2>&1) in *GNU*) ;; *) echo "GNU tar is needed on the host" >&2; exit 1 ;; esac
files=$(tar --list -C "$dest" --show-transformed-names --quoting-style=literal "$@" -f "$archive") || exit 1
[ -n "$files" ] || { echo "the archive has no files to extract" >&2; exit 1; }
[ "$(id -u)" = 0 ] && differs="$differs$owners"
if tar --diff -C "$dest" "$@" -f "$archive" 2>&1 | grep -av '^tar: : ' | grep -Eq "$differs"; then
  tar --extract -C "$dest" "$@" -f "$archive" || exit 1
  said=changed
fi
"#;

/// The equivalent part for a zip archive. Its arguments are `u` to keep newer files, and further
/// unzip options.
const ZIP_SCRIPT: &str = r#"
update=$1
shift
trial=$(mktemp -d) || exit 1
unzip -qq -o "$archive" "$@" -d "$trial" || exit 1
files=$(cd "$trial" && find . -mindepth 1 | sed 's,^\./,,')
if ! printf '%s\n' "$files" | while IFS= read -r file; do
  if [ -L "$trial/$file" ]; then [ "$(readlink "$trial/$file")" = "$(readlink "$dest/$file")" ]
  elif [ -d "$trial/$file" ]; then [ -d "$dest/$file" ]
  elif [ -n "$update" ] && [ -e "$dest/$file" ]; then [ ! "$trial/$file" -nt "$dest/$file" ]
  else cmp -s "$trial/$file" "$dest/$file"; fi || exit 1
done; then
  unzip -qq "-o$update" "$archive" "$@" -d "$dest" || exit 1
  said=changed
fi
"#;

/// The end of the script, which sets the owner and mode of the members and of their top
/// directories. An archive need not list those.
const SCRIPT_END: &str = r#"
if [ -n "$owner$mode" ]; then
  more=$({ printf '%s\n' "$files"; printf '%s\n' "$files" | sed -n 's,^\([^/]*[^/.][^/]*\)/.*,\1,p' | sort -u; } |
  while IFS= read -r file; do
    [ -n "$file" ] && { [ -e "$dest/$file" ] || [ -L "$dest/$file" ]; } || continue
    [ -z "$owner" ] || chown -ch "$owner" "$dest/$file" || exit 1
    [ -z "$mode" ] || [ -L "$dest/$file" ] || chmod -c -- "$mode" "$dest/$file" || exit 1
  done) || exit 1
  [ -n "$more" ] && said=changed
fi
[ "$list" = 1 ] && printf '%s\n' "$files"
echo "${said:-unchanged}"
"#;

/// The first bytes of a zip archive.
const ZIP_SIGNATURE: &[u8] = b"PK\x03\x04";

/// The extensions of zip archives, for those whose content is not at hand.
const ZIP_EXTENSIONS: [&str; 6] = ["zip", "jar", "war", "ear", "whl", "nupkg"];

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
        observe,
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

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let read = |path: &str| vec![path_read(trim_trailing_slashes(path), false)];
    ["dest", "creates"].iter().flat_map(|key| observe_path(text(args, &[key]), read)).collect()
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    if args.copy.is_some() && args.remote_src.is_some() {
        return Err(PlanError::failed("`copy` and `remote_src` are mutually exclusive"));
    }
    if !args.include.is_empty() && !args.exclude.is_empty() {
        return Err(PlanError::failed("`include` and `exclude` are mutually exclusive"));
    }
    let attributes = Attributes::from_input(input, host_state)?;
    let dest = host_state.expand_login_path(input, &args.dest)?;
    let mut plan = ModulePlan::default();
    plan.set_result("dest", dest.as_str());
    plan.set_result("src", args.src.as_str());
    plan.warn_unused(input, &["io_buffer_size"], "files are compared without a checksum");
    if let Some(path) = args.creates.as_ref().filter(|path| !path.is_empty()) {
        let path = host_state.expand_login_path(input, path)?;
        if host_state.path(trim_trailing_slashes(&path), false)?.is_some() {
            plan.skipped = Some(format!("skipped, since {path} exists"));
            return Ok(plan);
        }
    }
    let (_, directory) = host_state.resolve_links(trim_trailing_slashes(&dest), false)?;
    let Some(directory) = directory.filter(|facts| facts.kind == PathKind::Directory) else {
        return Err(PlanError::failed(format!("dest '{dest}' must be an existing dir")));
    };
    plan.result.extend(path_fields(directory));
    let archive = archive(input, host_state, &args, &dest)?;
    let remove_archive = if archive.transfer.is_some() { "1" } else { "0" };
    let list = if args.list_files { "1" } else { "0" };
    let group = attributes.group().map_or_default(|group| format!(":{group}"));
    let owner = format!("{}{group}", attributes.owner().unwrap_or_default());
    let mode = match input.args.get("mode") {
        Some(Json::String(mode)) if mode != "preserve" => mode.clone(),
        Some(Json::Number(mode)) => format!("{:o}", mode.as_u64().unwrap_or_default()),
        _ => String::new(),
    };
    let is_zip = is_zip(input, host_state, &args.src, &archive)?;
    plan.set_result("handler", if is_zip { "ZipArchive" } else { "TgzArchive" });
    let script = [SCRIPT_START, if is_zip { ZIP_SCRIPT } else { TAR_SCRIPT }, SCRIPT_END].concat();
    let mut argv = vec!["/bin/sh", "-c", &script, "unarchive"];
    argv.extend([archive.path.as_str(), &dest, remove_archive, &owner, &mode, list]);
    let (diff_pattern, owner_pattern) = tar_diff_patterns(&attributes);
    let excludes: Vec<String> = args
        .exclude
        .iter()
        .map(|path| format!("--exclude={}", path.trim_end_matches('/')))
        .collect();
    if is_zip {
        argv.push(if args.keep_newer { "u" } else { "" });
        argv.extend(args.extra_opts.iter().chain(&args.include).map(String::as_str));
        if !args.exclude.is_empty() {
            argv.push("-x");
            argv.extend(args.exclude.iter().map(String::as_str));
        }
    } else {
        argv.extend([diff_pattern.as_str(), &owner_pattern]);
        argv.extend(args.extra_opts.iter().chain(&excludes).map(String::as_str));
        argv.extend(args.keep_newer.then_some("--keep-newer-files"));
        // Member names are not options, so their position does not matter.
        argv.extend(args.include.iter().map(String::as_str));
    }
    // A failed download must not be taken for the archive that an interrupted run left behind.
    if matches!(archive.transfer, Some(Change::Http(_))) {
        plan.changes.push(Change::Remove { path: archive.path.clone() });
    }
    plan.changes.extend(archive.transfer);
    let reason = format!("the contents of {} may not be in {dest}", args.src);
    plan.change(
        Change::Run(CommandSpec { env: environment(input), ..change_command(&argv) }),
        reason,
    );
    Ok(plan)
}

/// Returns whether the archive is a zip archive, by its first bytes or else by the name of `src`.
fn is_zip(
    input: &ModuleInput,
    host_state: &HostState,
    src: &str,
    archive: &StagedArchive,
) -> Result<bool, PlanError> {
    let name = src.split('?').next().unwrap_or_default().to_lowercase();
    let has_extension = |extension: &str| name.split('.').skip(1).any(|part| part == extension);
    if ZIP_EXTENSIONS.iter().any(|extension| name.rsplit('.').next() == Some(extension)) {
        return Ok(true);
    }
    if archive.transfer.is_some() || has_extension("tar") || has_extension("tgz") {
        return Ok(input.content.as_ref().is_some_and(|bytes| bytes.starts_with(ZIP_SIGNATURE)));
    }
    let head =
        host_state.get(&Read::FilePart { path: archive.path.clone(), offset: 0, bytes_max: 4 })?;
    Ok(matches!(head, ReadResult::File(Some(bytes)) if bytes == ZIP_SIGNATURE))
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
        (None, None) if args.src.contains("://") => {
            return Err(PlanError::failed("a URL as `src` requires `remote_src: true`"));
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
    if flag(&input.args, "list_files") == Some(true) {
        let files = files.as_ref().and_then(Json::as_str).unwrap_or_default();
        result.insert("files".to_owned(), files.lines().collect::<Vec<_>>().into());
    }
}
