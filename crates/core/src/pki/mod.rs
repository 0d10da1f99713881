//! Certificates, the cluster's CAs, and tokens.
//!
//! There are three CAs, as in K3s: `server-ca` signs the certificates that clients verify (its hash
//! is in the token), `client-ca` signs client certificates, and `peer-ca` signs member
//! certificates. This module is independent of joining, the store and the network. File names under
//! `<data-dir>/server/tls` match K3s's wherever K3s has an equivalent.

pub mod authority;
pub mod files;
pub mod inspect;
pub mod policy;
pub mod rollover;
pub mod successor;
pub mod tls;
pub mod token;
pub mod tree;
mod trust;

#[cfg(test)]
mod tests;

pub use authority::{Authority, CertificatePurpose, KeyPairPem, LeafSpec};
pub use token::{Token, TokenError};
pub use tree::{TlsDirectory, TlsDirectoryError};

/// An error from creating or reading a certificate.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// Generation or signing failed.
    #[error("cannot create a certificate: {0}")]
    Make(#[from] rcgen::Error),
    /// The input is not PEM, or not a certificate.
    #[error("cannot read a certificate: {0}")]
    Read(String),
    /// The TLS library rejected the certificate.
    #[error("the TLS library rejects the certificate: {0}")]
    Tls(#[from] rustls::Error),
    /// The verifier cannot be built.
    #[error("cannot verify certificates with this CA: {0}")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    /// The clock is not set.
    #[error("server time isn't set properly: {0}")]
    Clock(String),
}
