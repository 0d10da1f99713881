//! HTTP requests for the `url` lookup.

use std::time::Duration;

use k3sup_rs_ansible::template::UrlLookupRequest;
use rustls::ClientConfig;

/// Sends the request on a separate thread, because template rendering is synchronous.
pub(super) fn fetch(request: &UrlLookupRequest) -> Result<Vec<u8>, String> {
    let run_request = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|error| error.to_string())?.block_on(send_request(request))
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

async fn send_request(request: &UrlLookupRequest) -> Result<Vec<u8>, String> {
    let describe_error = |error: reqwest::Error| {
        // The error's message includes the URL, which may contain a password.
        let error = error.without_url();
        std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string)
    };
    let client = k3sup_rs_http::builder(tls_config(request.check_certificate)?)
        .timeout(Duration::from_secs(request.timeout))
        .user_agent(k3sup_rs_http::USER_AGENT)
        .build()
        .map_err(describe_error)?;
    let mut builder = client.get(&request.url);
    for (name, value) in &request.headers {
        builder = builder.header(name, value);
    }
    if let Some((user, password)) = &request.login {
        builder = builder.basic_auth(user, Some(password.expose()));
    }
    let response = builder.send().await.map_err(describe_error)?;
    if !response.status().is_success() {
        return Err(format!("the server responded with {}", response.status()));
    }
    response.bytes().await.map(|bytes| bytes.to_vec()).map_err(describe_error)
}

/// Builds a TLS configuration that trusts the system's root certificates.
fn tls_config(verify_certificate: bool) -> Result<ClientConfig, String> {
    if !verify_certificate {
        return Err(
            "`validate_certs=false` is not supported; add the certificate to SSL_CERT_FILE"
                .to_owned(),
        );
    }
    let (roots, _) = k3sup_rs_http::system_roots();
    let builder = k3sup_rs_http::tls_builder(roots).map_err(|error| error.to_string())?;
    Ok(builder.with_no_client_auth())
}
