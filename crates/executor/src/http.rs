//! HTTP requests and downloads that playbooks run on a host.

use std::path::{Path, PathBuf};
use std::str::FromStr as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use k3sup_rs_core::limits::OUTPUT_BYTES_MAX;
use k3sup_rs_core::pki::tls::{ReloadableCert, certificates, client_without_verification};
use k3sup_rs_core::pki::{KeyPairPem, PkiError};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{
    Change, ChangeResult, DownloadTarget, FileContent, HostError, HostHttpResponse, HttpRequest,
};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use reqwest::{Client, Method, Response, StatusCode, Url};
use rustls::{ClientConfig, RootCertStore};
use sha2::Digest as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::files;
use crate::files::Digester;
use crate::serve::blocking;

/// The maximum number of redirects, the same as in Python's `urllib`.
const REDIRECTS_MAX: usize = 10;

/// The timeout for requests that do not specify one.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// The maximum length of a server's greeting to read, in bytes.
const GREETING_BYTES_MAX: usize = 64 * 1024;

/// The size up to which a body that is saved to a file is also returned, in bytes. It keeps large
/// downloads from being copied to the control node.
const SAVED_BODY_BYTES_MAX: u64 = 1024 * 1024;

/// Sends `request`. If no response arrives, the result has status -1 instead of being an error.
pub async fn send(request: &HttpRequest) -> HostResult<HostHttpResponse> {
    let started_at = Instant::now();
    let elapsed_ms = || u64::try_from(started_at.elapsed().as_millis()).unwrap_or(u64::MAX);
    let response = match send_following_redirects(request).await {
        Ok(response) => response,
        Err(reason) => {
            let url = request.url.clone();
            return Ok(HostHttpResponse {
                status: -1,
                reason,
                url,
                took_ms: elapsed_ms(),
                ..HostHttpResponse::default()
            });
        }
    };
    let status = response.status();
    let phrase = response.extensions().get::<hyper::ext::ReasonPhrase>();
    let phrase = phrase.map(|phrase| String::from_utf8_lossy(phrase.as_bytes()).into_owned());
    let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let mut host_response = HostHttpResponse {
        status: status.as_u16().into(),
        reason: phrase.or(status.canonical_reason().map(str::to_owned)).unwrap_or_default(),
        url: response.url().to_string(),
        headers: response
            .headers()
            .iter()
            .map(|(name, value)| (name.as_str().to_owned(), text(value)))
            .collect(),
        ..HostHttpResponse::default()
    };
    match destination(request, status, &host_response).await? {
        Some((save, path)) => save_response(response, save, path, &mut host_response).await?,
        None => host_response.body = body(response).await?,
    }
    if let Some(save) = &request.save {
        let path = host_response.path.clone().unwrap_or_else(|| save.path.clone());
        host_response.file = blocking(move || files::stat(&path, true, false)).await?.map(Box::new);
    }
    host_response.took_ms = elapsed_ms();
    Ok(host_response)
}

/// Sends `request`, follows redirects and returns the final response. `request.follow` selects the
/// redirects to follow (`all`, or `safe` for GET and HEAD only), and the headers named in
/// `request.first_only` are not sent after a redirect.
async fn send_following_redirects(request: &HttpRequest) -> Result<Response, String> {
    let mut url = Url::parse(&request.url).map_err(|error| format!("{}: {error}", request.url))?;
    let mut method = Method::from_str(&request.method).map_err(|error| error.to_string())?;
    let mut headers = HeaderMap::new();
    for (name, value) in &request.headers {
        let name = HeaderName::from_str(name).map_err(|error| format!("header {name}: {error}"))?;
        let value =
            HeaderValue::from_str(value).map_err(|error| format!("header {name}: {error}"))?;
        headers.append(name, value);
    }
    let mut body = request.body.clone();
    for _ in 0..=REDIRECTS_MAX {
        let mut builder = build_client(request, &url)?.request(method.clone(), url.clone());
        builder = builder.headers(headers.clone());
        if let Some(body) = &body {
            builder = builder.body(body.clone());
        }
        let response = send_with_retry(builder).await.map_err(|error| root_cause(&error))?;
        let location = response.headers().get("location").and_then(|value| value.to_str().ok());
        let next = location.and_then(|location| url.join(location).ok());
        let is_safe_method = matches!(method, Method::GET | Method::HEAD);
        let follows = match request.follow.as_str() {
            "all" => true,
            "safe" => is_safe_method,
            _ => false,
        };
        let is_redirect = matches!(response.status().as_u16(), 301..=303 | 307 | 308);
        let (Some(next), true, true) = (next, follows, is_redirect) else {
            return Ok(response);
        };
        if !is_safe_method && !matches!(response.status().as_u16(), 307 | 308) {
            method = Method::GET;
            body = None;
            headers.remove("content-type");
            headers.remove("content-length");
        }
        // Do not send one server's credentials to another.
        if next.host_str() != url.host_str()
            || next.port_or_known_default() != url.port_or_known_default()
        {
            headers.remove("authorization");
            headers.remove("cookie");
        }
        for name in &request.first_only {
            headers.remove(name.to_lowercase());
        }
        url = next;
    }
    Err(format!("{} redirected more than {REDIRECTS_MAX} times", request.url))
}

/// Sends `request`, retrying briefly while the connection is refused. Playbooks often query a
/// service right after starting it, which works in Ansible only because of its longer delay between
/// tasks.
async fn send_with_retry(request: reqwest::RequestBuilder) -> reqwest::Result<Response> {
    const TRIES: usize = 20;
    for copy in std::iter::from_fn(|| request.try_clone()).take(TRIES) {
        match copy.send().await {
            Err(error) if error.is_connect() && k3sup_rs_http::is_refused(&error) => {}
            result => return result,
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    request.send().await
}

/// Returns the root cause of `error`. The top-level message says only that the request failed.
fn root_cause(error: &reqwest::Error) -> String {
    if error.is_timeout() { "timed out".to_owned() } else { k3sup_rs_http::root_cause(error) }
}

fn build_client(request: &HttpRequest, url: &Url) -> Result<Client, String> {
    let limit = match request.timeout_ms {
        0 => TIMEOUT_DEFAULT,
        millis => Duration::from_millis(millis),
    };
    let mut builder = k3sup_rs_http::direct_builder(tls_config(request, url.scheme() == "https")?)
        .connect_timeout(limit)
        .read_timeout(limit);
    if let Some(path) = &request.unix_socket {
        builder = builder.unix_socket(PathBuf::from(path));
    } else if let Some(proxy) = proxy(request, url) {
        builder = builder.proxy(proxy?);
    }
    builder.build().map_err(|error| root_cause(&error))
}

/// Returns the proxy that the environment configures for `url`.
fn proxy(request: &HttpRequest, url: &Url) -> Option<Result<reqwest::Proxy, String>> {
    let env_var = |name: &str| {
        let request_var = request.env.iter().find(|(env_var, _)| env_var == name);
        request_var.map(|(_, value)| value.clone()).or_else(|| std::env::var(name).ok())
    };
    let env_var_any_case = |name: &str| env_var(name).or_else(|| env_var(&name.to_uppercase()));
    let proxy = env_var_any_case(&format!("{}_proxy", url.scheme()))
        .or_else(|| env_var_any_case("all_proxy"));
    let proxy = proxy.filter(|proxy| request.use_proxy && !proxy.is_empty())?;
    let proxy = if proxy.contains("://") { proxy } else { format!("http://{proxy}") };
    let no_proxy =
        env_var_any_case("no_proxy").and_then(|names| reqwest::NoProxy::from_string(&names));
    let result = reqwest::Proxy::all(&proxy).map(|proxy| proxy.no_proxy(no_proxy));
    Some(result.map_err(|error| format!("invalid proxy {proxy}: {}", root_cause(&error))))
}

/// Builds a TLS configuration that trusts the host's root certificates and the CAs that the task
/// specifies.
fn tls_config(request: &HttpRequest, needs_system_roots: bool) -> Result<ClientConfig, String> {
    let mut roots =
        if needs_system_roots { k3sup_rs_http::system_roots().0 } else { RootCertStore::empty() };
    let read = |path: &str| {
        std::fs::read_to_string(path).map_err(|error| format!("cannot read {path}: {error}"))
    };
    let to_message = |error: PkiError| error.to_string();
    if let Some(path) = &request.ca_path {
        roots.add_parsable_certificates(certificates(&read(path)?).map_err(to_message)?);
    }
    let client_cert = match &request.client_cert {
        Some((certificate, key)) => {
            let key = Secret::new(read(key.as_ref().unwrap_or(certificate))?);
            let pair = KeyPairPem { certificate: read(certificate)?, key };
            Some(ReloadableCert::new(&pair).map_err(to_message)?)
        }
        None => None,
    };
    if request.insecure {
        let config = client_without_verification(client_cert, &[]).map_err(to_message)?;
        return Ok(Arc::unwrap_or_clone(config));
    }
    let builder = k3sup_rs_http::tls_builder(roots).map_err(|error| error.to_string())?;
    Ok(match client_cert {
        Some(client_cert) => builder.with_client_cert_resolver(client_cert),
        None => builder.with_no_client_auth(),
    })
}

async fn body(mut response: Response) -> HostResult<Bytes> {
    let mut body = Vec::new();
    let url = response.url().to_string();
    while let Some(chunk) =
        response.chunk().await.map_err(|error| truncated_response_error(&url, &error))?
    {
        if body.len() + chunk.len() > OUTPUT_BYTES_MAX {
            let message = format!("the response is larger than {OUTPUT_BYTES_MAX} bytes");
            return Err(HostError::other(message).hint("set `dest` to save the response to a file"));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Bytes::from(body))
}

fn truncated_response_error(url: &str, error: &reqwest::Error) -> HostError {
    HostError::other(format!("{url}: the response ended prematurely: {}", root_cause(error)))
}

/// Returns the path at which the body of `response` is saved, if it is. Only a response that carries
/// the requested content replaces an existing file.
async fn destination<'a>(
    request: &'a HttpRequest,
    status: StatusCode,
    response: &HostHttpResponse,
) -> HostResult<Option<(&'a DownloadTarget, String)>> {
    let save = request.save.as_ref().filter(|save| save.statuses.contains(&status.as_u16()));
    let Some(save) = save.filter(|_| status != StatusCode::NOT_MODIFIED) else { return Ok(None) };
    let path = match save.path.strip_suffix('/') {
        Some(directory) => format!("{directory}/{}", file_name(response)),
        None => save.path.clone(),
    };
    let has_content = match status {
        _ if request.method == "HEAD" => false,
        StatusCode::NO_CONTENT | StatusCode::RESET_CONTENT => false,
        StatusCode::PARTIAL_CONTENT => header(&request.headers, "range").is_some(),
        _ => status.is_success(),
    };
    let stat_error = |error: std::io::Error| HostError::io("stat", &path, &error);
    if !has_content && tokio::fs::try_exists(&path).await.map_err(stat_error)? {
        return Ok(None);
    }
    if header(&request.headers, "accept-encoding") == Some("identity")
        && header(&response.headers, "content-encoding") == Some("gzip")
    {
        let message = format!("{}: the response is gzip-encoded, and was not saved", response.url);
        return Err(HostError::other(message).hint("set `decompress: false` to save it as it is"));
    }
    Ok(Some((save, path)))
}

fn header<'a>(headers: &'a [(String, String)], name: &str) -> Option<&'a str> {
    headers.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
}

/// Saves the response body at `path`.
async fn save_response(
    response: Response,
    save: &DownloadTarget,
    path: String,
    host_response: &mut HostHttpResponse,
) -> HostResult<()> {
    let destination = files::absolute(&path)?.to_owned();
    let temporary = files::temporary_beside(&destination)?;
    let result = download(response, save, host_response, &destination, &temporary).await;
    // The temporary file has either been copied or is not needed.
    let _ = tokio::fs::remove_file(&temporary).await;
    host_response.path = Some(path);
    result
}

async fn download(
    mut response: Response,
    save: &DownloadTarget,
    host_response: &mut HostHttpResponse,
    path: &Path,
    temporary: &Path,
) -> HostResult<()> {
    let write_error = |error: std::io::Error| HostError::io("write", path.display(), &error);
    let mut options = tokio::fs::OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(temporary)
        .await
        .map_err(write_error)?;
    let (mut sha1, mut sha256) = (sha1::Sha1::default(), sha2::Sha256::default());
    let mut md5 = Digester::for_algorithm("md5")?;
    let mut expected_digest = match &save.digest {
        Some((algorithm, hash)) => Some((Digester::for_algorithm(algorithm)?, hash)),
        None => None,
    };
    let mut body = Vec::new();
    while let Some(chunk) = response
        .chunk()
        .await
        .map_err(|error| truncated_response_error(&host_response.url, &error))?
    {
        md5.update(&chunk);
        sha1.update(&chunk);
        sha256.update(&chunk);
        if let Some((digester, _)) = &mut expected_digest {
            digester.update(&chunk);
        }
        host_response.size += chunk.len() as u64;
        if host_response.size <= SAVED_BODY_BYTES_MAX {
            body.extend_from_slice(&chunk);
        } else {
            body.clear();
        }
        file.write_all(&chunk).await.map_err(write_error)?;
    }
    file.flush().await.map_err(write_error)?;
    drop(file);
    if let Some((digester, hash)) = expected_digest {
        let actual = digester.finish();
        if actual != *hash {
            let message = format!(
                "the checksum of {} is {actual}, not {hash}: the download was discarded",
                host_response.url
            );
            return Err(HostError::other(message));
        }
    }
    host_response.body = body.into();
    host_response.md5 = Some(md5.finish());
    host_response.sha1 = Some(hex::encode(sha1.finalize()));
    let sha256 = hex::encode(sha256.finalize());
    let destination = path.to_string_lossy().into_owned();
    let existing = blocking({
        let destination = destination.clone();
        move || files::stat(&destination, true, true)
    })
    .await?;
    if existing.as_ref().is_some_and(|existing| existing.sha256.as_ref() == Some(&sha256)) {
        return Ok(());
    }
    host_response.changed = true;
    let put = Change::PutFile {
        path: destination,
        content: FileContent::CopyOf { path: temporary.to_string_lossy().into_owned(), sha256 },
        mode: save.mode.or(existing.as_ref().map(|existing| existing.mode)).unwrap_or(0o644),
        owner: save.owner.clone(),
        group: save.group.clone(),
        backup: save.backup && existing.is_some(),
        validate: Vec::new(),
    };
    if let ChangeResult::Kept(backup) =
        files::put(put, &mut None, &files::HashCache::default()).await?
    {
        host_response.backup = Some(backup);
    }
    Ok(())
}

/// Returns the file name from `Content-Disposition`, or else the last segment of the URL.
fn file_name(host_response: &HostHttpResponse) -> String {
    let header = header(&host_response.headers, "content-disposition");
    let header_file_name =
        header.and_then(|value| value.split_once("filename=")).map(|(_, name)| {
            name.split(';').next().unwrap_or_default().trim().trim_matches('"').to_owned()
        });
    let url = host_response.url.split(['?', '#']).next().unwrap_or_default();
    // Keep only the last path component, so that the name cannot escape the directory.
    let name = header_file_name.unwrap_or_else(|| url.to_owned());
    match name.rsplit('/').next() {
        Some("" | "." | "..") | None => "index.html".to_owned(),
        Some(name) => name.to_owned(),
    }
}

/// Returns the greeting that the server at `host` and `port` sends on connection, or `None` if the
/// connection fails.
pub(crate) async fn greeting(host: &str, port: u16, limit: Duration) -> Option<Bytes> {
    let mut stream = timeout(limit, TcpStream::connect((host, port))).await.ok()?.ok()?;
    let mut received = Vec::new();
    let mut chunk = vec![0; 4096];
    let listen = async {
        while let Ok(length @ 1..) = stream.read(&mut chunk).await {
            received.extend_from_slice(chunk.get(..length).unwrap_or_default());
            if received.len() >= GREETING_BYTES_MAX {
                break;
            }
        }
    };
    // On timeout, use the data received so far.
    let _ = timeout(limit, listen).await;
    Some(Bytes::from(received))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a server that replies to each request with the next of `answers`. Returns its address
    /// and a task that yields the received requests.
    async fn server(answers: &[&str]) -> (String, tokio::task::JoinHandle<Vec<String>>) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let answers: Vec<String> = answers.iter().copied().map(str::to_owned).collect();
        let serving = tokio::spawn(async move {
            let mut requests = Vec::new();
            for answer in answers {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut bytes = vec![0; 16 * 1024];
                let length = stream.read(&mut bytes).await.unwrap();
                requests.push(String::from_utf8_lossy(&bytes[..length]).into_owned());
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
            requests
        });
        (address, serving)
    }

    fn get(url: String) -> HttpRequest {
        HttpRequest {
            url,
            method: "GET".into(),
            follow: "all".into(),
            timeout_ms: 20_000,
            ..HttpRequest::default()
        }
    }

    const HELLO: &str = "HTTP/1.1 200 OK\r\ncontent-length: 6\r\nconnection: close\r\n\r\nhello\n";

    #[tokio::test]
    async fn redirect_is_followed() {
        let (address, serving) = server(&[
            "HTTP/1.1 302 Found\r\nlocation: /new\r\ncontent-length: 0\r\nconnection: close\r\n\r\n",
            HELLO,
        ])
        .await;
        let answer = send(&get(format!("{address}/old"))).await.unwrap();
        assert_eq!((answer.status, &answer.body[..]), (200, &b"hello\n"[..]));
        assert_eq!(answer.url, format!("{address}/new"));
        assert!(serving.await.unwrap()[1].starts_with("GET /new"));
    }

    #[tokio::test]
    async fn refused_connection_is_retried() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let request = get(format!("http://{}", socket.local_addr().unwrap()));
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(300)).await;
            let (mut stream, _) = socket.listen(1).unwrap().accept().await.unwrap();
            assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
            stream.write_all(HELLO.as_bytes()).await.unwrap();
        });
        assert_eq!(send(&request).await.unwrap().status, 200);
    }

    #[tokio::test]
    async fn a_file_is_kept_only_with_the_right_checksum() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tool");
        let sha1 = "f572d396fae9206628714fb2ce00f72e94f2258f";
        for (hash, is_saved) in [("00", false), (sha1, true)] {
            let (address, serving) = server(&[HELLO]).await;
            let mut request = get(address);
            let digest = Some(("sha1".to_owned(), hash.to_owned()));
            let path = path.to_str().unwrap().to_owned();
            request.save = Some(DownloadTarget {
                path,
                digest,
                statuses: vec![200],
                ..DownloadTarget::default()
            });
            let answer = send(&request).await;
            assert_eq!(answer.is_ok(), is_saved, "{answer:?}");
            serving.await.unwrap();
        }
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "hello\n");
        assert_eq!(
            std::fs::read_dir(directory.path()).unwrap().count(),
            1,
            "no temporary file remains"
        );
    }

    #[tokio::test]
    async fn only_the_requested_content_replaces_a_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tool");
        let (plain, range) = (("Accept-Encoding", "identity"), ("Range", "bytes=0-2"));
        for (method, (name, value), head, before, after) in [
            ("GET", plain, "200 OK", Some("good"), Some("new")),
            ("GET", range, "206 Partial", Some("good"), Some("new")),
            ("GET", plain, "404 Not Found", None, Some("new")),
            ("GET", plain, "304 Not Modified", None, None),
            ("GET", plain, "304 Not Modified", Some("good"), Some("good")),
            ("GET", plain, "204 No Content", Some("good"), Some("good")),
            ("GET", plain, "206 Partial", Some("good"), Some("good")),
            ("GET", plain, "302 Found", Some("good"), Some("good")),
            ("GET", plain, "404 Not Found", Some("good"), Some("good")),
            ("GET", plain, "200 OK\r\ncontent-length: 9", Some("good"), Some("good")),
            ("GET", plain, "200 OK\r\ntransfer-encoding: chunked", Some("good"), Some("good")),
            ("GET", plain, "200 OK\r\ncontent-encoding: gzip", Some("good"), Some("good")),
            ("HEAD", plain, "200 OK", Some("good"), Some("good")),
        ] {
            match before {
                Some(text) => std::fs::write(&path, text).unwrap(),
                None => std::fs::remove_file(&path).unwrap(),
            }
            let (address, serving) = server(&[&format!("HTTP/1.1 {head}\r\n\r\nnew")]).await;
            let request = HttpRequest {
                method: method.into(),
                headers: vec![(name.into(), value.into())],
                save: Some(DownloadTarget {
                    path: format!("{}/", directory.path().display()),
                    statuses: vec![200, 204, 206, 302, 304, 404],
                    ..DownloadTarget::default()
                }),
                ..get(format!("{address}/tool"))
            };
            // The responses with a header are those that cannot be used.
            assert_eq!(send(&request).await.is_err(), head.contains(':'), "{head}");
            serving.await.unwrap();
            assert_eq!(std::fs::read_to_string(&path).ok().as_deref(), after, "{method} {head}");
        }
    }

    #[tokio::test]
    async fn connection_failure_has_status_minus_one() {
        // The socket holds the port, but does not listen.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        let answer = send(&get(format!("http://{address}"))).await.unwrap();
        assert_eq!(answer.status, -1);
        assert!(answer.reason.contains("refused"), "{}", answer.reason);
    }
}
