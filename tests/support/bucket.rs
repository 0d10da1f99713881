//! A mock S3 server that reproduces the documented differences between Amazon, Google and
//! Backblaze. The real servers in `support::s3` are more lenient.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};

/// The ways in which the mock differs from a lenient server.
#[derive(Clone, Copy, Debug, Default)]
pub struct Quirks {
    /// Object Lock is on: objects and parts need a checksum in addition to the signature.
    pub locked: bool,
    /// Rejects Amazon's newer checksum headers, as Backblaze does.
    pub old: bool,
    /// Deletes only one object per request, as Google does.
    pub single: bool,
    /// Accepts only requests that are signed for this region.
    pub region: Option<&'static str>,
    /// Accepts only requests with this session token.
    pub session_token: Option<&'static str>,
    /// The number of initial requests that get no response.
    pub silent: usize,
    /// Uploads of parts get no response.
    pub stuck: bool,
    /// Objects can be listed, but not downloaded.
    pub unreadable: bool,
    /// Rejects all requests with this method.
    pub denied: Option<&'static str>,
}

/// A running mock server. It lives until the test process exits.
pub struct MockS3 {
    /// The address, as `host:port`.
    pub endpoint: String,
    state: Arc<Mutex<BucketState>>,
}

#[derive(Default)]
struct BucketState {
    silent: usize,
    uploads: usize,
    objects: BTreeMap<String, Vec<u8>>,
    parts: BTreeMap<(String, usize), Vec<u8>>,
    started_at: Vec<String>,
}

struct Request {
    method: String,
    path: String,
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

type Response = (u16, Vec<(&'static str, String)>, Vec<u8>);

impl MockS3 {
    /// Starts a server on an unused loopback address.
    pub fn start(quirks: Quirks) -> Self {
        let listener = TcpListener::bind((super::subnet::address(), 0)).unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let state =
            Arc::new(Mutex::new(BucketState { silent: quirks.silent, ..BucketState::default() }));
        let shared = Arc::clone(&state);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let state = Arc::clone(&shared);
                std::thread::spawn(move || serve(&client, quirks, &state));
            }
        });
        Self { endpoint, state }
    }

    /// Returns the names of all objects.
    pub fn objects(&self) -> Vec<String> {
        self.state.lock().unwrap().objects.keys().cloned().collect()
    }

    /// Returns the names of the objects that are no metadata.
    pub fn snapshots(&self) -> Vec<String> {
        self.objects().into_iter().filter(|it| !it.contains(".metadata")).collect()
    }

    /// Returns the number of multipart uploads that were neither completed nor aborted.
    pub fn unfinished(&self) -> usize {
        self.state.lock().unwrap().started_at.len()
    }
}

fn serve(client: &TcpStream, quirks: Quirks, state: &Mutex<BucketState>) -> Option<()> {
    let mut reader = BufReader::new(client.try_clone().unwrap());
    while let Some(request) = read(&mut reader) {
        let is_silent = {
            let silent = &mut state.lock().unwrap().silent;
            let is_silent = *silent > 0;
            *silent = silent.saturating_sub(1);
            is_silent || (quirks.stuck && request.query.contains_key("partNumber"))
        };
        if is_silent {
            std::thread::sleep(Duration::from_secs(60));
            return None;
        }
        let (status, headers, body) = refusal(&request, quirks)
            .unwrap_or_else(|| answer(&request, &mut state.lock().unwrap()));
        let mut head = vec![format!("HTTP/1.1 {status} X")];
        if !headers.iter().any(|(name, _)| *name == "Content-Length") {
            head.push(format!("Content-Length: {}", body.len()));
        }
        head.extend(headers.into_iter().map(|(name, value)| format!("{name}: {value}")));
        let mut client = client;
        client.write_all((head.join("\r\n") + "\r\n\r\n").as_bytes()).ok()?;
        client.write_all(&body).ok()?;
    }
    None
}

fn read(reader: &mut BufReader<TcpStream>) -> Option<Request> {
    let mut line = String::new();
    reader.read_line(&mut line).ok()?;
    let mut words = line.split(' ');
    let (method, target) = (words.next()?.to_owned(), words.next()?.to_owned());
    // A request to a proxy has an absolute URL.
    let target = target
        .split_once("://")
        .map_or(target.as_str(), |(_, rest)| &rest[rest.find('/').unwrap()..]);
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let query = query.split('&').filter(|pair| !pair.is_empty());
    let query = query.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let query = query.map(|(name, value)| (name.to_owned(), value.replace("%2F", "/"))).collect();
    let mut headers = BTreeMap::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).ok()?;
        let Some((name, value)) = line.split_once(':') else { break };
        headers.insert(name.to_lowercase(), value.trim().to_owned());
    }
    let length = headers.get("content-length").and_then(|length| length.parse().ok()).unwrap_or(0);
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    Some(Request { method, path: path.to_owned(), query, headers, body })
}

fn error(status: u16, code: &str, message: &str) -> Response {
    let text = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    (status, Vec::new(), text.into_bytes())
}

/// Returns the error response if one of the quirks rejects the request.
fn refusal(request: &Request, quirks: Quirks) -> Option<Response> {
    let has = |start: &str| request.headers.keys().find(|name| name.starts_with(start));
    if let Some(token) = quirks.session_token
        && request.headers.get("x-amz-security-token").is_none_or(|sent| sent != token)
    {
        return Some(error(403, "InvalidAccessKeyId", "The access key does not exist."));
    }
    if let Some(region) = quirks.region
        && !request.headers.get("authorization")?.contains(&format!("/{region}/s3/"))
    {
        let message = "the authorization header is malformed; the region is wrong";
        let (status, _, body) = error(400, "AuthorizationHeaderMalformed", message);
        return Some((status, vec![("x-amz-bucket-region", region.to_owned())], body));
    }
    if quirks.old
        && let Some(name) = has("x-amz-checksum-").or(has("x-amz-sdk-checksum-"))
    {
        let message = format!("Unsupported header '{name}' received for this API call.");
        return Some(error(400, "InvalidArgument", &message));
    }
    if quirks.single && request.method == "POST" && request.query.contains_key("delete") {
        return Some(error(400, "InvalidArgument", "Invalid argument."));
    }
    if quirks.unreadable && request.method == "GET" && !request.query.contains_key("list-type") {
        return Some(error(403, "AccessDenied", "Access Denied"));
    }
    if quirks.denied == Some(&request.method) {
        return Some(error(403, "AccessDenied", "Access Denied"));
    }
    if request.method != "PUT" {
        return None;
    }
    match request.headers.get("content-md5") {
        Some(said) if *said != STANDARD.encode(Md5::digest(&request.body)) => Some(error(
            400,
            "BadDigest",
            "The Content-MD5 you specified did not match what we received.",
        )),
        None if quirks.locked && has("x-amz-checksum-").is_none() => {
            let message = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put requests with Object Lock";
            Some(error(400, "InvalidRequest", message))
        }
        _ => None,
    }
}

fn answer(request: &Request, state: &mut BucketState) -> Response {
    let key =
        request.path.trim_start_matches('/').split_once('/').map_or("", |(_, key)| key).to_owned();
    let etag = |body: &[u8]| vec![("ETag", format!("\"{}\"", hex::encode(Md5::digest(body))))];
    let upload = request.query.get("uploadId").cloned();
    match (request.method.as_str(), upload) {
        ("PUT", Some(upload)) => {
            let number = request.query["partNumber"].parse().unwrap();
            let headers = etag(&request.body);
            state.parts.insert((upload, number), request.body.clone());
            (200, headers, Vec::new())
        }
        ("PUT", None) => {
            state.objects.insert(key, request.body.clone());
            (200, etag(&request.body), Vec::new())
        }
        ("POST", None) => {
            state.uploads += 1;
            let id = format!("u{}", state.uploads);
            state.started_at.push(id.clone());
            let text = format!(
                "<InitiateMultipartUploadResult><UploadId>{id}</UploadId></InitiateMultipartUploadResult>"
            );
            (200, Vec::new(), text.into_bytes())
        }
        ("POST", Some(upload)) => {
            let parts = state.parts.iter().filter(|((id, _), _)| *id == upload);
            let whole: Vec<u8> = parts.flat_map(|(_, part)| part.clone()).collect();
            state.started_at.retain(|id| *id != upload);
            state.objects.insert(key, whole);
            let text =
                "<CompleteMultipartUploadResult><ETag>x</ETag></CompleteMultipartUploadResult>";
            (200, Vec::new(), text.as_bytes().to_vec())
        }
        ("DELETE", Some(upload)) => {
            state.started_at.retain(|id| *id != upload);
            (204, Vec::new(), Vec::new())
        }
        ("DELETE", None) => {
            state.objects.remove(&key);
            (204, Vec::new(), Vec::new())
        }
        _ if key.is_empty() => list(request, state),
        (method, _) => match state.objects.get(&key) {
            None => error(404, "NoSuchKey", "The specified key does not exist."),
            Some(body) => {
                let mut headers = etag(body);
                headers.push(("Last-Modified", "Wed, 23 Dec 2026 12:00:00 GMT".to_owned()));
                headers.push(("Content-Length", body.len().to_string()));
                (200, headers, if method == "HEAD" { Vec::new() } else { body.clone() })
            }
        },
    }
}

/// Lists the objects in one folder, without those in its subfolders.
fn list(request: &Request, state: &BucketState) -> Response {
    let prefix = request.query.get("prefix").cloned().unwrap_or_default();
    let found = state
        .objects
        .iter()
        .filter(|(key, _)| key.strip_prefix(&prefix).is_some_and(|rest| !rest.contains('/')));
    let found = found.map(|(key, body)| {
        format!(
            "<Contents><Key>{key}</Key><Size>{}</Size><LastModified>2026-12-23T12:00:00.000Z</LastModified>\
             <ETag>x</ETag></Contents>",
            body.len()
        )
    });
    let text = format!("<ListBucketResult>{}</ListBucketResult>", found.collect::<String>());
    (200, Vec::new(), text.into_bytes())
}
