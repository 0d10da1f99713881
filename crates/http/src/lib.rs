//! Builds every `reqwest` client of k3sup-rs.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! `reqwest` is compiled without a crypto provider, so each client needs an explicit TLS
//! configuration. Start from [`builder`] or [`direct_builder`] and add the timeouts that suit the
//! caller. Requests between built-in nodes use the node's own mutual TLS client instead.
//!
//! This crate is separate from `k3sup-rs-core` so that core does not wait for `reqwest` to compile.

mod proxies;

use std::error::Error;
use std::io;

use reqwest::ClientBuilder;
use reqwest::redirect::Policy;
use rustls::client::WantsClientCert;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore};

/// The `User-Agent` header of requests from the control node to third-party servers.
pub const USER_AGENT: &str = concat!("k3sup-rs/", env!("CARGO_PKG_VERSION"));

/// Starts a client that uses the environment's proxy and follows up to ten redirects.
pub fn builder(tls: ClientConfig) -> ClientBuilder {
    let builder = reqwest::Client::builder().tls_backend_preconfigured(tls);
    proxies::from_environment().fold(builder, ClientBuilder::proxy)
}

/// Starts an HTTP/1 client that ignores the environment's proxy and does not follow redirects.
pub fn direct_builder(tls: ClientConfig) -> ClientBuilder {
    builder(tls).http1_only().no_proxy().redirect(Policy::none())
}

/// Loads the system's root certificates, which `SSL_CERT_FILE` and `SSL_CERT_DIR` can override.
///
/// Also returns the errors from certificate sources that could not be read. The store may be empty.
pub fn system_roots() -> (RootCertStore, Vec<rustls_native_certs::Error>) {
    let loaded = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(loaded.certs);
    (roots, loaded.errors)
}

/// Starts a TLS configuration that trusts `roots` and uses the `ring` crypto provider.
pub fn tls_builder(
    roots: RootCertStore,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, rustls::Error> {
    let provider = k3sup_rs_core::pki::tls::provider();
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(roots))
}

/// Returns the message of the innermost cause. The outer messages say only that the request failed.
pub fn root_cause(error: &reqwest::Error) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

/// Returns whether the request failed because the connection was refused.
pub fn is_refused(error: &reqwest::Error) -> bool {
    causes(error)
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused)
}

fn causes(error: &reqwest::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(error.source(), |&cause| cause.source())
}
