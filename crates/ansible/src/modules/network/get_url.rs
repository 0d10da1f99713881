//! The `get_url` module: downloads a file to the host.
//!
//! The `true` passed to `path_read` and `resolve_links` requests the file's SHA-256 hash. A
//! response status of -1 means that no HTTP response was received.

use k3sup_rs_protocol::{
    Change, ChangeResult, DownloadTarget, HttpRequest, PathFacts, PathKind, Read, ReadResult,
};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::http::{HttpArgs, http_date, http_keys};
use super::uri::set_response_fields;
use crate::modules::args::{Attributes, text};
use crate::modules::files::paths::{file_name, observe_path};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, path_read,
    unexpected_response,
};

/// The default request timeout, in seconds.
const TIMEOUT_SECONDS_DEFAULT: u64 = 10;

pub(crate) static GET_URL: ModuleSpec = ModuleSpec {
    conclude,
    ..module_spec(
        "get_url",
        http_keys!["dest", "backup", "checksum", "tmp_dest"],
        &["url", "dest"],
        observe,
        plan,
    )
};

#[derive(Deserialize)]
struct Args {
    dest: String,
    #[serde(default)]
    backup: bool,
    #[serde(default)]
    checksum: String,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    observe_path(text(args, &["dest"]), |dest| vec![path_read(dest.trim_end_matches('/'), true)])
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let http_args: HttpArgs = input.decode()?;
    let attributes = Attributes::from_input(input, host_state)?;
    let dest = host_state.expand_path(input, &args.dest)?;
    let (path, existing) = host_state.resolve_links(dest.trim_end_matches('/'), true)?;
    let is_directory = existing.is_some_and(|existing| existing.kind == PathKind::Directory);
    let mode = attributes.download_mode(existing);
    let existing = existing.filter(|_| !is_directory);
    let mut request = http_args.build_get_request(input, host_state, &http_args.url)?;
    request.timeout_ms = http_args.timeout.unwrap_or(TIMEOUT_SECONDS_DEFAULT) * 1000;
    let mut plan = ModulePlan::default();
    plan.set_result("dest", dest.as_str());
    plan.set_result("url", request.url.as_str());
    plan.warn_unused(input, &["unsafe_writes"], "a download always replaces `dest` atomically");
    plan.warn_unused(input, &["tmp_dest"], "the download is kept next to `dest`");
    plan.set_result("checksum_src", Json::Null);
    plan.set_result("checksum_dest", Json::Null);
    plan.set_result("elapsed", 0);
    let digest = digest(input, host_state, &http_args, &args.checksum)?;
    if let (Some(existing), false) = (existing, http_args.force) {
        let is_current = if let Some((algorithm, wanted)) = &digest {
            let read = Read::Digest { path: path.clone(), algorithm: algorithm.clone() };
            match host_state.get(&read)? {
                ReadResult::Text(actual) => actual == wanted,
                other => return Err(unexpected_response(other)),
            }
        } else {
            let since = http_date(existing.inode.modified_ns);
            request.headers.push(("If-Modified-Since".to_owned(), since));
            input.check && input.is_user_playbook() && is_not_modified(host_state, &request)?
        };
        if is_current {
            attributes.plan_correction(&mut plan, &path, existing);
            set_file_fields(&mut plan.result, existing);
            if let Some(mode) = &attributes.mode {
                plan.set_result("mode", format!("{:04o}", mode.apply(existing.mode, false)));
            }
            plan.set_result("msg", "file already exists");
            return Ok(plan);
        }
    }
    http_args.require_uncompressed(&mut request);
    request.save = Some(DownloadTarget {
        path: if is_directory { format!("{path}/") } else { path.clone() },
        digest,
        mode,
        owner: attributes.owner(),
        group: attributes.group(),
        backup: args.backup,
        statuses: vec![200],
    });
    let reason = match existing {
        Some(_) => format!("{path} may be outdated"),
        None => format!("{path} does not exist"),
    };
    if let Some(existing) = existing {
        attributes.plan_correction(&mut plan, &path, existing);
        if let ReadResult::Text(sha1) =
            host_state.get(&Read::Digest { path, algorithm: "sha1".to_owned() })?
        {
            plan.set_result("checksum_dest", sha1.as_str());
        }
    }
    plan.change(Change::Http(Box::new(request)), reason);
    Ok(plan)
}

/// Sends a conditional `request` as HEAD, and returns whether the server has nothing newer.
fn is_not_modified(host_state: &HostState, request: &HttpRequest) -> Result<bool, PlanError> {
    let head = HttpRequest { method: "HEAD".to_owned(), ..request.clone() };
    match host_state.get(&Read::Http(Box::new(head)))? {
        ReadResult::Http(response) => Ok(response.status == 304),
        other => Err(unexpected_response(other)),
    }
}

/// Parses `checksum` into an algorithm and a hash. It is a prefix such as `sha256:` followed by a
/// hash or the URL of a checksum file.
fn digest(
    input: &ModuleInput,
    host_state: &HostState,
    http_args: &HttpArgs,
    checksum: &str,
) -> Result<Option<(String, String)>, PlanError> {
    if checksum.is_empty() {
        return Ok(None);
    }
    let Some((algorithm, hash)) = checksum.split_once(':') else {
        let reason = "`checksum` must be an algorithm, a colon and the hash: `sha256:…`";
        return Err(PlanError::failed(reason));
    };
    let hash = if ["http://", "https://"].iter().any(|scheme| hash.starts_with(scheme)) {
        let mut request = http_args.build_get_request(input, host_state, hash)?;
        request.timeout_ms = http_args.timeout.unwrap_or(TIMEOUT_SECONDS_DEFAULT) * 1000;
        let response = match host_state.get(&Read::Http(Box::new(request)))? {
            ReadResult::Http(response) => response,
            other => return Err(unexpected_response(other)),
        };
        if response.status != 200 {
            let reason = format!(
                "cannot download the checksum file {hash}: {} {}",
                response.status, response.reason
            );
            return Err(PlanError::Failed(reason));
        }
        let url = http_args.url.split(['?', '#']).next().unwrap_or_default();
        let name = if url.ends_with('/') { "index.html" } else { file_name(url) };
        let sums = String::from_utf8_lossy(&response.body);
        let Some(listed_hash) = find_checksum(&sums, name) else {
            return Err(PlanError::failed(format!(
                "the checksum file {hash} has no checksum for `{name}`"
            )));
        };
        listed_hash.to_owned()
    } else {
        hash.to_owned()
    };
    let hash: String = hash.chars().filter(char::is_ascii_alphanumeric).collect();
    let hash = hash.to_lowercase();
    if hash.is_empty() || !hash.chars().all(|c| c.is_ascii_hexdigit()) {
        return Err(PlanError::failed(format!("the checksum `{hash}` is not a hexadecimal hash")));
    }
    Ok(Some((algorithm.to_lowercase(), hash)))
}

/// Finds the hash of `name` in a checksum file in `sha256sum` or BSD format. A file with a single
/// word is the hash itself.
fn find_checksum<'a>(sums: &'a str, name: &str) -> Option<&'a str> {
    let words: Vec<&str> = sums.split_whitespace().take(2).collect();
    if let [only] = words.as_slice() {
        return Some(only);
    }
    sums.lines().find_map(|line| {
        if let Some((head, hash)) = line.rsplit_once(") = ") {
            return head.split_once('(').filter(|(_, path)| *path == name).map(|_| hash.trim());
        }
        let (hash, path) = line.trim().split_once(char::is_whitespace)?;
        let path = path.trim_start().trim_start_matches(['*', '.', '/']);
        (path == name).then_some(hash)
    })
}

fn set_file_fields(result: &mut Map<String, Json>, file: &PathFacts) {
    let mut set = |key: &str, value: Json| result.insert(key.to_owned(), value);
    set("state", if file.kind == PathKind::Directory { "directory" } else { "file" }.into());
    set("size", file.size.into());
    set("mode", format!("{:04o}", file.mode).into());
    set("owner", file.owner.as_str().into());
    set("group", file.group.as_str().into());
    set("uid", file.inode.uid.into());
    set("gid", file.inode.gid.into());
}

fn conclude(_: &ModuleInput, result: &mut Map<String, Json>, change_results: &[ChangeResult]) {
    let response = change_results.iter().find_map(|change_results| match change_results {
        ChangeResult::Http(response) => Some(response),
        _ => None,
    });
    let Some(response) = response else { return };
    let mut fields = Map::new();
    set_response_fields(&mut fields, response);
    for key in ["elapsed", "msg", "url"] {
        result.insert(key.to_owned(), fields.remove(key).unwrap_or_default());
    }
    result.insert("status_code".to_owned(), response.status.into());
    result.insert("changed".to_owned(), (response.changed || change_results.len() > 1).into());
    if let Some(path) = &response.path {
        result.insert("dest".to_owned(), path.as_str().into());
        result.insert("md5sum".to_owned(), response.md5.clone().into());
        result.insert("checksum_src".to_owned(), response.sha1.clone().into());
    }
    if let Some(file) = &response.file {
        set_file_fields(result, file);
    }
    if let Some(backup) = &response.backup {
        result.insert("backup_file".to_owned(), backup.as_str().into());
    }
    if !matches!(response.status, 200 | 304) {
        let reason = if response.status == -1 {
            response.reason.clone()
        } else {
            format!("Request failed: {} {}", response.status, response.reason)
        };
        result.insert("response".to_owned(), response.reason.as_str().into());
        result.insert("msg".to_owned(), reason.into());
        result.insert("failed".to_owned(), true.into());
    }
}

#[cfg(test)]
mod tests {
    use super::find_checksum;

    #[test]
    fn checksums_are_found_in_all_file_formats() {
        for (sums, found) in [
            ("aa\n", Some("aa")),
            ("bb  other\naa  tool\n", Some("aa")),
            ("aa *tool", Some("aa")),
            ("aa ./tool", Some("aa")),
            ("SHA256 (other) = bb\nSHA256 (tool) = aa\n", Some("aa")),
            ("bb  other\ncc  tool2\n", None),
        ] {
            assert_eq!(find_checksum(sums, "tool"), found, "{sums}");
        }
    }
}
