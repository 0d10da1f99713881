//! Determines which observations a change invalidates.

use k3sup_rs_protocol::{Change, Read};

/// Returns whether `change` may alter the result of `read`. Errs on the side of true.
pub fn affects(change: &Change, read: &Read) -> bool {
    match change {
        Change::Lock { .. } | Change::Unlock { .. } | Change::Inspect { .. } => false,
        _ if is_constant(read) => false,
        Change::Require(_) | Change::RemoveEmptyDirectory { .. } | Change::SetK3sPeerUrl { .. } => {
            true
        }
        _ if observes_node_files(read) => true,
        Change::PutFileOrOverwrite(change) => affects(change, read),
        // A command may change anything except host facts and remote HTTP resources, and a package
        // adds files, users and services.
        Change::Run(_) | Change::Packages { .. } => !matches!(read, Read::Facts | Read::Http(_)),
        Change::Http(request) => {
            matches!(read, Read::Http(_))
                || request.save.as_ref().is_some_and(|save| touches(&save.path, read, true))
        }
        Change::PutFile { path, .. }
        | Change::SetTimes { path, .. }
        | Change::SetAttributes { path, .. } => touches(path, read, false),
        // The target's link count changes too.
        Change::HardLink { path, target } => {
            touches(path, read, false) || touches(target, read, false)
        }
        Change::MakeDirectory { path, .. } => mkdir_affects(path, read),
        Change::UnpackSnapshot { to, .. } | Change::BumpSnapshot { to, .. } => {
            touches(to, read, false)
        }
        Change::Remove { path } | Change::Link { path, .. } => touches(path, read, true),
        Change::Move { from, to } => touches(from, read, true) || touches(to, read, true),
        // Like a command, a service may write anything, and it keeps doing so.
        Change::Service { .. } => is_volatile(read) || reads_files(read),
        Change::ReloadUnits => matches!(read, Read::Service { .. }),
        Change::Kubernetes { .. } => {
            matches!(read, Read::Kubernetes { .. } | Read::K3sCluster { .. } | Read::Command(_))
        }
        Change::MakeK3sAuthorities { .. }
        | Change::SaveK3sSnapshot { .. }
        | Change::DeleteK3sSnapshot { .. } => reads_files(read),
        // K3s writes the token to its disk and to the store.
        Change::RotateK3sToken { .. } => {
            matches!(read, Read::K3sTokenHash { .. } | Read::Command(_)) || reads_files(read)
        }
        Change::RemoveMember { .. }
        | Change::RemoveK3sMember { .. }
        | Change::HandOver { .. }
        | Change::ForgetNode { .. }
        | Change::MaintainStore { .. }
        | Change::HandOverK3s { .. } => matches!(
            read,
            Read::Cluster { .. }
                | Read::Ready { .. }
                | Read::K3sCluster { .. }
                | Read::K3sReady { .. }
                | Read::Kubernetes { .. }
                | Read::Command(_)
        ),
    }
}

/// Returns whether the result of `read` stays the same for a whole session.
fn is_constant(read: &Read) -> bool {
    *read == Read::LoginUmask
}

/// Returns whether `read` depends on files that it does not name, or that a running node writes.
fn observes_node_files(read: &Read) -> bool {
    matches!(
        read,
        Read::CredentialFiles { .. }
            | Read::FileTail { .. }
            | Read::Log(_)
            | Read::K3sPeerUrl { .. }
            | Read::StoredSecrets(_)
    )
}

/// Returns whether the result of `read` changes while a service starts or stops.
pub fn is_volatile(read: &Read) -> bool {
    observes_node_files(read)
        || matches!(
            read,
            Read::Service { .. }
                | Read::ServiceLog { .. }
                | Read::Listener { .. }
                | Read::TcpProbe { .. }
                | Read::TcpText { .. }
                | Read::Disk { .. }
                | Read::Cluster { .. }
                | Read::Ready { .. }
                | Read::K3sDisk { .. }
                | Read::K3sCluster { .. }
                | Read::K3sReady { .. }
                | Read::K3sTokenHash { .. }
                | Read::Kubernetes { .. }
                | Read::Command(_)
        )
}

/// Returns whether `read` observes files.
pub fn reads_files(read: &Read) -> bool {
    matches!(
        read,
        Read::Path { .. }
            | Read::Details { .. }
            | Read::File { .. }
            | Read::FilePart { .. }
            | Read::Directory { .. }
            | Read::Digest { .. }
            | Read::Glob { .. }
            | Read::Tree { .. }
            | Read::Snapshot { .. }
            | Read::Snapshots { .. }
    )
}

/// Returns whether `read` is cheap enough to refresh before it is needed. Commands, directory trees
/// and HTTP requests are slow.
pub fn is_cheap(read: &Read) -> bool {
    !observes_node_files(read)
        && !is_constant(read)
        && !matches!(
            read,
            Read::Command(_)
                | Read::Details { .. }
                | Read::Digest { .. }
                | Read::Glob { .. }
                | Read::Http(_)
                | Read::Kubernetes { .. }
                | Read::TcpText { .. }
                | Read::Tree { .. }
        )
}

/// Returns whether `read` observes `path`, one of its ancestors or, with `recursive`, one of its
/// descendants.
fn touches(path: &str, read: &Read, recursive: bool) -> bool {
    match read {
        Read::Path { path: read_path, follow, .. } | Read::Details { path: read_path, follow } => {
            *follow
                || may_be_same(read_path, path)
                || is_ancestor(read_path, path)
                || (recursive && is_ancestor(path, read_path))
        }
        Read::Glob { pattern } => {
            // The prefix before the first wildcard determines where the glob searches.
            let literal_prefix = pattern.split(['*', '?', '[']).next().unwrap_or_default();
            path.starts_with(literal_prefix) || literal_prefix.starts_with(path)
        }
        Read::Tree { path: read_path, .. } => {
            read_path == path || is_ancestor(read_path, path) || is_ancestor(path, read_path)
        }
        Read::File { path: read_path, .. }
        | Read::Digest { path: read_path, .. }
        | Read::FilePart { path: read_path, .. }
        | Read::Snapshot { path: read_path } => {
            may_be_same(read_path, path) || (recursive && is_ancestor(path, read_path))
        }
        Read::Directory { path: read_path } | Read::Snapshots { dir: read_path, .. } => {
            read_path == path
                || is_ancestor(read_path, path)
                || (recursive && is_ancestor(path, read_path))
        }
        // The unit file determines whether the service exists.
        Read::Service { name } => is_unit_of(name, path),
        Read::Disk { data_dir } | Read::K3sDisk { data_dir } => {
            is_ancestor(data_dir, path) || (recursive && is_ancestor(path, data_dir))
        }
        Read::Command(_) => true,
        _ => false,
    }
}

/// Returns whether `path` may be the file of the unit `name`: a service, a timer, an init script,
/// or the template of `name@instance`.
fn is_unit_of(name: &str, path: &str) -> bool {
    let file = path.rsplit('/').next().unwrap_or(path);
    let template = name.split_inclusive('@').next().filter(|stem| stem.ends_with('@'));
    file.strip_suffix(".service") == Some(name)
        || (file == name && (name.contains('.') || path.contains("/init.d/")))
        || template.is_some_and(|stem| file.starts_with(stem))
}

fn mkdir_affects(path: &str, read: &Read) -> bool {
    match read {
        Read::Path { path: read_path, follow, .. } | Read::Details { path: read_path, follow } => {
            *follow || may_be_same(read_path, path) || is_ancestor(read_path, path)
        }
        Read::Directory { path: read_path } => read_path == path || is_ancestor(read_path, path),
        Read::Command(_) => true,
        Read::Glob { .. } | Read::Tree { .. } => touches(path, read, false),
        _ => false,
    }
}

/// Returns whether two paths may name one file, directly or through a linked directory such as
/// `/var/run`.
fn may_be_same(one: &str, other: &str) -> bool {
    one.trim_end_matches('/').rsplit('/').next() == other.trim_end_matches('/').rsplit('/').next()
}

/// Returns whether `path` is under `parent`.
fn is_ancestor(parent: &str, path: &str) -> bool {
    path.strip_prefix(parent.trim_end_matches('/')).is_some_and(|rest| rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_make_other_paths_stale() {
        let read = |path: &str| Read::Path { path: path.to_owned(), follow: false, hash: false };
        let link = Change::Link { path: "/srv/current".into(), target: "v2".into() };
        assert!(affects(&link, &read("/srv/current/app.conf")));
        assert!(!affects(&link, &read("/srv/v1")));
        let hard_link = Change::HardLink { path: "/srv/b".into(), target: "/srv/a".into() };
        assert!(affects(&hard_link, &read("/srv/a")));
        assert!(affects(&Change::Remove { path: "/run/a.pid".into() }, &read("/var/run/a.pid")));
    }

    #[test]
    fn unit_files_are_matched_to_their_units() {
        assert!(is_unit_of("backup.timer", "/etc/systemd/system/backup.timer"));
        assert!(is_unit_of("vpn@home", "/etc/systemd/system/vpn@.service"));
        assert!(is_unit_of("k3s", "/etc/init.d/k3s"));
        assert!(!is_unit_of("k3s", "/usr/local/bin/k3s"));
    }
}
