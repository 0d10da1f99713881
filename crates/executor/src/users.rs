//! Maps user and group names to IDs and back.
//!
//! `/etc/passwd` and `/etc/group` are read directly, with `getent` as the fallback, because the
//! executor must not depend on the host's name-service libraries.

use std::path::Path;

use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{CommandSpec, HostError, HostErrorKind, UserFacts};

use crate::commands;

/// The timeout for `getent`, in milliseconds.
const TOOL_TIMEOUT_MS: u64 = 60_000;

/// Returns the user named `name`, or `None` if there is no such user.
pub(crate) async fn user(name: &str) -> HostResult<Option<UserFacts>> {
    check_name(name)?;
    Ok(lookup_entry("passwd", name).await?.and_then(|line| parse_user(&line)))
}

/// Returns the UID of the user `name`, or `name` itself if it is numeric.
pub(crate) async fn user_id(name: &str) -> HostResult<u32> {
    if let Ok(number) = name.parse() {
        return Ok(number);
    }
    user(name)
        .await?
        .map(|user| user.uid)
        .ok_or_else(|| HostError::new(HostErrorKind::NotFound, format!("there is no user {name}")))
}

/// Returns the GID of the group `name`, or `name` itself if it is numeric.
pub(crate) async fn group_id(name: &str) -> HostResult<u32> {
    if let Ok(number) = name.parse() {
        return Ok(number);
    }
    check_name(name)?;
    lookup_entry("group", name)
        .await?
        .and_then(|line| line.split(':').nth(2).and_then(|number| number.parse().ok()))
        .ok_or_else(|| HostError::new(HostErrorKind::NotFound, format!("there is no group {name}")))
}

/// Returns the name of user `uid`, or the UID as text if `/etc/passwd` does not list it.
pub fn user_name(uid: u32) -> String {
    name_for_id("/etc/passwd", uid)
}

/// Returns the name of group `gid`, or the GID as text if `/etc/group` does not list it.
pub(crate) fn group_name(gid: u32) -> String {
    name_for_id("/etc/group", gid)
}

/// Returns the home directory of the user `name` from `/etc/passwd`.
pub(crate) fn home(name: &str) -> Option<String> {
    let text = std::fs::read_to_string("/etc/passwd").ok()?;
    let line = text.lines().find(|line| line.split(':').next() == Some(name))?;
    line.split(':').nth(5).map(str::to_owned)
}

/// Returns the line for `name` in `/etc/<database>`, falling back to `getent`.
async fn lookup_entry(database: &str, name: &str) -> HostResult<Option<String>> {
    let path = format!("/etc/{database}");
    let text = match std::fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        Err(error) => return Err(HostError::io("read", path, &error)),
    };
    if let Some(line) = text.lines().find(|line| line.split(':').next() == Some(name)) {
        return Ok(Some(line.to_owned()));
    }
    if !["/usr/bin/getent", "/bin/getent"].iter().any(|path| Path::new(path).exists()) {
        return Ok(None);
    }
    let argv = ["getent", database, name].map(str::to_owned).to_vec();
    let spec = CommandSpec { argv, timeout_ms: TOOL_TIMEOUT_MS, ..CommandSpec::default() };
    let output = commands::run(&spec).await?;
    let line = String::from_utf8_lossy(&output.stdout).lines().next().map(str::to_owned);
    Ok(line.filter(|_| output.status == 0))
}

fn parse_user(line: &str) -> Option<UserFacts> {
    let fields: Vec<&str> = line.split(':').collect();
    let [name, _, uid, gid, comment, home, shell] = fields.as_slice() else { return None };
    let gid = gid.parse().ok()?;
    Some(UserFacts {
        uid: uid.parse().ok()?,
        gid,
        home: (*home).to_owned(),
        shell: (*shell).to_owned(),
        comment: (*comment).to_owned(),
        groups: supplementary_groups(name, gid),
        group: group_name(gid),
    })
}

/// Returns the user's supplementary groups from `/etc/group`, sorted.
fn supplementary_groups(user: &str, primary: u32) -> Vec<String> {
    let text = std::fs::read_to_string("/etc/group").unwrap_or_default();
    let group = |line: &str| {
        let fields: Vec<&str> = line.split(':').collect();
        let [name, _, gid, members] = fields.as_slice() else { return None };
        let is_member = members.split(',').any(|member| member == user);
        (is_member && gid.parse() != Ok(primary)).then(|| (*name).to_owned())
    };
    let mut groups: Vec<String> = text.lines().filter_map(group).collect();
    groups.sort();
    groups
}

fn name_for_id(path: &str, number: u32) -> String {
    let id_text = number.to_string();
    std::fs::read_to_string(path)
        .ok()
        .and_then(|text| {
            text.lines()
                .find(|line| line.split(':').nth(2) == Some(&id_text))
                .and_then(|line| line.split(':').next().map(str::to_owned))
        })
        .unwrap_or(id_text)
}

/// Refuses a name that could be mistaken for an option, an ID, a path or a second field. Directory
/// services have names with spaces and `@`.
fn check_name(name: &str) -> HostResult<()> {
    let is_valid = name.starts_with(|c: char| !c.is_ascii_digit() && !"-+ ".contains(c))
        && !name.contains(|c: char| c.is_control() || ":/".contains(c));
    if is_valid {
        return Ok(());
    }
    Err(HostError::other(format!("{name:?} is not a valid user or group name")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn root_is_known_by_name_and_number() {
        let root = user("root").await.unwrap().unwrap();
        assert_eq!((root.uid, root.gid), (0, 0));
        assert_eq!(user_id("root").await.unwrap(), 0);
        assert_eq!(user_id("4711").await.unwrap(), 4711);
        assert_eq!(group_id("root").await.unwrap(), 0);
        assert_eq!(user_name(0), "root");
        assert_eq!(group_name(4_000_000_000), "4000000000");
    }

    #[tokio::test]
    async fn unknown_user_is_none_and_invalid_names_are_rejected() {
        assert_eq!(user("no-such-user-here").await.unwrap(), None);
        for name in ["", "-x", "a:b", "a/../b", "a\n", "9x"] {
            assert!(user(name).await.is_err(), "{name:?}");
        }
        assert_eq!(user_id("no-such-user").await.unwrap_err().kind, HostErrorKind::NotFound);
    }
}
