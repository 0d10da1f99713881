use std::assert_matches;

use bytes::Bytes;
use futures::future::BoxFuture;
use k3sup_rs_core::limits::HOST_FRAME_BYTES_MAX;
use k3sup_rs_protocol::{
    Change, CommandSpec, FileContent, LockHolder, MeasureRequest, MeasureResult, Read, ReadResult,
    ServiceAction,
};
use tokio::io::DuplexStream;
use tokio::task::JoinHandle;

use super::*;

struct TestClient {
    stream: DuplexStream,
    server: JoinHandle<std::io::Result<()>>,
}

impl TestClient {
    /// Starts an executor at the other end of a pipe.
    fn new() -> Self {
        let (near, far) = tokio::io::duplex(1 << 16);
        let server = tokio::spawn(async move {
            let host = Host { lab_root: None, manager: ServiceManager::None, ..Host::detect(None) };
            let (input, output) = tokio::io::split(far);
            serve(&host, &NoNode, input, output).await
        });
        Self { stream: near, server }
    }

    async fn greeted() -> Self {
        let mut caller = Self::new();
        let welcome = caller.request(Request::Hello { protocol: PROTOCOL_VERSION }).await;
        assert_matches!(welcome, Some(Response::Welcome { protocol: PROTOCOL_VERSION, .. }));
        caller
    }

    async fn request(&mut self, request: Request) -> Option<Response> {
        let body = frame::encode(&request).unwrap();
        frame::write(&mut self.stream, &body).await.unwrap();
        frame::read(&mut self.stream).await.unwrap()
    }

    async fn change(&mut self, changes: Vec<Change>) -> Vec<Result<ChangeResult, HostError>> {
        match self.request(Request::Change(changes)).await {
            Some(Response::Changed(results)) => results,
            other => panic!("{other:?}"),
        }
    }

    async fn read(&mut self, reads: Vec<Read>) -> Vec<Result<ReadResult, HostError>> {
        match self.request(Request::Read(reads)).await {
            Some(Response::Read(results)) => results,
            other => panic!("{other:?}"),
        }
    }
}

fn command(argv: &[&str]) -> CommandSpec {
    let argv = argv.iter().map(ToString::to_string).collect();
    CommandSpec { argv, timeout_ms: 20_000, ..CommandSpec::default() }
}

#[tokio::test]
async fn read_results_keep_the_request_order() {
    let mut caller = TestClient::greeted().await;
    let reads = vec![
        Read::Command(command(&["sh", "-c", "sleep 0.3; echo slow"])),
        Read::Path { path: "/".to_owned(), follow: true, hash: false },
        Read::User { name: "root".to_owned() },
        Read::Facts,
        Read::File { path: "relative".to_owned(), bytes_max: 1 },
        Read::Service { name: "x".to_owned() },
        Read::Directory { path: "/no/such".to_owned() },
    ];
    let answers = caller.read(reads).await;
    let [slow, path, user, facts, file, service, names] = answers.as_slice() else {
        panic!("{answers:?}")
    };
    assert_matches!(slow, Ok(ReadResult::Output(output)) if output.stdout == "slow\n");
    assert_matches!(path, Ok(ReadResult::Path(Some(_))));
    assert_matches!(user, Ok(ReadResult::User(Some(_))));
    assert_matches!(facts, Ok(ReadResult::Facts(_)));
    assert!(file.is_err());
    assert_matches!(service, Ok(ReadResult::Service(facts)) if !facts.exists);
    assert_matches!(names, Ok(ReadResult::Names(None)));
}

#[tokio::test]
async fn changes_stop_at_the_first_that_fails() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let put = |path: String| Change::PutFile {
        path,
        content: FileContent::Bytes(Bytes::from_static(b"x")),
        mode: 0o600,
        owner: None,
        group: None,
        backup: false,
        validate: Vec::new(),
    };
    let mut caller = TestClient::greeted().await;
    let results =
        caller.change(vec![put(path("one")), put(path("no/dir/two")), put(path("three"))]).await;
    assert_eq!(results.len(), 2);
    assert_eq!(results[0], Ok(ChangeResult::Ok));
    assert_eq!(results[1].as_ref().unwrap_err().kind, HostErrorKind::NotFound);
    assert!(dir.path().join("one").exists() && !dir.path().join("three").exists());
}

#[tokio::test]
async fn files_that_share_their_flushes_take_effect_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let put = |name: &str, text: &'static str| Change::PutFile {
        path: path(name),
        content: FileContent::Bytes(text.into()),
        mode: 0o600,
        owner: None,
        group: None,
        backup: false,
        validate: Vec::new(),
    };
    let directory =
        |name| Change::MakeDirectory { path: path(name), mode: 0o700, owner: None, group: None };
    let mut changes = vec![put("twice", "first"), directory("many")];
    changes.extend((0..100).map(|index| put(&format!("many/{index}"), "x")));
    changes.extend([
        put("twice", "second"),
        put("gone", "x"),
        Change::Remove { path: path("gone") },
    ]);
    changes.extend([put("file", "x"), directory("file/below"), put("after", "x")]);
    let results = TestClient::greeted().await.change(changes).await;
    assert_eq!((results.len(), results.iter().position(Result::is_err)), (107, Some(106)));
    assert_eq!(std::fs::read_to_string(path("twice")).unwrap(), "second");
    let count = |name| std::fs::read_dir(path(name)).unwrap().count();
    assert_eq!((count(""), count("many")), (3, 100), "no temporary file is left");
}

#[tokio::test]
async fn a_lost_lock_stops_every_change() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("lock").to_str().unwrap().to_owned();
    let lock = |id: &str, steal| Change::Lock {
        path: path.clone(),
        holder: LockHolder { id: id.to_owned(), ..LockHolder::default() },
        ttl_ms: 60_000,
        steal,
    };
    let run = || Change::Run(command(&["true"]));
    let (mut ada, mut bob) = (TestClient::greeted().await, TestClient::greeted().await);
    assert!(ada.change(vec![lock("ada", false), run()]).await.iter().all(Result::is_ok));
    let refused = bob.change(vec![lock("bob", false), run()]).await;
    assert_eq!(refused.len(), 1);
    assert!(bob.change(vec![lock("bob", true), run()]).await.iter().all(Result::is_ok));
    let lost = ada.change(vec![run()]).await;
    assert_eq!(lost[0].as_ref().unwrap_err().kind, HostErrorKind::Locked);
    let unlock = Change::Unlock { path: path.clone(), id: "bob".to_owned() };
    assert_eq!(bob.change(vec![unlock]).await, [Ok(ChangeResult::Ok)]);
    assert_eq!(bob.change(vec![run()]).await.len(), 1);
}

#[tokio::test]
async fn protocol_mismatch_returns_our_version_and_ends_the_session() {
    let mut caller = TestClient::new();
    let answer = caller.request(Request::Hello { protocol: PROTOCOL_VERSION + 1 }).await;
    assert_matches!(answer, Some(Response::Welcome { protocol: PROTOCOL_VERSION, .. }));
    caller.server.await.unwrap().unwrap();
}

#[tokio::test]
async fn nothing_is_done_before_the_greeting() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("made").to_str().unwrap().to_owned();
    let mut caller = TestClient::new();
    let change =
        Change::MakeDirectory { path: path.clone(), mode: 0o700, owner: None, group: None };
    let answer = caller.request(Request::Change(vec![change])).await;
    assert_matches!(answer, Some(Response::Welcome { .. }));
    assert!(!std::path::Path::new(&path).exists());
}

#[tokio::test]
async fn oversized_response_is_reported_and_the_session_continues() {
    let mut caller = TestClient::greeted().await;
    // Twenty of these exceed a frame, but one does not.
    let bytes = (HOST_FRAME_BYTES_MAX / 16).to_string();
    let big = || Read::Command(command(&["head", "-c", &bytes, "/dev/zero"]));
    let answers = caller.read((0..20).map(|_| big()).collect()).await;
    assert_eq!(answers.len(), 20);
    assert!(answers.iter().all(|answer| {
        answer.as_ref().is_err_and(|error| error.kind == HostErrorKind::TooLarge)
    }));
    assert!(caller.read(vec![big()]).await[0].is_ok());
}

#[tokio::test]
async fn noise_ends_the_session_with_an_error() {
    let mut caller = TestClient::greeted().await;
    frame::write(&mut caller.stream, &frame::encode(&[0xff_u8; 32]).unwrap()).await.unwrap();
    assert!(caller.server.await.unwrap().is_err());
}

/// Stands in for the instructions about a node, which these tests do not send.
struct NoNode;

impl NodeAdmin for NoNode {
    fn read(&self, read: Read) -> BoxFuture<'_, HostResult<ReadResult>> {
        panic!("unexpected {read:?}")
    }

    fn measure<'a>(
        &self,
        _: &'a Host,
        what: MeasureRequest,
    ) -> BoxFuture<'a, HostResult<MeasureResult>> {
        panic!("unexpected {what:?}")
    }

    fn change<'a>(&self, _: &'a Host, change: Change) -> BoxFuture<'a, HostResult<ChangeResult>> {
        panic!("unexpected {change:?}")
    }

    fn before_service_action(&self, _: &str, _: ServiceAction) {}
}

#[tokio::test]
async fn the_tail_of_a_file_is_read_without_a_node() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("log"), "12345").unwrap();
    let mut caller = TestClient::greeted().await;
    for (name, bytes_max, tail) in
        [("log", 2, Some("45")), ("log", 9, Some("12345")), ("missing", 2, None)]
    {
        let path = dir.path().join(name).display().to_string();
        let replies = caller.read(vec![Read::FileTail { path, bytes_max }]).await;
        assert_eq!(replies, [Ok(ReadResult::FileTail(tail.map(Bytes::from)))]);
    }
}

#[tokio::test]
async fn only_an_empty_directory_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("full/empty")).unwrap();
    std::fs::write(dir.path().join("file"), "").unwrap();
    let mut caller = TestClient::greeted().await;
    for (name, stays) in [("full", true), ("file", true), ("full/empty", false), ("missing", false)]
    {
        let path = dir.path().join(name);
        let action = Change::RemoveEmptyDirectory { path: path.display().to_string() };
        assert_eq!(caller.change(vec![action]).await, [Ok(ChangeResult::Ok)]);
        assert_eq!(path.exists(), stays, "{name}");
    }
}
