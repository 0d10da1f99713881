//! A small S3 that behaves as a service does where services differ: what Amazon, Google and Backblaze document,
//! and what their users ran into. `support::s3` has real servers, which are more lenient.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};

/// How a service differs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Manner {
    /// Object Lock: no object and no part without a checksum, which is more than the signature's.
    pub locked: bool,
    /// Knows none of Amazon's newer checksum headers: Backblaze.
    pub old: bool,
    /// Removes one object at a time: Google.
    pub single: bool,
    /// Takes only what is signed for this region.
    pub region: Option<&'static str>,
    /// So many requests get no answer.
    pub silent: usize,
    /// No part gets an answer.
    pub stuck: bool,
}

/// A running one. It ends with the test.
pub struct Service {
    /// `host:port`.
    pub endpoint: String,
    held: Arc<Mutex<Held>>,
}

#[derive(Default)]
struct Held {
    silent: usize,
    uploads: usize,
    objects: BTreeMap<String, Vec<u8>>,
    parts: BTreeMap<(String, usize), Vec<u8>>,
    begun: Vec<String>,
}

struct Request {
    method: String,
    path: String,
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

type Answer = (u16, Vec<(&'static str, String)>, Vec<u8>);

impl Service {
    /// Starts one on a loopback address.
    pub fn start(manner: Manner) -> Self {
        let listener = TcpListener::bind((super::subnet::address(), 0)).unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let held = Arc::new(Mutex::new(Held { silent: manner.silent, ..Held::default() }));
        let shared = Arc::clone(&held);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let held = Arc::clone(&shared);
                std::thread::spawn(move || serve(&client, manner, &held));
            }
        });
        Self { endpoint, held }
    }

    /// Names of all objects.
    pub fn objects(&self) -> Vec<String> {
        self.held.lock().unwrap().objects.keys().cloned().collect()
    }

    /// How many uploads were begun, and neither finished nor aborted.
    pub fn unfinished(&self) -> usize {
        self.held.lock().unwrap().begun.len()
    }
}

fn serve(client: &TcpStream, manner: Manner, held: &Mutex<Held>) -> Option<()> {
    let mut reader = BufReader::new(client.try_clone().unwrap());
    while let Some(request) = read(&mut reader) {
        let is_silent = {
            let silent = &mut held.lock().unwrap().silent;
            let is_silent = *silent > 0;
            *silent = silent.saturating_sub(1);
            is_silent || (manner.stuck && request.query.contains_key("partNumber"))
        };
        if is_silent {
            std::thread::sleep(Duration::from_secs(60));
            return None;
        }
        let (status, headers, body) = refusal(&request, manner)
            .unwrap_or_else(|| answer(&request, &mut held.lock().unwrap()));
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
    // A proxy is asked for a whole URL.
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

fn error(status: u16, code: &str, message: &str) -> Answer {
    let text = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    (status, Vec::new(), text.into_bytes())
}

/// What the service's manner says against a request.
fn refusal(request: &Request, manner: Manner) -> Option<Answer> {
    let has = |start: &str| request.headers.keys().find(|name| name.starts_with(start));
    if let Some(region) = manner.region
        && !request.headers.get("authorization")?.contains(&format!("/{region}/s3/"))
    {
        let message = "the authorization header is malformed; the region is wrong";
        let (status, _, body) = error(400, "AuthorizationHeaderMalformed", message);
        return Some((status, vec![("x-amz-bucket-region", region.to_owned())], body));
    }
    if manner.old
        && let Some(name) = has("x-amz-checksum-").or(has("x-amz-sdk-checksum-"))
    {
        let message = format!("Unsupported header '{name}' received for this API call.");
        return Some(error(400, "InvalidArgument", &message));
    }
    if manner.single && request.method == "POST" && request.query.contains_key("delete") {
        return Some(error(400, "InvalidArgument", "Invalid argument."));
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
        None if manner.locked && has("x-amz-checksum-").is_none() => {
            let message = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put requests with Object Lock";
            Some(error(400, "InvalidRequest", message))
        }
        _ => None,
    }
}

fn answer(request: &Request, held: &mut Held) -> Answer {
    let key =
        request.path.trim_start_matches('/').split_once('/').map_or("", |(_, key)| key).to_owned();
    let etag = |body: &[u8]| vec![("ETag", format!("\"{}\"", hex::encode(Md5::digest(body))))];
    let upload = request.query.get("uploadId").cloned();
    match (request.method.as_str(), upload) {
        ("PUT", Some(upload)) => {
            let number = request.query["partNumber"].parse().unwrap();
            let headers = etag(&request.body);
            held.parts.insert((upload, number), request.body.clone());
            (200, headers, Vec::new())
        }
        ("PUT", None) => {
            held.objects.insert(key, request.body.clone());
            (200, etag(&request.body), Vec::new())
        }
        ("POST", None) => {
            held.uploads += 1;
            let id = format!("u{}", held.uploads);
            held.begun.push(id.clone());
            let text = format!(
                "<InitiateMultipartUploadResult><UploadId>{id}</UploadId></InitiateMultipartUploadResult>"
            );
            (200, Vec::new(), text.into_bytes())
        }
        ("POST", Some(upload)) => {
            let parts = held.parts.iter().filter(|((id, _), _)| *id == upload);
            let whole: Vec<u8> = parts.flat_map(|(_, part)| part.clone()).collect();
            held.begun.retain(|id| *id != upload);
            held.objects.insert(key, whole);
            let text =
                "<CompleteMultipartUploadResult><ETag>x</ETag></CompleteMultipartUploadResult>";
            (200, Vec::new(), text.as_bytes().to_vec())
        }
        ("DELETE", Some(upload)) => {
            held.begun.retain(|id| *id != upload);
            (204, Vec::new(), Vec::new())
        }
        ("DELETE", None) => {
            held.objects.remove(&key);
            (204, Vec::new(), Vec::new())
        }
        _ if key.is_empty() => list(request, held),
        (method, _) => match held.objects.get(&key) {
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

/// The objects of one folder, without those below it.
fn list(request: &Request, held: &Held) -> Answer {
    let prefix = request.query.get("prefix").cloned().unwrap_or_default();
    let found = held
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
