//! Evaluates the configuration for one host, applying `Host` and `Match` blocks. The first value
//! wins. Performs no I/O.

use super::option::Options;
use super::read::{ConfigDirective, ConfigLine};
use super::tokens::{LocalUser, expand};
use crate::wildcard;

/// Returns the host name and options for `original_host`, starting from the options in `overrides`.
pub(super) fn resolve(
    files: &[Vec<ConfigLine>],
    local_user: &LocalUser,
    original_host: &str,
    overrides: Options,
) -> Result<(String, Options), String> {
    let mut resolver = ConfigResolver {
        local_user,
        original_host,
        host: original_host.to_owned(),
        options: overrides,
        is_final_pass: false,
        final_pass_requested: false,
    };
    resolver.apply_files(files)?;
    resolver.host = resolver.host_name()?;
    if resolver.final_pass_requested {
        // `Match final` triggers a second pass, with the resolved host name, for options that are
        // still unset.
        resolver.is_final_pass = true;
        resolver.options.host_name = Some(resolver.host.replace('%', "%%"));
        resolver.apply_files(files)?;
    }
    Ok((resolver.host, resolver.options))
}

struct ConfigResolver<'a> {
    local_user: &'a LocalUser,
    original_host: &'a str,
    host: String,
    options: Options,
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
                    applies = active && self.matches_all(words).map_err(with_location)?;
                }
                ConfigDirective::Include(files) => {
                    for file in files {
                        self.apply_lines(file, applies)?;
                    }
                }
                ConfigDirective::Option(keyword, arguments) if applies => {
                    self.options.set(&line.location, keyword, arguments).map_err(with_location)?;
                }
                ConfigDirective::Option(..) => {}
            }
        }
        Ok(())
    }

    /// Returns the host name according to the options so far.
    fn host_name(&self) -> Result<String, String> {
        let Some(name) = &self.options.host_name else { return Ok(self.host.clone()) };
        let expanded = expand(name, |token| (token == 'h').then(|| self.host.clone()));
        expanded.map_err(|reason| format!("HostName {name}: {reason}"))
    }

    fn matches_all(&mut self, words: &[String]) -> Result<bool, String> {
        let mut holds = true;
        let mut words = words.iter().map(String::as_str);
        let Some(mut word) = words.next() else { return Err("Match has no condition".to_owned()) };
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
                    let value = value.ok_or_else(|| format!("Match {condition} has no value"))?;
                    // Once an earlier condition has failed, later ones are not evaluated and need
                    // not be supported.
                    holds && self.matches_condition(&condition, value)?
                }
            };
            holds &= matched == expected;
            match words.next() {
                Some(next) => word = next,
                None => return Ok(holds),
            }
        }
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
                self.options.user.as_ref().unwrap_or(&self.local_user.user),
            )),
            "localuser" => Ok(matches_patterns(value, &self.local_user.user)),
            "tagged" => {
                Ok(matches_patterns(value, self.options.tag.as_deref().unwrap_or_default()))
            }
            // We always run a command, never an interactive shell.
            "sessiontype" => Ok(matches_patterns(&lower, "exec")),
            _ => Err(format!("Match {condition} is not supported")),
        }
    }
}
