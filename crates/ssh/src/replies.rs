//! Checks that each reply of an executor is of the kind that was requested. Callers therefore
//! cannot mistake another reply for a missing file, an empty directory or a successful command.

use k3sup_rs_protocol::{Change, ChangeResult, Read, ReadResult, Request, Response};

/// Returns whether no result in `response` is of the wrong kind. An error answers any instruction.
pub(crate) fn kinds_match(request: &Request, response: &Response) -> bool {
    match (request, response) {
        (Request::Read(reads), Response::Read(results)) => all(reads, results, answers_read),
        (Request::Change(changes), Response::Changed(results)) => {
            all(changes, results, answers_change)
        }
        _ => false,
    }
}

fn all<I, R, E>(instructions: &[I], results: &[Result<R, E>], answers: fn(&I, &R) -> bool) -> bool {
    let mut pairs = instructions.iter().zip(results);
    !pairs.any(|(instruction, result)| result.as_ref().is_ok_and(|it| !answers(instruction, it)))
}

fn answers_read(read: &Read, result: &ReadResult) -> bool {
    use ReadResult as R;
    match read {
        Read::Facts => matches!(result, R::Facts(_)),
        Read::Path { .. } => matches!(result, R::Path(_)),
        Read::File { .. } | Read::FilePart { .. } | Read::TcpText { .. } => {
            matches!(result, R::File(_))
        }
        Read::Directory { .. } | Read::Glob { .. } => matches!(result, R::Names(_)),
        Read::Command(_) => matches!(result, R::Output(_)),
        Read::Service { .. } => matches!(result, R::Service(_)),
        Read::User { .. } => matches!(result, R::User(_)),
        Read::Packages { .. } => matches!(result, R::Packages(_)),
        Read::TcpProbe { .. } => matches!(result, R::Reachable(_)),
        Read::Listener { .. } => matches!(result, R::Listener(_)),
        Read::Space { .. } => matches!(result, R::Space { .. }),
        Read::Disk { .. } | Read::K3sDisk { .. } => matches!(result, R::Disk(_)),
        Read::Cluster { .. } | Read::K3sCluster { .. } => matches!(result, R::Cluster(_)),
        Read::Ready { .. } | Read::K3sReady { .. } => matches!(result, R::Ready(_)),
        Read::Idle { .. } => matches!(result, R::Idle(_)),
        Read::ServiceLog { .. } | Read::K3sTokenHash { .. } | Read::Digest { .. } => {
            matches!(result, R::Text(_))
        }
        Read::Snapshot { .. } => matches!(result, R::Snapshot(_)),
        Read::Snapshots { .. } => matches!(result, R::Snapshots(_)),
        Read::LogEnd { .. } | Read::K3sLogEnd { .. } => matches!(result, R::LogEnd(_)),
        Read::StoreHash { .. } | Read::K3sStoreHash { .. } => matches!(result, R::StoreHash(..)),
        Read::Measure(_) => matches!(result, R::Measured(_)),
        Read::Tree { .. } => matches!(result, R::Tree(_)),
        Read::Http(_) => matches!(result, R::Http(_)),
        Read::Details { .. } => matches!(result, R::Details(_)),
        Read::Kubernetes { .. } => matches!(result, R::Kubernetes(_) | R::Ready(_) | R::Names(_)),
        Read::CredentialFiles { .. } => matches!(result, R::CredentialFiles(_)),
        Read::FileTail { .. } => matches!(result, R::FileTail(_)),
        Read::Log(_) => matches!(result, R::Log(_)),
        Read::K3sPeerUrl { .. } => matches!(result, R::PeerUrl(_)),
        Read::LoginUmask => matches!(result, R::Umask(_)),
        Read::StoredSecrets(_) => matches!(result, R::StoredSecrets(_)),
        Read::StorePage { .. } => matches!(result, R::StorePage(_)),
    }
}

fn answers_change(change: &Change, result: &ChangeResult) -> bool {
    match change {
        Change::Run(_) => matches!(result, ChangeResult::Output(_)),
        Change::Http(_) => matches!(result, ChangeResult::Http(_)),
        Change::Kubernetes { .. } => matches!(result, ChangeResult::Kubernetes(_)),
        Change::SaveK3sSnapshot { .. } => matches!(result, ChangeResult::Snapshot(_)),
        _ => matches!(result, ChangeResult::Ok | ChangeResult::Kept(_) | ChangeResult::Path(_)),
    }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::{CommandSpec, HostError};

    use super::*;

    #[test]
    fn another_reply_is_not_an_empty_directory() {
        let list = Request::Read(vec![Read::Directory { path: "/db".to_owned() }]);
        let accepts = |result| kinds_match(&list, &Response::Read(vec![result]));
        assert!(accepts(Ok(ReadResult::Names(None))));
        assert!(accepts(Err(HostError::other("input/output error"))));
        assert!(!accepts(Ok(ReadResult::File(None))));
    }

    #[test]
    fn a_command_without_an_exit_status_has_not_succeeded() {
        let run = Request::Change(vec![Change::Run(CommandSpec::default())]);
        assert!(!kinds_match(&run, &Response::Changed(vec![Ok(ChangeResult::Ok)])));
    }
}
