//! Evaluates the configuration for one host, applying `Host` and `Match` blocks. The first value
//! wins.

use std::net::IpAddr;

use ipnet::IpNet;

use super::command::{CommandTemplate, Origin, openssh_release};
use super::read::{ConfigDirective, ConfigLine};
use super::tokens::{TokenValues, expand};
use super::{Proxy, Settings, SshConfig};
use crate::wildcard;

/// Returns the host name and options for `original_host`, starting from the options in `overrides`.
pub(super) fn resolve(
    config: &SshConfig,
    original_host: &str,
    overrides: Settings,
) -> Result<(String, Settings), String> {
    let mut resolver = ConfigResolver {
        config,
        original_host,
        host: original_host.to_owned(),
        settings: overrides,
        is_final_pass: false,
        final_pass_requested: false,
    };
    resolver.apply_files(&config.files)?;
    let mut host = resolver.host_name()?;
    // The zone of an IPv6 address is case-sensitive.
    if !host.contains(':') {
        host.make_ascii_lowercase();
    }
    let Settings { options, canonicalization, .. } = &resolver.settings;
    let has_proxy = !matches!(options.proxy, None | Some(Proxy::Direct));
    resolver.host = canonicalization.name(&host, has_proxy, |it| canonicalization.look_up(it))?;
    if resolver.final_pass_requested || canonicalization.is_on() {
        // The second pass uses the resolved host name, for options that are still unset.
        resolver.is_final_pass = true;
        resolver.settings.options.host_name = Some(resolver.host.replace('%', "%%"));
        resolver.apply_files(&config.files)?;
    }
    Ok((resolver.host, resolver.settings))
}

struct ConfigResolver<'a> {
    config: &'a SshConfig,
    original_host: &'a str,
    host: String,
    settings: Settings,
    is_final_pass: bool,
    final_pass_requested: bool,
}

impl ConfigResolver<'_> {
    fn apply_files(&mut self, files: &[Vec<ConfigLine>]) -> Result<(), String> {
        files.iter().try_for_each(|lines| self.apply_lines(lines, true))
    }

    /// Applies `lines`. If `active` is false, none of them apply, including those before the first
    /// `Host`.
    fn apply_lines(&mut self, lines: &[ConfigLine], active: bool) -> Result<(), String> {
        let mut applies = active;
        for line in lines {
            let with_location = |reason: String| format!("{}: {reason}", line.location);
            match &line.directive {
                ConfigDirective::Host(patterns) => {
                    let patterns = patterns.iter().map(String::as_str);
                    applies = active && wildcard::list_matches(patterns, &self.host);
                }
                ConfigDirective::Match(words) => {
                    // `Match final` requests the final pass even from a file that is included for
                    // other hosts.
                    self.final_pass_requested |=
                        words.first().is_some_and(|word| word.eq_ignore_ascii_case("final"));
                    applies = active && self.matches_all(line, words)?;
                }
                ConfigDirective::Include(files) => {
                    for file in files {
                        self.apply_lines(file, applies)?;
                    }
                }
                ConfigDirective::Option(keyword, arguments) if applies => {
                    let origin = self.origin(line);
                    self.settings.apply(&origin, keyword, arguments).map_err(with_location)?;
                }
                ConfigDirective::Option(..) => {}
            }
        }
        Ok(())
    }

    fn origin(&self, line: &ConfigLine) -> Origin {
        Origin { location: line.location.clone(), is_trusted: self.config.is_trusted }
    }

    /// Returns the host name according to the options so far.
    fn host_name(&self) -> Result<String, String> {
        let Some(name) = &self.settings.options.host_name else { return Ok(self.host.clone()) };
        let expanded = expand(name, |token| (token == 'h').then(|| self.host.clone()));
        expanded.map_err(|reason| format!("HostName {name}: {reason}"))
    }

    fn matches_all(&mut self, line: &ConfigLine, words: &[String]) -> Result<bool, String> {
        let with_location = |reason: String| format!("{}: {reason}", line.location);
        let mut holds = true;
        let mut words = words.iter().map(String::as_str);
        let Some(mut word) = words.next() else {
            return Err(with_location("Match has no condition".to_owned()));
        };
        loop {
            let (condition, value) = match word.split_once('=') {
                Some((condition, value)) => (condition, Some(value)),
                None => (word, None),
            };
            let (condition, expected) = match condition.strip_prefix('!') {
                Some(condition) => (condition, false),
                None => (condition, true),
            };
            let condition = condition.to_ascii_lowercase();
            let matched = match condition.as_str() {
                "all" => true,
                // `canonical` matches in the final pass, but does not request one.
                "canonical" => self.is_final_pass,
                "final" => {
                    self.final_pass_requested = true;
                    self.is_final_pass
                }
                _ => {
                    let value = value.or_else(|| words.next());
                    let value = value
                        .ok_or_else(|| with_location(format!("Match {condition} has no value")))?;
                    // Once an earlier condition has failed, later ones are not evaluated and need
                    // not be supported.
                    holds
                        && if condition == "exec" {
                            self.command_succeeds(line, value)?
                        } else {
                            self.matches_condition(&condition, value).map_err(with_location)?
                        }
                }
            };
            holds &= matched == expected;
            match words.next() {
                Some(next) => word = next,
                None => return Ok(holds),
            }
        }
    }

    fn command_succeeds(&self, line: &ConfigLine, command: &str) -> Result<bool, String> {
        let (host, options) = (self.host_name()?, &self.settings.options);
        let tokens = TokenValues {
            // Only here does OpenSSH fall back to the resolved name.
            key_name: options.host_key_alias.as_ref().unwrap_or(&host),
            ..TokenValues::new(&self.config.local_user, self.original_host, &host, options)
        };
        CommandTemplate::new("Match exec", &self.origin(line), command).succeeds(&tokens)
    }

    fn matches_condition(&self, condition: &str, value: &str) -> Result<bool, String> {
        let lower = value.to_ascii_lowercase();
        let matches_patterns =
            |patterns: &str, text: &str| wildcard::list_matches(patterns.split(','), text);
        match condition {
            "host" => Ok(matches_patterns(&lower, &self.host_name()?.to_ascii_lowercase())),
            "originalhost" => {
                Ok(matches_patterns(&lower, &self.original_host.to_ascii_lowercase()))
            }
            "user" => Ok(matches_patterns(
                value,
                self.settings.options.user.as_ref().unwrap_or(&self.config.local_user.user),
            )),
            "localuser" => Ok(matches_patterns(value, &self.config.local_user.user)),
            "tagged" => Ok(matches_patterns(
                value,
                self.settings.options.tag.as_deref().unwrap_or_default(),
            )),
            // We always run a command, never an interactive shell.
            "sessiontype" => Ok(matches_patterns(&lower, "exec")),
            "command" => Ok(matches_patterns(value, "k3sup-rs")),
            "version" => Ok(openssh_release().is_some_and(|it| matches_patterns(value, &it))),
            "localnetwork" => has_address_in(value),
            _ => Err(format!("Match {condition} is not supported")),
        }
    }
}

/// Returns whether the control node has an address in one of the comma-separated `networks`.
fn has_address_in(networks: &str) -> Result<bool, String> {
    let interfaces = if_addrs::get_if_addrs()
        .map_err(|error| format!("cannot list the network interfaces: {error}"))?;
    networks.split(',').try_fold(false, |found, text| {
        let network = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        let network = network.map_err(|_| format!("`{text}` is not a valid network"))?;
        Ok(found || interfaces.iter().any(|interface| network.contains(&interface.ip())))
    })
}
