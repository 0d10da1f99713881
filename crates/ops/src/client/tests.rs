use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_protocol::{CommandSpec, Facts, HostErrorKind, Output};

use super::*;

type Replies<T> = Result<Vec<Result<T, HostError>>, RemoteError>;

/// Gives the same replies to every read, and to every change.
struct FixedSession(Replies<ReadResult>, Replies<ChangeResult>);

impl Session for FixedSession {
    fn read(&mut self, _: Vec<Read>) -> BoxFuture<'_, Replies<ReadResult>> {
        Box::pin(std::future::ready(self.0.clone()))
    }

    fn change(&mut self, _: Vec<Change>) -> BoxFuture<'_, Replies<ChangeResult>> {
        Box::pin(std::future::ready(self.1.clone()))
    }

    fn round_trips(&self) -> u64 {
        0
    }
}

fn client(read: ReadResult, changes: Replies<ChangeResult>) -> HostClient<'static> {
    HostClient::new("s1", Box::new(FixedSession(Ok(vec![Ok(read)]), changes)))
}

#[tokio::test]
async fn a_wrong_or_missing_reply_is_neither_absence_nor_success() {
    let mut client = client(ReadResult::Idle(true), Ok(vec![Ok(ChangeResult::Ok)]));
    let path = || "/db".to_owned();
    for error in [
        client.exists(path()).await.err(),
        client.read_file(path()).await.err(),
        client.read_tail(path(), 1).await.err(),
        client.list_dir(path()).await.err(),
        client.space(path()).await.err(),
        client.verify_snapshot(path()).await.err(),
        client.lock("", "1", "restore", false).await.err(),
        client.run(CommandSpec::default()).await.err(),
        client.apply(vec![Change::ReloadUnits; 2]).await.err(),
    ] {
        assert_eq!(error.unwrap().to_string(), "s1: unexpected reply from the executor");
    }
}

#[tokio::test]
async fn a_failure_keeps_its_exit_code_and_hint() {
    let (message, hint) = (|| "why".to_owned(), || Some("remedy".to_owned()));
    let refusal = |kind| Ok(vec![Err(HostError { kind, message: message(), hint: hint() })]);
    for (reply, code) in [
        (refusal(HostErrorKind::Locked), ExitCode::Locked),
        (refusal(HostErrorKind::DiskFull), ExitCode::HostFailed),
        (Err(RemoteError::HostKey { message: message(), hint: hint() }), ExitCode::Unreachable),
        (Err(RemoteError::Become { message: message(), hint: hint() }), ExitCode::HostFailed),
    ] {
        let locked = client(ReadResult::File(None), reply).lock("", "1", "restore", false).await;
        let failure = Failure::from(locked.unwrap_err());
        assert_eq!(failure.code, code);
        assert_eq!(failure.to_string(), "error: s1: why\nhint: remedy");
    }
}

#[tokio::test]
async fn a_failed_command_reports_its_status_and_last_lines() {
    let output = Output { status: 3, stderr: "1\n2\n3\n4\n5\n6\n".into(), ..Output::default() };
    let command = CommandSpec { argv: vec!["cp".into(), "x".into()], ..CommandSpec::default() };
    let result = client(ReadResult::Output(output), Ok(Vec::new())).command_output(command).await;
    assert_eq!(result.unwrap_err().to_string(), "s1: `cp` exited with status 3: 2\n3\n4\n5\n6");
}

#[tokio::test]
async fn an_operation_on_a_borrowed_session_keeps_the_hint() {
    let denied = HostError::other("permission denied").hint("set become: true");
    let mut session = FixedSession(Ok(vec![Err(denied)]), Ok(Vec::new()));
    let failure = crate::node_token::read(&mut session, &Facts::default(), None).await.unwrap_err();
    assert_eq!(failure.to_string(), "error: permission denied\nhint: set become: true");
}
