//! The former names of public methods.

use std::path::PathBuf;
use std::sync::Arc;

use crate::pki::rollover::TrustedCas;
use crate::pki::tls::TrustRoots;
use crate::pki::tree::Authorities;
use crate::pki::{PkiError, TlsDirectory, TlsDirectoryError};

impl TlsDirectory {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `trusted_cas`")]
    pub fn believed(&self, current: &Authorities) -> Result<TrustedCas, TlsDirectoryError> {
        self.trusted_cas(current)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `ca_bundle_path`")]
    pub fn believed_path(&self) -> PathBuf {
        self.ca_bundle_path()
    }
}

impl TrustRoots {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `from_system_store`")]
    pub fn of_this_host() -> Result<Arc<Self>, PkiError> {
        Self::from_system_store()
    }
}
