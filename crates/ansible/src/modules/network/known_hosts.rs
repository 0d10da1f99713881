//! The `known_hosts` module: manages SSH host keys in a `known_hosts` file.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use k3sup_rs_protocol::Read;
use serde::Deserialize;
use serde_json::{Map, Value as Json};
use sha1::{Digest as _, Sha1};
use wildmatch::WildMatch;

use crate::modules::args::{State, text};
use crate::modules::diff::{Diff, DiffSide};
use crate::modules::files::edit::{EditArgs, EditableFile, ensure_final_newline, file_read, lines};
use crate::modules::files::paths::observe_path;
use crate::modules::files::results::{conclude_path, diff_field};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, path_read,
};

const DEFAULT_PATH: &str = "~/.ssh/known_hosts";

pub(crate) static KNOWN_HOSTS: ModuleSpec = ModuleSpec {
    conclude: conclude_path,
    ..module_spec(
        "known_hosts",
        &["name", "host", "key", "path", "hash_host", "state"],
        &["name|host"],
        observe,
        plan,
    )
};

#[derive(Deserialize)]
struct Args {
    #[serde(alias = "host")]
    name: String,
    key: Option<String>,
    path: Option<String>,
    #[serde(default)]
    hash_host: bool,
    state: Option<State>,
}

/// The marker, host names, key type and key of a line (sshd(8)).
struct KnownHostsEntry<'a> {
    marker: Option<&'a str>,
    names: &'a str,
    key_type: &'a str,
    key: &'a str,
}

impl<'a> KnownHostsEntry<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let first = words.next().filter(|first| !first.starts_with('#'))?;
        let marker = first.starts_with('@').then_some(first);
        let names = if marker.is_some() { words.next()? } else { first };
        Some(Self { marker, names, key_type: words.next()?, key: words.next()? })
    }

    fn matches_host(&self, host: &str) -> bool {
        self.names.split(',').any(|name| match name.strip_prefix("|1|") {
            Some(hashed) => hashed.split_once('|').is_some_and(|(salt, hash)| {
                STANDARD.decode(salt).is_ok_and(|salt| hashed_name(&salt, host) == hash)
            }),
            None => name.eq_ignore_ascii_case(host),
        })
    }

    /// Returns whether the entry applies to `host`, by its name or by a wildcard.
    fn covers_host(&self, host: &str) -> bool {
        let matches = |name: &str| WildMatch::new(&name.to_lowercase()).matches(host);
        self.matches_host(host)
            || self.names.split(',').filter(|name| name.contains(['*', '?'])).any(matches)
    }

    fn is_hashed(&self) -> bool {
        self.names.starts_with("|1|")
    }

    /// Returns whether this is the entry for `host` that `wanted` takes the place of. A host has one
    /// key of each type, but any number of authorities and revoked keys.
    fn is_replaced_by(&self, wanted: &Self, host: &str) -> bool {
        (self.matches_host(host) || self.names == wanted.names)
            && (self.marker, self.key_type) == (wanted.marker, wanted.key_type)
            && (self.marker.is_none() || self.key == wanted.key)
    }

    /// Returns whether this entry already has the key and the names of `wanted`, in the same form.
    fn satisfies(&self, wanted: &Self, hash_host: bool) -> bool {
        let has_name = |name| self.names.split(',').any(|own| own.eq_ignore_ascii_case(name));
        let is_hash_wanted = hash_host || wanted.is_hashed();
        self.key == wanted.key
            && if is_hash_wanted { self.is_hashed() } else { wanted.names.split(',').all(has_name) }
    }

    /// Returns the entry as a line that has the hash of `host` as its name.
    fn hashed_line(&self, host: &str) -> String {
        // The salt is public anyway. Derive it from the key so that the plan is deterministic.
        let salt = Sha1::digest(format!("{host} {}", self.key));
        let name = format!("|1|{}|{}", STANDARD.encode(salt), hashed_name(&salt, host));
        let words = self.marker.into_iter().chain([name.as_str(), self.key_type, self.key]);
        words.collect::<Vec<_>>().join(" ")
    }
}

fn hashed_name(salt: &[u8], host: &str) -> String {
    let Ok(mut mac) = Hmac::<Sha1>::new_from_slice(salt) else { return String::new() };
    mac.update(host.as_bytes());
    STANDARD.encode(mac.finalize().into_bytes())
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let path = text(args, &["path"]).unwrap_or(DEFAULT_PATH);
    observe_path(Some(path), |path| vec![path_read(path, true), file_read(path)])
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let present = args.state != Some(State::Absent);
    let host = args.name.to_lowercase();
    let path = host_state.expand_path(input, args.path.as_deref().unwrap_or(DEFAULT_PATH))?;
    let editable = EditableFile::open(host_state, &path)?;
    let before = editable.content.clone().unwrap_or_default();
    let after = apply_edit(&before, &host, &args, present).map_err(PlanError::Failed)?;
    let mut plan = if after == before {
        ModulePlan::default()
    } else {
        editable.plan_write(input, host_state, &EditArgs::for_path(&path), after.clone())?
    };
    let diff =
        Diff { path: path.clone(), before: DiffSide::Text(before), after: DiffSide::Text(after) };
    plan.set_result("diff", diff_field(&diff));
    plan.set_result("name", args.name);
    plan.set_result("path", path.as_str());
    plan.set_result("key", args.key);
    plan.set_result("hash_host", args.hash_host);
    plan.report_path(input, host_state, &path);
    Ok(plan)
}

/// Returns `text` with the keys of `host` added or removed. `key` may have several lines, as
/// ssh-keyscan(1) prints them.
fn apply_edit(text: &str, host: &str, args: &Args, present: bool) -> Result<String, String> {
    let keys = args.key.as_deref().unwrap_or_default().lines().map(str::trim);
    let keys: Vec<&str> = keys.filter(|key| !key.is_empty() && !key.starts_with('#')).collect();
    let mut lines = lines(text);
    match (keys.is_empty(), present) {
        (true, true) => return Err("No key specified when adding a host".to_owned()),
        // Like `ssh-keygen -R`, keep the authorities and the revoked keys.
        (true, false) => lines.retain(|line| {
            KnownHostsEntry::parse(line)
                .is_none_or(|it| it.marker.is_some() || !it.matches_host(host))
        }),
        (false, _) if host.contains(',') => {
            return Err(
                "Comma separated list of names is not supported. Please pass a single name \
                        to lookup in the known_hosts file."
                    .to_owned(),
            );
        }
        (false, _) => {}
    }
    for key in keys {
        let wanted = KnownHostsEntry::parse(key)
            .ok_or("`key` must be a known_hosts line: host name, key type and key")?;
        if !wanted.covers_host(host) {
            return Err(
                "Host parameter does not match hashed host field in supplied key".to_owned()
            );
        }
        let mut is_missing = present;
        lines.retain(|line| match KnownHostsEntry::parse(line) {
            Some(entry) if entry.is_replaced_by(&wanted, host) => {
                entry.satisfies(&wanted, args.hash_host) && std::mem::take(&mut is_missing)
            }
            _ => true,
        });
        if is_missing {
            ensure_final_newline(&mut lines);
            let line = if args.hash_host { wanted.hashed_line(host) } else { key.to_owned() };
            lines.push(format!("{line}\n"));
        }
    }
    Ok(lines.concat())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn file(text: &str, args: Json) -> Result<String, String> {
        let Json::Object(args) = args else { panic!() };
        let args: Args = ModuleInput { args, ..ModuleInput::default() }.decode().unwrap();
        apply_edit(text, "git.lan", &args, args.state != Some(State::Absent))
    }

    #[test]
    fn a_host_has_one_key_of_each_kind() {
        let text = "other ssh-rsa AAA\ngit.lan,10.0.0.1 ssh-rsa BBB\n";
        let key = |key: &str| json!({"name": "git.lan", "key": key});
        assert_eq!(file(text, key("git.lan ssh-rsa BBB")).unwrap(), text);
        let new = file(text, key("git.lan ssh-rsa CCC")).unwrap();
        assert_eq!(new, "other ssh-rsa AAA\ngit.lan ssh-rsa CCC\n");
        let second = file(text, key("git.lan ssh-ed25519 DDD")).unwrap();
        assert_eq!(second, format!("{text}git.lan ssh-ed25519 DDD\n"));
        let absent = json!({"name": "git.lan", "state": "absent"});
        assert_eq!(file(text, absent.clone()).unwrap(), "other ssh-rsa AAA\n");
        assert!(file(text, key("other ssh-rsa X")).unwrap_err().contains("does not match"));
        let hashed = json!({"name": "git.lan", "key": "git.lan ssh-rsa BBB", "hash_host": true});
        let hashed = file("", hashed).unwrap();
        assert!(hashed.starts_with("|1|") && !hashed.contains("git"), "{hashed}");
        assert_eq!(file(&hashed, absent).unwrap(), "", "the hashed entry is matched");
    }
}
