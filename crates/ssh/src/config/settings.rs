//! All supported options of one host: [`Options`], and those that only a [`crate::Route`] can
//! carry. Performs no I/O.

use super::canonical::Canonicalization;
use super::command::{CommandTemplate, Origin};
use super::option::{Options, Proxy, parse_flag, parse_proxy_command, set_if_unset, single_value};

/// The options for one host. The first value wins.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub(super) options: Options,
    /// The command, if `options.proxy` is [`Proxy::Command`].
    pub(super) proxy_command: Option<CommandTemplate>,
    pub(super) proxy_use_fdpass: Option<bool>,
    pub(super) known_hosts_command: Option<(Origin, String)>,
    pub(super) revoked_host_keys: Option<Vec<String>>,
    pub(super) bind_address: Option<String>,
    pub(super) bind_interface: Option<String>,
    pub(super) canonicalization: Canonicalization,
}

impl From<Options> for Settings {
    fn from(options: Options) -> Self {
        Self { options, ..Self::default() }
    }
}

impl Settings {
    /// Sets the option `keyword` (in lower case) as `ssh -o` does. `location` names its source in
    /// messages. A command in it is run only if it `is_trusted`.
    pub fn set(
        &mut self,
        location: &str,
        keyword: &str,
        value: &str,
        is_trusted: bool,
    ) -> Result<(), String> {
        let arguments = match keyword {
            "userknownhostsfile"
            | "globalknownhostsfile"
            | "canonicaldomains"
            | "canonicalizepermittedcnames" => {
                value.split_whitespace().map(str::to_owned).collect()
            }
            _ => vec![value.to_owned()],
        };
        self.apply(&Origin { location: location.to_owned(), is_trusted }, keyword, &arguments)
            .map_err(|reason| format!("{location}: {reason}"))
    }

    pub(super) fn apply(
        &mut self,
        origin: &Origin,
        keyword: &str,
        arguments: &[String],
    ) -> Result<(), String> {
        let value = || single_value(keyword, arguments);
        match keyword {
            "proxycommand" if self.options.proxy.is_none() => {
                let proxy = parse_proxy_command(value()?);
                if proxy == Proxy::Command {
                    let command = CommandTemplate::new("ProxyCommand", origin, value()?);
                    self.proxy_command = Some(command);
                }
                self.options.proxy = Some(proxy);
            }
            "proxyusefdpass" => {
                set_if_unset(&mut self.proxy_use_fdpass, parse_flag(keyword, value()?)?);
            }
            "knownhostscommand" => {
                set_if_unset(&mut self.known_hosts_command, (origin.clone(), value()?.to_owned()));
            }
            "revokedhostkeys" if arguments.is_empty() => {
                return Err(format!("{keyword} has no value"));
            }
            "revokedhostkeys" => set_if_unset(&mut self.revoked_host_keys, arguments.to_vec()),
            "bindaddress" => set_if_unset(&mut self.bind_address, value()?.to_owned()),
            "bindinterface" => set_if_unset(&mut self.bind_interface, value()?.to_owned()),
            _ if keyword.starts_with("canonical") => {
                self.canonicalization.set(keyword, arguments)?;
            }
            _ => self.options.set(&origin.location, keyword, arguments)?,
        }
        Ok(())
    }
}
