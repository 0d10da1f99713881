//! The `fetch` module: copies a file from the host to the control node.
//!
//! The `true` passed to `path_read` and `resolve_links` requests the file's SHA-256 hash.

use k3sup_rs_protocol::{PathKind, Read};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::paths::{file_name, observe_path, stays_below};
use crate::modules::args::text;
use crate::modules::types::{
    FetchItem, FetchItemKind, HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError,
    module_spec, path_read,
};

pub(crate) static FETCH: ModuleSpec = module_spec(
    "fetch",
    &["src", "dest", "flat", "fail_on_missing", "validate_checksum"],
    &["src", "dest"],
    observe,
    plan,
);

#[derive(Deserialize)]
struct Args {
    src: String,
    dest: String,
    #[serde(default)]
    flat: bool,
    fail_on_missing: Option<bool>,
    validate_checksum: Option<bool>,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    observe_path(text(args, &["src"]), |path| vec![path_read(path, true)])
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let mut plan = ModulePlan::default();
    if input.check && input.is_user_playbook() {
        plan.skipped = Some("fetch does not run in check mode".to_owned());
        return Ok(plan);
    }
    // A relative `src` is stored under that name, without the working directory.
    let src = if args.src.starts_with(['/', '~', '$']) {
        host_state.expand_login_path(input, &args.src)?
    } else {
        args.src.clone()
    };
    let to = destination(&args, &input.host, &src)?;
    let (from, existing) = host_state.resolve_links(&host_state.expand_path(input, &src)?, true)?;
    plan.set_result("file", src.as_str());
    let reason = match existing.map(|existing| (existing.kind, existing.sha256.clone())) {
        Some((_, Some(sha256))) => {
            let what = match args.validate_checksum {
                Some(false) => FetchItemKind::UnverifiedFile(sha256),
                _ => FetchItemKind::File(sha256),
            };
            // The host may choose a name below `dest`, so a link of that name is not followed.
            if to != args.dest {
                plan.mirror_root = to.rsplit_once('/').map(|(parent, _)| format!("{parent}/"));
            }
            plan.fetched.push(FetchItem { from, to, mode: None, what });
            return Ok(plan);
        }
        None | Some((PathKind::Link, _)) => "the remote file does not exist",
        Some((PathKind::Directory, _)) => "remote file is a directory",
        Some((PathKind::File, _)) => "the remote file is not readable",
        Some((PathKind::Other, _)) => "the remote file is not a regular file",
    };
    if args.fail_on_missing.unwrap_or(true) {
        return Err(PlanError::failed(format!("{reason}: {src}")));
    }
    plan.set_result("msg", format!("{reason}, not transferring, ignored"));
    Ok(plan)
}

/// Returns the path on the control node for the file `src` of `host`.
fn destination(args: &Args, host: &str, src: &str) -> Result<String, PlanError> {
    // Each host gets its own directory, unless `flat` is set.
    let (dest, relative) = match (args.flat, args.dest.ends_with('/')) {
        (true, false) => (args.dest.as_str(), String::new()),
        (true, true) => (args.dest.as_str(), file_name(src).to_owned()),
        (false, _) => {
            (args.dest.trim_end_matches('/'), format!("/{host}/{}", src.trim_start_matches('/')))
        }
    };
    // The host controls the expansion of `~` and `$NAME`, and often `src` itself.
    if !stays_below(&relative) {
        return Err(PlanError::failed(format!(
            "cannot fetch {src}: its path leads out of {}; give an absolute `src`",
            args.dest
        )));
    }
    Ok(format!("{dest}{relative}"))
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::ReadResult;
    use serde_json::json;

    use crate::modules::tests::{file_facts, input, plan_with};

    #[test]
    fn a_fetched_file_stays_below_dest() {
        for (host, src, flat) in
            [("web1", "x/../../../a", false), ("../..", "/a", false), ("web1", "x/..", true)]
        {
            let mut input = input(json!({"src": src, "dest": "out/", "flat": flat}));
            input.host = host.to_owned();
            let observe_file = |_: &_| ReadResult::Path(Some(file_facts("aa", 0o600)));
            let error = plan_with("fetch", &input, observe_file).unwrap_err();
            assert!(format!("{error:?}").contains("leads out of out/"), "{error:?}");
        }
    }

    #[test]
    fn fetched_files_get_per_host_paths() {
        for (args, to) in [
            (json!({"src": "/etc/a", "dest": "out"}), "out/web1/etc/a"),
            (json!({"src": "/etc/a", "dest": "out/", "flat": "yes"}), "out/a"),
            (json!({"src": "/etc/a", "dest": "~/b", "flat": true}), "~/b"),
        ] {
            let mut input = input(args);
            input.host = "web1".to_owned();
            let observe_file = |_: &_| ReadResult::Path(Some(file_facts("aa", 0o600)));
            let plan = plan_with("fetch", &input, observe_file).unwrap();
            assert_eq!(plan.fetched[0].to, to);
            assert_eq!(plan.mirror_root.as_deref(), to.strip_suffix('a'));
        }
        let missing = input(json!({"src": "/a", "dest": "b", "fail_on_missing": false}));
        assert!(
            plan_with("fetch", &missing, |_| ReadResult::Path(None)).unwrap().fetched.is_empty()
        );
    }
}
