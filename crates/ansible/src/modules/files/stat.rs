//! The `stat` and `slurp` modules: read a path's metadata or content.
//!
//! `inode.allowed` is the access that the user on the host has to the path, as a bit mask: read 4,
//! write 2, execute 1.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_protocol::{HostErrorKind, PathDetails, PathFacts, PathKind, Read, ReadResult};
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};

use super::edit::file_read;
use super::links::resolve_link_target;
use super::paths::{READ, normalize_path, observe_path};
use crate::modules::args::text;
use crate::modules::coerce::CoercingDeserializer;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, digest_read, module_spec,
    unexpected_response,
};

pub(crate) static STAT: ModuleSpec = module_spec(
    "stat",
    &[
        "path",
        "dest",
        "name",
        "follow",
        "get_checksum",
        "checksum_algorithm",
        "checksum",
        "checksum_algo",
        "get_mime",
        "mime",
        "mime_type",
        "mime-type",
        "get_attributes",
        "attributes",
        "attr",
    ],
    &["path|dest|name"],
    observe_stat,
    stat,
);

pub(crate) static SLURP: ModuleSpec =
    module_spec("slurp", &["src", "path"], &["src|path"], observe_slurp, slurp);

/// The inode flags (`ioctl_iflags(2)`) in the order of lsattr(1), with its letters and Ansible's
/// names.
const INODE_FLAGS: [(u32, char, &str); 16] = [
    (0x1, 's', "zero"),
    (0x2, 'u', "undelete"),
    (0x8, 'S', "synchronous"),
    (0x1_0000, 'D', "dirsync"),
    (0x10, 'i', "immutable"),
    (0x20, 'a', "append"),
    (0x40, 'd', "nodump"),
    (0x80, 'A', "noatime"),
    (0x4, 'c', "compressed"),
    (0x800, 'E', "encrypted"),
    (0x4000, 'j', "journaled"),
    (0x1000, 'I', "indexed"),
    (0x8000, 't', "notail"),
    (0x2_0000, 'T', "blockroot"),
    (0x8_0000, 'e', "extents"),
    (0x80_0000, 'C', "nocow"),
];

#[derive(Deserialize)]
struct StatArgs {
    #[serde(alias = "dest", alias = "name")]
    path: String,
    #[serde(default)]
    follow: bool,
    get_checksum: Option<bool>,
    #[serde(alias = "checksum", alias = "checksum_algo")]
    checksum_algorithm: Option<String>,
    #[serde(alias = "mime", alias = "mime_type", alias = "mime-type")]
    get_mime: Option<bool>,
    #[serde(alias = "attributes", alias = "attr")]
    get_attributes: Option<bool>,
}

fn path_read(path: &str, follow: bool) -> Read {
    Read::Path { path: path.to_owned(), follow, hash: false }
}

impl StatArgs {
    /// Returns the algorithm of the checksum, unless none is wanted.
    fn algorithm(&self) -> Option<&str> {
        let algorithm = self.checksum_algorithm.as_deref().unwrap_or("sha1");
        self.get_checksum.unwrap_or(true).then_some(algorithm)
    }

    fn details_read(&self, path: &str) -> Read {
        Read::Details { path: path.to_owned(), follow: self.follow }
    }

    fn reads(&self, path: &str) -> Vec<Read> {
        let digest = self.algorithm().map(|algorithm| digest_read(path, algorithm));
        [path_read(path, self.follow), self.details_read(path)].into_iter().chain(digest).collect()
    }
}

fn observe_stat(args: &Map<String, Json>) -> Vec<Read> {
    let Ok(args) = StatArgs::deserialize(CoercingDeserializer(args.clone().into())) else {
        return Vec::new();
    };
    observe_path(Some(&args.path), |path| args.reads(path))
}

fn stat(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: StatArgs = input.decode()?;
    let written = host_state.expand_user(input, &args.path)?;
    let path = host_state.absolute_path(input, &written)?;
    let mut plan = ModulePlan::default();
    plan.set_result("stat", json!({ "exists": false }));
    if path.is_empty() {
        return Ok(plan);
    }
    host_state.require_reads(args.reads(&path).into_iter())?;
    let observed = host_state.get(&path_read(&path, args.follow))?;
    let ReadResult::Path(facts) = observed else { return Err(unexpected_response(observed)) };
    let Some(facts) = facts else { return Ok(plan) };
    let mut fields = stat_fields(&path, facts);
    fields.insert("path".to_owned(), written.into());
    // An ID without an account has no name.
    for (key, id) in [("pw_name", facts.inode.uid), ("gr_name", facts.inode.gid)] {
        if text(&fields, &[key]) == Some(&id.to_string()) {
            fields.remove(key);
        }
    }
    if facts.kind == PathKind::File
        && facts.inode.allowed & READ != 0
        && let Some(algorithm) = args.algorithm()
    {
        fields.insert("checksum".to_owned(), host_state.digest(&path, algorithm)?.into());
    }
    if let ReadResult::Details(Some(details)) = host_state.get(&args.details_read(&path))? {
        fields.extend(detail_fields(host_state, &args, &path, details)?);
    }
    plan.set_result("stat", fields);
    Ok(plan)
}

/// Returns the fields for the storage, content type and flags of `path`.
///
/// The executor knows the common content types and no inode versions. A task that asks for either
/// explicitly gets the answer of file(1) or lsattr(1), at the cost of a process and a round trip.
fn detail_fields(
    host_state: &HostState,
    args: &StatArgs,
    path: &str,
    details: &PathDetails,
) -> Result<Map<String, Json>, PlanError> {
    let ask = |is_explicit: Option<bool>, argv: &[&str]| match is_explicit {
        Some(true) => match host_state.command_stdout(argv) {
            Err(PlanError::Failed(_)) => Ok(None),
            stdout => stdout,
        },
        _ => Ok(None),
    };
    let mut fields = vec![
        ("blocks", json!(details.blocks)),
        ("block_size", json!(details.block_size)),
        ("device_type", json!(details.device_type)),
    ];
    if args.get_mime != Some(false) {
        let answer = ask(args.get_mime, &["file", "--brief", "--mime", path])?;
        let answer = answer.as_deref().and_then(|answer| answer.split_once("; charset="));
        let (mime_type, charset) = answer.unwrap_or((&details.mime_type, &details.charset));
        fields.extend([("mimetype", json!(mime_type)), ("charset", json!(charset))]);
    }
    if args.get_attributes != Some(false) {
        let answer = ask(args.get_attributes, &["lsattr", "-vd", path])?;
        let version = answer.as_deref().and_then(|answer| answer.split_whitespace().next());
        let flags = INODE_FLAGS.iter().filter(|(bit, ..)| details.flags & bit != 0);
        let (letters, names): (String, Vec<&str>) =
            flags.map(|(_, letter, name)| (*letter, *name)).unzip();
        fields.extend([
            ("version", json!(version)),
            ("attr_flags", json!(letters)),
            ("attributes", json!(names)),
        ]);
    }
    Ok(fields.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
}

/// Returns the metadata of `path` in the format of Ansible's `stat` and `find`.
pub(crate) fn stat_fields(path: &str, facts: &PathFacts) -> Map<String, Json> {
    let inode = &facts.inode;
    // Type bits of inode(7).
    let is_type = |kind: u32| inode.mode & 0o170_000 == kind;
    let has_bit = |bit: u32| facts.mode & bit != 0;
    let seconds = |ns: i64| {
        let (seconds, rest) = (ns.div_euclid(1_000_000_000), ns.rem_euclid(1_000_000_000));
        // As in Python, a float with a precision of a few hundred nanoseconds.
        format!("{seconds}.{rest:09}").parse::<f64>().unwrap_or_default()
    };
    let value = json!({
        "exists": true,
        "path": path,
        "mode": format!("{:04o}", facts.mode),
        "isdir": facts.kind == PathKind::Directory,
        "isreg": facts.kind == PathKind::File,
        "islnk": facts.kind == PathKind::Link,
        "isblk": is_type(0o060_000),
        "ischr": is_type(0o020_000),
        "isfifo": is_type(0o010_000),
        "issock": is_type(0o140_000),
        "isuid": has_bit(0o4000),
        "isgid": has_bit(0o2000),
        "size": facts.size,
        "uid": inode.uid,
        "gid": inode.gid,
        "inode": inode.number,
        "dev": inode.device,
        "nlink": inode.links,
        "atime": seconds(inode.accessed_ns),
        "mtime": seconds(inode.modified_ns),
        "ctime": seconds(inode.changed_ns),
        "rusr": has_bit(0o400),
        "wusr": has_bit(0o200),
        "xusr": has_bit(0o100),
        "rgrp": has_bit(0o040),
        "wgrp": has_bit(0o020),
        "xgrp": has_bit(0o010),
        "roth": has_bit(0o004),
        "woth": has_bit(0o002),
        "xoth": has_bit(0o001),
        "readable": inode.allowed & 4 != 0,
        "writeable": inode.allowed & 2 != 0,
        "executable": inode.allowed & 1 != 0,
        "pw_name": facts.owner,
        "gr_name": facts.group,
    });
    let Json::Object(mut map) = value else { return Map::new() };
    if let Some(target) = &facts.target {
        map.insert("lnk_target".to_owned(), target.as_str().into());
        let dangling = || normalize_path(resolve_link_target(path, target));
        map.insert("lnk_source".to_owned(), facts.real.clone().unwrap_or_else(dangling).into());
    }
    map
}

#[derive(Deserialize)]
struct SlurpArgs {
    #[serde(alias = "path")]
    src: String,
}

fn observe_slurp(args: &Map<String, Json>) -> Vec<Read> {
    observe_path(text(args, &["src", "path"]), |path| slurp_reads(path).into())
}

/// Returns the reads of the content and of the metadata. The latter shows whether the path is a
/// link, whose content is stale after a change to any other file.
fn slurp_reads(path: &str) -> [Read; 2] {
    [file_read(path), path_read(path, false)]
}

fn slurp(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: SlurpArgs = input.decode()?;
    let source = host_state.expand_user(input, &args.src)?;
    let path = host_state.absolute_path(input, &source)?;
    host_state.require_reads(slurp_reads(&path).into_iter())?;
    let is_directory = host_state.peek_path(&path).is_some_and(|it| it.kind == PathKind::Directory);
    let is_denied = matches!(
        host_state.answer(&file_read(&path)),
        Some(Err(error)) if error.kind == HostErrorKind::Permission
    );
    let reason = match host_state.get(&file_read(&path)) {
        Ok(ReadResult::File(Some(bytes))) => {
            let mut plan = ModulePlan::default();
            plan.set_result("content", STANDARD.encode(bytes));
            plan.set_result("encoding", "base64");
            plan.set_result("source", source);
            return Ok(plan);
        }
        Ok(ReadResult::File(None)) => "File not found",
        Ok(other) => return Err(unexpected_response(other)),
        Err(_) if is_denied => "File is not readable",
        Err(_) if is_directory => "Source is a directory and must be a file",
        Err(error) => return Err(error),
    };
    Err(PlanError::failed(format!("{reason}: {source}")))
}
