//! HTTP requests for the `url` lookup.

use std::path::Path;
use std::time::Duration;

use k3sup_rs_core::pki::tls;
use k3sup_rs_template::{UrlLookupRequest, UrlTransport};
use reqwest::header::LOCATION;
use reqwest::redirect::Policy;
use reqwest::{Client, Response, StatusCode, Url};
use rustls::ClientConfig;

use super::FILE_BYTES_MAX;

/// The maximum number of redirects that one lookup follows.
const REDIRECTS_MAX: usize = 10;

/// The headers that are never sent to another server than the one that the lookup names.
const CREDENTIAL_HEADERS: [&str; 3] = ["authorization", "cookie", "proxy-authorization"];

/// Sends the request on a separate thread, because template rendering is synchronous.
pub(super) fn fetch(
    request: &UrlLookupRequest,
    transport: &UrlTransport,
) -> Result<Vec<u8>, String> {
    let run_request = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|error| error.to_string())?.block_on(download(request, transport))
    };
    let result = std::thread::scope(|scope| scope.spawn(run_request).join());
    result
        .unwrap_or_else(|_| Err("the thread that sends the HTTP request panicked".to_owned()))
        .map_err(|reason| format!("{}: {reason}", without_credentials(&request.url)))
}

/// Returns the URL with any user name and password removed.
fn without_credentials(url: &str) -> String {
    let stripped = url.split_once("://").and_then(|(scheme, rest)| {
        let end = rest.find('/').unwrap_or(rest.len());
        let at_sign = rest.get(..end)?.rfind('@')?;
        Some(format!("{scheme}://{}", rest.get(at_sign + 1..)?))
    });
    stripped.unwrap_or_else(|| url.to_owned())
}

fn describe_error(error: reqwest::Error) -> String {
    // The error's message includes the URL, which may contain a password.
    k3sup_rs_http::root_cause(&error.without_url())
}

async fn download(request: &UrlLookupRequest, transport: &UrlTransport) -> Result<Vec<u8>, String> {
    let mut response = send(&client(request, transport)?, request, transport).await?;
    if !response.status().is_success() {
        return Err(format!("the server responded with {}", response.status()));
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(describe_error)? {
        body.extend_from_slice(&chunk);
        if body.len() as u64 > FILE_BYTES_MAX {
            return Err(format!("the response is larger than {FILE_BYTES_MAX} bytes"));
        }
    }
    Ok(body)
}

/// Sends the request, answers a challenge for the login and follows redirects.
async fn send(
    client: &Client,
    request: &UrlLookupRequest,
    transport: &UrlTransport,
) -> Result<Response, String> {
    let mut url = Url::parse(&request.url).map_err(|error| error.to_string())?;
    let origin = url.origin();
    let (mut sends_login, mut redirects) = (!transport.await_challenge, 0);
    while redirects <= REDIRECTS_MAX {
        let is_withheld = |name: &str| {
            let is_named = |other: &str| other.eq_ignore_ascii_case(name);
            (redirects > 0 && transport.unredirected_headers.iter().any(|other| is_named(other)))
                || (url.origin() != origin && CREDENTIAL_HEADERS.into_iter().any(is_named))
        };
        let mut builder = client.get(url.clone());
        for (name, value) in request.headers.iter().filter(|(name, _)| !is_withheld(name)) {
            builder = builder.header(name, value);
        }
        let login = request.login.as_ref().filter(|_| !is_withheld("authorization"));
        if let Some((user, password)) = login.filter(|_| sends_login) {
            builder = builder.basic_auth(user, Some(password.expose()));
        }
        let response = builder.send().await.map_err(describe_error)?;
        let location = response.headers().get(LOCATION).and_then(|location| location.to_str().ok());
        match (response.status(), location) {
            (StatusCode::UNAUTHORIZED, _) if login.is_some() && !sends_login => sends_login = true,
            (status, Some(location)) if status.is_redirection() && !transport.refuse_redirects => {
                url = url.join(location).map_err(|error| format!("bad redirect: {error}"))?;
                redirects += 1;
            }
            _ => return Ok(response),
        }
    }
    Err(format!("more than {REDIRECTS_MAX} redirects"))
}

fn client(request: &UrlLookupRequest, transport: &UrlTransport) -> Result<Client, String> {
    let tls = if request.check_certificate {
        tls_config(transport.ca_path.as_deref())?
    } else {
        ClientConfig::clone(&*tls::client_without_trust().map_err(|error| error.to_string())?)
    };
    let mut builder = k3sup_rs_http::builder(tls)
        .redirect(Policy::none())
        .timeout(Duration::from_secs(request.timeout))
        .user_agent(k3sup_rs_http::USER_AGENT);
    if transport.bypass_proxy {
        builder = builder.no_proxy();
    }
    if let Some(socket) = &transport.unix_socket {
        builder = builder.unix_socket(socket.clone());
    }
    builder.build().map_err(describe_error)
}

/// Builds a TLS configuration that trusts the certificates in `ca_path`, or else the system's.
fn tls_config(ca_path: Option<&Path>) -> Result<ClientConfig, String> {
    let roots = match ca_path {
        None => k3sup_rs_http::system_roots().0,
        Some(path) => {
            let unreadable = |reason: String| format!("`ca_path` {}: {reason}", path.display());
            let pem =
                std::fs::read_to_string(path).map_err(|error| unreadable(error.to_string()))?;
            let mut roots = rustls::RootCertStore::empty();
            roots.add_parsable_certificates(
                tls::certificates(&pem).map_err(|error| unreadable(error.to_string()))?,
            );
            roots
        }
    };
    let builder = k3sup_rs_http::tls_builder(roots).map_err(|error| error.to_string())?;
    Ok(builder.with_no_client_auth())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Read, Write};
    use std::net::TcpListener;
    use std::os::unix::net::UnixListener;

    use serde_json::json;

    use crate::control::tests::evaluate;

    /// Redirects `/moved`, asks for a login at `/private`, and otherwise echoes the headers.
    fn respond(mut stream: impl Read + Write) {
        let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
        let request = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
        let status = match request.split(' ').nth(1) {
            Some("/moved") => "302 Found\r\nLocation: /",
            Some("/private") if !request.contains("authorization") => "401 Unauthorized",
            _ => "200 OK",
        };
        let length = request.len();
        write!(
            stream,
            "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{request}"
        )
        .unwrap();
    }

    #[test]
    fn url_lookup_honours_its_options() {
        let directory = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let socket = UnixListener::bind(directory.path().join("socket")).unwrap();
        std::thread::spawn(move || listener.incoming().flatten().for_each(respond));
        std::thread::spawn(move || socket.incoming().flatten().for_each(respond));
        let fetch = |path: &str, options: &str, part: &str| {
            let common = "split_lines=false, use_proxy=false, use_netrc=false, timeout=29.5";
            evaluate(
                directory.path(),
                &format!(
                    "'{part}' in lookup('url', 'http://{address}{path}', {common}, {options})"
                ),
            )
        };
        let login = "username='a', password='b'";
        for (path, options, part, is_sent) in [
            ("/", "headers={'X-A': 1}, validate_certs=false", "x-a: 1", true),
            ("/", "http_agent='probe'", "user-agent: probe", true),
            ("/", "force=true", "cache-control: no-cache", true),
            ("/", login, "authorization", false),
            ("/private", login, "authorization: Basic YTpi", true),
            ("/", &format!("{login}, force_basic_auth=true"), "authorization: Basic YTpi", true),
            ("/moved", "headers={'X-A': 1}", "x-a", true),
            ("/moved", "headers={'X-A': 1}, unredirected_headers=['x-a']", "x-a", false),
            ("/", "unix_socket=here ~ '/socket'", "GET /", true),
        ] {
            assert_eq!(fetch(path, options, part), Ok(json!(is_sent)), "{path} {options}");
        }
        for (options, reason) in [
            ("follow_redirects='none'", "302"),
            ("unix_socket=here ~ '/missing'", "No such file"),
            ("ca_path=here ~ '/missing'", "`ca_path`"),
            ("use_gssapi=true", "not supported"),
            ("ciphers=['AES128-SHA']", "not supported"),
            ("time_out=1, errors='ignore'", "did you mean `timeout`?"),
        ] {
            let error = fetch("/moved", options, "").unwrap_err();
            assert!(error.contains(reason), "{options}: {error}");
        }
    }
}
