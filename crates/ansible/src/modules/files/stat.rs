//! The `stat` and `slurp` modules: read a path's metadata or content.
//!
//! `inode.allowed` is the access that the user on the host has to the path, as a bit mask: read 4,
//! write 2, execute 1.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_cluster::protocol::{PathFacts, PathKind, Read, ReadResult};
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};

use super::edit::file_read;
use crate::modules::args::text;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, unexpected_response,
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
        "get_attributes",
        "attributes",
        "attr",
        "get_md5",
    ],
    &["path|dest|name"],
    observe_stat,
    stat,
);

pub(crate) static SLURP: ModuleSpec =
    module_spec("slurp", &["src", "path"], &["src|path"], observe_slurp, slurp);

#[derive(Deserialize)]
struct StatArgs {
    #[serde(alias = "dest", alias = "name")]
    path: String,
    #[serde(default)]
    follow: bool,
    get_checksum: Option<bool>,
    #[serde(alias = "checksum", alias = "checksum_algo")]
    checksum_algorithm: Option<String>,
}

fn path_read(path: &str, follow: bool) -> Read {
    Read::Path { path: path.to_owned(), follow, hash: false }
}

fn digest_read(path: &str, algorithm: &str) -> Read {
    Read::Digest { path: path.to_owned(), algorithm: algorithm.to_owned() }
}

fn observe_stat(args: &Map<String, Json>) -> Vec<Read> {
    let args: Result<StatArgs, _> =
        StatArgs::deserialize(crate::modules::coerce::CoercingDeserializer(args.clone().into()));
    match args {
        Ok(args) if args.path.starts_with('/') => {
            let algorithm = args.checksum_algorithm.as_deref().unwrap_or("sha1");
            let checksum_read =
                args.get_checksum.unwrap_or(true).then(|| digest_read(&args.path, algorithm));
            std::iter::once(path_read(&args.path, args.follow)).chain(checksum_read).collect()
        }
        _ => Vec::new(),
    }
}

fn stat(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: StatArgs = input.decode()?;
    let path = host_state.expand_path(input, &args.path)?;
    let observed = host_state.get(&path_read(&path, args.follow))?;
    let ReadResult::Path(facts) = observed else { return Err(unexpected_response(observed)) };
    let mut plan = ModulePlan::default();
    let Some(facts) = facts else {
        plan.set_result("stat", json!({ "exists": false }));
        return Ok(plan);
    };
    let mut fields = stat_fields(&path, facts);
    let readable = facts.inode.allowed & 4 != 0;
    if facts.kind == PathKind::File && readable && args.get_checksum.unwrap_or(true) {
        let algorithm = args.checksum_algorithm.as_deref().unwrap_or("sha1");
        match host_state.get(&digest_read(&path, algorithm))? {
            ReadResult::Text(checksum) => {
                fields.insert("checksum".to_owned(), checksum.as_str().into())
            }
            other => return Err(unexpected_response(other)),
        };
    }
    plan.set_result("stat", fields);
    Ok(plan)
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
        let real = facts.real.as_deref().unwrap_or(target);
        map.insert("lnk_source".to_owned(), real.into());
    }
    map
}

#[derive(Deserialize)]
struct SlurpArgs {
    #[serde(alias = "path")]
    src: String,
}

fn observe_slurp(args: &Map<String, Json>) -> Vec<Read> {
    let path = text(args, &["src", "path"]).filter(|path| path.starts_with('/'));
    path.map(file_read).into_iter().collect()
}

fn slurp(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: SlurpArgs = input.decode()?;
    let path = host_state.expand_path(input, &args.src)?;
    match host_state.get(&file_read(&path))? {
        ReadResult::File(Some(bytes)) => {
            let mut plan = ModulePlan::default();
            plan.set_result("content", STANDARD.encode(bytes));
            plan.set_result("encoding", "base64");
            plan.set_result("source", path);
            Ok(plan)
        }
        ReadResult::File(None) => Err(PlanError::failed(format!("file not found: {path}"))),
        other => Err(unexpected_response(other)),
    }
}
