//! Evaluates the configuration for one host, applying `Host` and `Match` blocks. The first value
//! wins. Performs no I/O.

use super::option::Options;
use super::read::{ConfigDirective, ConfigLine};
use super::tokens::{LocalUser, expand};
use crate::wildcard;

/// Returns the host name and options for `original_host`, starting from the `given` options.
pub(super) fn resolve(
    files: &[Vec<ConfigLine>],
    me: &LocalUser,
    original_host: &str,
    given: Options,
) -> Result<(String, Options), String> {
    let mut walk = ConfigResolver {
        me,
        original_host,
        host: original_host.to_owned(),
        options: given,
        is_final_pass: false,
        final_pass_requested: false,
    };
    walk.files(files)?;
    walk.host = walk.name()?;
    if walk.final_pass_requested {
        // `Match final` triggers a second pass, with the resolved host name, for options that are
        // still unset.
        walk.is_final_pass = true;
        walk.options.host_name = Some(walk.host.replace('%', "%%"));
        walk.files(files)?;
    }
    Ok((walk.host, walk.options))
}

struct ConfigResolver<'a> {
    me: &'a LocalUser,
    original_host: &'a str,
    host: String,
    options: Options,
    is_final_pass: bool,
    final_pass_requested: bool,
}

impl ConfigResolver<'_> {
    fn files(&mut self, files: &[Vec<ConfigLine>]) -> Result<(), String> {
        files.iter().try_for_each(|lines| self.lines(lines, true))
    }

    /// Applies `lines`. If `active` is false, none of them apply, including those before the first
    /// `Host`.
    fn lines(&mut self, lines: &[ConfigLine], active: bool) -> Result<(), String> {
        let mut applies = active;
        for line in lines {
            let at = |why: String| format!("{}: {why}", line.location);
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
                    applies = active && self.conditions(words).map_err(at)?;
                }
                ConfigDirective::Include(files) => {
                    for file in files {
                        self.lines(file, applies)?;
                    }
                }
                ConfigDirective::Option(keyword, arguments) if applies => {
                    self.options.set(&line.location, keyword, arguments).map_err(at)?;
                }
                ConfigDirective::Option(..) => {}
            }
        }
        Ok(())
    }

    /// Returns the host name according to the options so far.
    fn name(&self) -> Result<String, String> {
        let Some(name) = &self.options.host_name else { return Ok(self.host.clone()) };
        let expanded = expand(name, |token| (token == 'h').then(|| self.host.clone()));
        expanded.map_err(|why| format!("HostName {name}: {why}"))
    }

    fn conditions(&mut self, words: &[String]) -> Result<bool, String> {
        let mut holds = true;
        let mut words = words.iter().map(String::as_str);
        let Some(mut word) = words.next() else { return Err("Match has no condition".to_owned()) };
        loop {
            let (condition, value) = match word.split_once('=') {
                Some((condition, value)) => (condition, Some(value)),
                None => (word, None),
            };
            let (condition, wanted) = match condition.strip_prefix('!') {
                Some(condition) => (condition, false),
                None => (condition, true),
            };
            let condition = condition.to_ascii_lowercase();
            let hit = match condition.as_str() {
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
                    holds && self.condition(&condition, value)?
                }
            };
            holds &= hit == wanted;
            match words.next() {
                Some(next) => word = next,
                None => return Ok(holds),
            }
        }
    }

    fn condition(&self, condition: &str, value: &str) -> Result<bool, String> {
        let lower = value.to_ascii_lowercase();
        let hit = |patterns: &str, text: &str| wildcard::list_matches(patterns.split(','), text);
        match condition {
            "host" => Ok(hit(&lower, &self.name()?.to_ascii_lowercase())),
            "originalhost" => Ok(hit(&lower, &self.original_host.to_ascii_lowercase())),
            "user" => Ok(hit(value, self.options.user.as_ref().unwrap_or(&self.me.user))),
            "localuser" => Ok(hit(value, &self.me.user)),
            "tagged" => Ok(hit(value, self.options.tag.as_deref().unwrap_or_default())),
            // We always run a command, never an interactive shell.
            "sessiontype" => Ok(hit(&lower, "exec")),
            _ => Err(format!("Match {condition} is not supported")),
        }
    }
}
