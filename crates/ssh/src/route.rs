//! The settings of a connection that go beyond the address and the login.

use crate::hostkey::sources::KeySources;
use crate::ssh::proxy::ProxyCommand;
use crate::ssh::source::Source;

/// How the server of an [`SshTarget`](crate::SshTarget) is reached and verified, as
/// [`SshConfig::route`](crate::config::SshConfig::route) determines it. The default adds nothing to
/// the target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Route {
    pub(crate) proxy: Option<ProxyCommand>,
    pub(crate) source: Option<Source>,
    pub(crate) key_sources: KeySources,
    /// The route to the target's jump host, unless it is the default.
    pub(crate) via: Option<Box<Route>>,
}
