//! The `authorized_key` module: manages the SSH keys that may log in as a user.

use k3sup_rs_protocol::{Change, FileContent, HttpRequest, PathKind, Read, ReadResult, UserFacts};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::args::{State, text as argument};
use crate::modules::diff::DiffSide;
use crate::modules::files::edit::{EditArgs, EditableFile, ensure_final_newline, lines};
use crate::modules::files::paths::parent;
use crate::modules::host_commands::observe_any_change;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, unexpected_response,
};

/// Key type prefixes, which mark the end of the options in a line (sshd(8)).
const KEY_TYPE_PREFIXES: &[&str] =
    &["ssh-", "rsa-sha2-", "ecdsa-", "sk-ssh-", "sk-ecdsa-", "webauthn-sk-"];

pub(crate) static AUTHORIZED_KEY: ModuleSpec = module_spec(
    "authorized_key",
    &[
        "user",
        "key",
        "path",
        "manage_dir",
        "state",
        "key_options",
        "exclusive",
        "comment",
        "validate_certs",
        "follow",
    ],
    &["user", "key"],
    observe,
    plan,
);

#[derive(Deserialize)]
struct Args {
    user: String,
    key: String,
    path: Option<String>,
    manage_dir: Option<bool>,
    state: Option<State>,
    key_options: Option<String>,
    #[serde(default)]
    exclusive: bool,
    comment: Option<String>,
    validate_certs: Option<bool>,
    #[serde(default)]
    follow: bool,
}

/// A key entry in an `authorized_keys` file.
#[derive(Clone, Debug)]
struct AuthorizedKey {
    options: String,
    /// The key type and the key data.
    type_and_data: String,
    comment: String,
}

impl AuthorizedKey {
    fn parse(line: &str) -> Option<Self> {
        let line = line.trim();
        if line.starts_with('#') {
            return None;
        }
        // Options may contain quoted spaces, so find the first unquoted word that is a key type.
        let mut quoted = false;
        let mut start = 0;
        let mut kind = None;
        for (index, c) in line.char_indices().chain([(line.len(), ' ')]) {
            if c == '"' {
                quoted = !quoted;
            } else if c.is_whitespace() && !quoted {
                let word = line.get(start..index).unwrap_or_default();
                if KEY_TYPE_PREFIXES.iter().any(|prefix| word.starts_with(prefix)) {
                    kind = Some(start);
                    break;
                }
                start = index + c.len_utf8();
            }
        }
        let (options, rest) = line.split_at(kind?);
        let mut words = rest.split_whitespace();
        let (kind, key) = (words.next()?, words.next()?);
        Some(Self {
            options: options.trim().to_owned(),
            type_and_data: format!("{kind} {key}"),
            comment: words.collect::<Vec<_>>().join(" "),
        })
    }

    /// Returns whether both entries are the same apart from the spaces between their words.
    fn is_equivalent(&self, other: &Self) -> bool {
        self.type_and_data == other.type_and_data
            && self.options == other.options
            && self.comment.split_whitespace().eq(other.comment.split_whitespace())
    }

    /// Formats the entry. As in Ansible, a space follows the key even if it has no comment.
    fn to_line(&self) -> String {
        let separator = if self.options.is_empty() { "" } else { " " };
        format!("{}{separator}{} {}\n", self.options, self.type_and_data, self.comment)
    }
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let user = argument(args, &["user"]);
    let user = user.map(|name| Read::User { name: name.to_owned() });
    user.into_iter().chain(observe_any_change(args)).collect()
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let Some(user) = host_state.user(&args.user)? else {
        return Err(PlanError::failed(format!("user {} does not exist", args.user)));
    };
    let path = match &args.path {
        Some(path) => host_state.expand_path(input, path)?,
        None => format!("{}/.ssh/authorized_keys", user.home.trim_end_matches('/')),
    };
    let wanted = keys(input, host_state, &args)?;
    let editable = EditableFile::open(host_state, &path)?;
    let before = editable.content.clone().unwrap_or_default();
    let present = args.state != Some(State::Absent);
    let after = apply_edit(&before, &wanted, &args, present);
    let mut plan = if after == before {
        ModulePlan::default()
    } else {
        plan_write(input, host_state, &args, user, &path, after)?
    };
    plan.set_result("keyfile", path);
    plan.set_result("user", args.user);
    plan.set_result("key", args.key);
    plan.set_result("key_options", args.key_options);
    plan.set_result("path", args.path);
    plan.set_result("state", if present { "present" } else { "absent" });
    plan.set_result("exclusive", args.exclusive);
    plan.set_result("manage_dir", args.manage_dir.unwrap_or(true));
    plan.set_result("validate_certs", args.validate_certs.unwrap_or(true));
    Ok(plan)
}

/// Plans writing `content` to the key file at `path`.
fn plan_write(
    input: &ModuleInput,
    host_state: &HostState,
    args: &Args,
    user: &UserFacts,
    path: &str,
    content: String,
) -> Result<ModulePlan, PlanError> {
    let owner = Some(args.user.clone());
    let group = Some(user.group.clone()).filter(|group| !group.is_empty());
    let editable = EditableFile::open(host_state, path)?;
    let (is_new, old) = (editable.content.is_none(), editable.content.clone());
    // The user controls the link, so the file that it points to is written only on request.
    let is_link = host_state.path(path, true)?.is_some_and(|facts| facts.kind == PathKind::Link);
    let replaces_link = is_link && !args.follow;
    // Only root can give a file to another user. The target of a link may be anyone's file.
    let sets_owner = is_new
        || replaces_link
        || (!is_link && ["root", &args.user].contains(&host_state.task_user(input)?));
    let mut plan =
        editable.plan_write(input, host_state, &EditArgs::for_path(path), content.clone())?;
    // The file is private, but its keys are public.
    if let Some((old, diff)) = old.zip(plan.diffs.first_mut())
        && matches!(diff.before, DiffSide::Text(_))
    {
        diff.before = DiffSide::Text(old);
    }
    if replaces_link {
        let put = Change::PutFile {
            path: path.to_owned(),
            content: FileContent::Bytes(content.into()),
            mode: 0o600,
            owner: None,
            group: None,
            backup: false,
            validate: Vec::new(),
        };
        plan.changes = vec![Change::Remove { path: path.to_owned() }, put];
    }
    let manages_directory = args.manage_dir.unwrap_or(true);
    for change in &mut plan.changes {
        match change {
            Change::PutFile { mode, owner: new_owner, group: new_group, .. } if sets_owner => {
                (*mode, *new_owner, *new_group) = (0o600, owner.clone(), group.clone());
            }
            Change::MakeDirectory { mode, owner: new_owner, group: new_group, .. }
                if manages_directory =>
            {
                (*mode, *new_owner, *new_group) = (0o700, owner.clone(), group.clone());
            }
            _ => {}
        }
    }
    // sshd ignores the keys if others can write to the directory.
    if manages_directory
        && let Some(directory) = host_state.path(parent(path), false)?
        && directory.kind == PathKind::Directory
        && (directory.mode != 0o700 || directory.owner != args.user)
    {
        let path = parent(path).to_owned();
        plan.changes.insert(0, Change::SetAttributes { path, mode: Some(0o700), owner, group });
    }
    Ok(plan)
}

/// Parses the keys in the `key` argument, reading them first if it is a URL.
fn keys(
    input: &ModuleInput,
    host_state: &HostState,
    args: &Args,
) -> Result<Vec<AuthorizedKey>, PlanError> {
    let text = if ["http://", "https://"].iter().any(|scheme| args.key.starts_with(scheme)) {
        let request = HttpRequest {
            url: args.key.clone(),
            method: "GET".to_owned(),
            follow: "all".to_owned(),
            insecure: !args.validate_certs.unwrap_or(true),
            use_proxy: true,
            env: input.environment.clone(),
            timeout_ms: 10_000,
            ..HttpRequest::default()
        };
        match host_state.get(&Read::Http(Box::new(request)))? {
            ReadResult::Http(response) if response.status == 200 => {
                String::from_utf8_lossy(&response.body).into_owned()
            }
            ReadResult::Http(response) => {
                let reason = format!(
                    "cannot download the keys from {}: {} {}",
                    args.key, response.status, response.reason
                );
                return Err(PlanError::Failed(reason));
            }
            other => return Err(unexpected_response(other)),
        }
    } else if let Some(path) = args.key.strip_prefix("file://") {
        let content = EditableFile::open(host_state, path)?.content;
        content.ok_or_else(|| PlanError::failed(format!("the key file {path} does not exist")))?
    } else {
        args.key.clone()
    };
    let mut keys: Vec<AuthorizedKey> = Vec::new();
    for line in text.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#')) {
        let Some(mut key) = AuthorizedKey::parse(line) else {
            let truncated_line: String = line.chars().take(40).collect();
            return Err(PlanError::failed(format!("`{truncated_line}` is not a public key")));
        };
        if let Some(options) = &args.key_options {
            key.options.clone_from(options);
        }
        if let Some(comment) = &args.comment {
            key.comment.clone_from(comment);
        }
        keys.retain(|earlier| earlier.type_and_data != key.type_and_data);
        keys.push(key);
    }
    Ok(keys)
}

/// Returns the new content of the file. It is `text` unless an entry is added or removed; otherwise
/// all entries are formatted again, and the new and changed ones come last.
fn apply_edit(text: &str, wanted: &[AuthorizedKey], args: &Args, present: bool) -> String {
    let mut lines = lines(text);
    ensure_final_newline(&mut lines);
    let count = lines.len();
    let mut entries: Vec<_> =
        lines.into_iter().map(|line| (AuthorizedKey::parse(&line), line)).collect();
    entries.retain(|(existing, _)| {
        let pair = existing.as_ref().and_then(|existing| {
            let key = wanted.iter().find(|key| key.type_and_data == existing.type_and_data)?;
            Some((existing, key))
        });
        match pair {
            Some((existing, key)) => present && existing.is_equivalent(key),
            None => !(present && args.exclusive),
        }
    });
    let is_listed = |key: &AuthorizedKey| {
        entries.iter().filter_map(|(entry, _)| entry.as_ref()).any(|entry| entry.is_equivalent(key))
    };
    let missing: Vec<_> = wanted.iter().filter(|key| present && !is_listed(key)).collect();
    if missing.is_empty() && entries.len() == count {
        return text.to_owned();
    }
    let kept = entries.into_iter().map(|(key, line)| key.map_or(line, |key| key.to_line()));
    kept.chain(missing.into_iter().map(AuthorizedKey::to_line)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn file(text: &str, mut args: Json) -> String {
        args["user"] = "ada".into();
        let Json::Object(args) = args else { panic!() };
        let input = ModuleInput { args, ..ModuleInput::default() };
        let args: Args = input.decode().unwrap();
        let wanted = keys(&input, &HostState::default(), &args).unwrap();
        apply_edit(text, &wanted, &args, args.state != Some(State::Absent))
    }

    #[test]
    fn keys_are_added_idempotently() {
        let text = "# team\nssh-rsa AAA ada@home\n";
        for (args, after) in [
            (json!({"key": "ssh-rsa AAA ada@home"}), text.to_owned()),
            (json!({"key": "ssh-rsa AAA ada@work"}), text.replace("home", "work")),
            (json!({"key": "ssh-rsa AAA x", "comment": "ada@home"}), text.to_owned()),
            (json!({"key": "ssh-ed25519 BBB bob"}), format!("{text}ssh-ed25519 BBB bob\n")),
            (json!({"key": "ssh-rsa AAA", "state": "absent"}), "# team\n".to_owned()),
            (json!({"key": "ssh-ed25519 BBB", "exclusive": true}), "ssh-ed25519 BBB \n".to_owned()),
            (
                json!({"key": "ssh-rsa AAA x", "key_options": "no-pty,command=\"a b\""}),
                "# team\nno-pty,command=\"a b\" ssh-rsa AAA x\n".to_owned(),
            ),
        ] {
            assert_eq!(file(text, args.clone()), after, "{args}");
        }
        let line = "command=\"ssh-rsa x\" ssh-rsa AAA c d";
        let key = AuthorizedKey::parse(line).unwrap();
        assert_eq!((key.options.as_str(), key.comment.as_str()), ("command=\"ssh-rsa x\"", "c d"));
        assert_eq!(key.to_line().trim_end(), line);
    }
}
