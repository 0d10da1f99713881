//! The `known_hosts` module: manages SSH host keys in a `known_hosts` file.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde::Deserialize;
use sha1::{Digest as _, Sha1};

use crate::modules::args::State;
use crate::modules::files::edit::{EditArgs, EditableFile, ensure_final_newline, lines};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

pub(crate) static KNOWN_HOSTS: ModuleSpec = module_spec(
    "known_hosts",
    &["name", "host", "key", "path", "hash_host", "state"],
    &["name|host"],
    no_reads,
    plan,
);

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
}

fn hashed_name(salt: &[u8], host: &str) -> String {
    let Ok(mut mac) = Hmac::<Sha1>::new_from_slice(salt) else { return String::new() };
    mac.update(host.as_bytes());
    STANDARD.encode(mac.finalize().into_bytes())
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let present = args.state != Some(State::Absent);
    let host = args.name.to_lowercase();
    let path =
        host_state.expand_path(input, args.path.as_deref().unwrap_or("~/.ssh/known_hosts"))?;
    let editable = EditableFile::open(host_state, &path)?;
    let before = editable.content.clone().unwrap_or_default();
    let after = apply_edit(&before, &host, &args, present).map_err(PlanError::Failed)?;
    let mut plan = if after == before {
        ModulePlan::default()
    } else {
        editable.plan_write(input, host_state, &EditArgs::for_path(&path), after)?
    };
    plan.set_result("name", args.name);
    plan.set_result("path", path);
    plan.set_result("key", args.key);
    Ok(plan)
}

fn apply_edit(text: &str, host: &str, args: &Args, present: bool) -> Result<String, String> {
    let key = args.key.as_deref().map(str::trim);
    let wanted = match key {
        Some(key) => match KnownHostsEntry::parse(key) {
            Some(entry) if entry.matches_host(host) => Some(entry),
            Some(_) => {
                return Err(format!(
                    "the key does not belong to {host}: its line starts with other host names"
                ));
            }
            None => {
                return Err(
                    "`key` must be a known_hosts line: host name, key type and key".to_owned()
                );
            }
        },
        None if present => return Err("argument `key` is missing".to_owned()),
        None => None,
    };
    let mut lines = lines(text);
    ensure_final_newline(&mut lines);
    let mut is_key_present = false;
    lines.retain(|line| {
        let Some(entry) = KnownHostsEntry::parse(line).filter(|entry| entry.matches_host(host))
        else {
            return true;
        };
        match &wanted {
            None => false,
            Some(wanted) if entry.key_type != wanted.key_type || entry.marker != wanted.marker => {
                true
            }
            Some(wanted) if entry.key == wanted.key && present => {
                let first = !is_key_present;
                is_key_present = true;
                first
            }
            Some(wanted) => !present && entry.key != wanted.key,
        }
    });
    if let (true, false, Some(entry)) = (present, is_key_present, &wanted) {
        let line = if args.hash_host {
            // The salt is public anyway. Derive it from the key so that the plan is deterministic.
            let salt = Sha1::digest(format!("{host} {}", entry.key));
            let name = format!("|1|{}|{}", STANDARD.encode(salt), hashed_name(&salt, host));
            let words = entry.marker.into_iter().chain([name.as_str(), entry.key_type, entry.key]);
            words.collect::<Vec<_>>().join(" ")
        } else {
            key.unwrap_or_default().to_owned()
        };
        lines.push(format!("{line}\n"));
    }
    Ok(lines.concat())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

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
        assert!(file(text, key("other ssh-rsa X")).unwrap_err().contains("git.lan"));
        let hashed = json!({"name": "git.lan", "key": "git.lan ssh-rsa BBB", "hash_host": true});
        let hashed = file("", hashed).unwrap();
        assert!(hashed.starts_with("|1|") && !hashed.contains("git"), "{hashed}");
        assert_eq!(file(&hashed, absent).unwrap(), "", "the hashed entry is matched");
    }
}
