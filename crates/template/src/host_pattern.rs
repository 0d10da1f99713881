//! Host patterns for `--limit` and a play's `hosts`: `a:b`, `a,b`, `!a`, `&a`, globs, `~regex`,
//! `group[0]`, `group[0:2]`.

use std::collections::{BTreeMap, HashSet};

use k3sup_rs_core::yaml::did_you_mean;
use regex::Regex;

/// An error in a host pattern.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// A part matches no host or group.
    #[error("no host or group matches `{part}`{}", near.as_ref().map_or_default(|near| format!("; did you mean `{near}`?")))]
    NoMatch {
        /// The part of the pattern.
        part: String,
        /// A similar name to suggest.
        near: Option<String>,
    },
    /// A part has invalid syntax.
    #[error("invalid pattern `{part}`: {why}")]
    Syntax {
        /// The part of the pattern.
        part: String,
        /// The reason that the part is invalid.
        why: String,
    },
}

/// Returns the names of the `hosts` that `pattern` selects. As in Ansible, unions are applied
/// first, in pattern order, then intersections (`&`), then exclusions (`!`).
///
/// The result can be empty without an error: the pattern or group is empty, or all hosts are
/// excluded.
pub fn select(
    pattern: &str,
    hosts: &[&str],
    groups: &BTreeMap<String, Vec<String>>,
) -> Result<Vec<String>, PatternError> {
    let selected = select_among(pattern, hosts, groups, &|_| false)?;
    Ok(selected.into_iter().map(str::to_owned).collect())
}

/// Like [`select`], but borrows the names. A part that matches nothing is not an error if
/// `may_miss` returns true for it.
pub fn select_among<'a>(
    pattern: &str,
    hosts: &[&'a str],
    groups: &'a BTreeMap<String, Vec<String>>,
    may_miss: &dyn Fn(&str) -> bool,
) -> Result<Vec<&'a str>, PatternError> {
    let matcher = HostPatternMatcher { hosts, groups, may_miss };
    let parts = split(pattern, &|name| groups.contains_key(name) || hosts.contains(&name));
    let unions = parts.iter().filter(|part| !part.starts_with(['!', '&']));
    let unions = unions.map(|part| matcher.match_union(part)).collect::<Result<Vec<_>, _>>()?;
    let mut selected =
        if unions.is_empty() && !parts.is_empty() { hosts.to_vec() } else { concat_unique(unions) };
    for (sign, must_match) in [('&', true), ('!', false)] {
        for part in parts.iter().filter_map(|part| part.strip_prefix(sign)) {
            let other: HashSet<&str> = matcher.match_part(part)?.into_iter().collect();
            selected.retain(|name| other.contains(name) == must_match);
        }
    }
    Ok(selected)
}

/// Concatenates `lists`, keeping the first occurrence of each name. Each list must be free of
/// duplicates.
fn concat_unique(mut lists: Vec<Vec<&str>>) -> Vec<&str> {
    lists.retain(|list| !list.is_empty());
    if lists.len() <= 1 {
        return lists.pop().unwrap_or_default();
    }
    let mut seen = HashSet::new();
    lists.into_iter().flatten().filter(|name| seen.insert(*name)).collect()
}

/// The hosts, in inventory order, and the groups that a pattern is matched against.
struct HostPatternMatcher<'a, 'b> {
    hosts: &'b [&'a str],
    groups: &'a BTreeMap<String, Vec<String>>,
    may_miss: &'b dyn Fn(&str) -> bool,
}

impl<'a> HostPatternMatcher<'a, '_> {
    /// As in Ansible, a host hides a group of its name here, but not after `!` or `&`. The groups
    /// that define a cluster are never hidden.
    fn match_union(&self, part: &str) -> Result<Vec<&'a str>, PatternError> {
        let is_reserved = matches!(part, "all" | "servers" | "agents" | "loadbalancers");
        match self.hosts.iter().find(|host| **host == part) {
            Some(host) if !is_reserved => Ok(vec![*host]),
            _ => self.match_part(part),
        }
    }

    fn match_part(&self, part: &str) -> Result<Vec<&'a str>, PatternError> {
        let syntax_error =
            |reason: &str| PatternError::Syntax { part: part.to_owned(), why: reason.to_owned() };
        if part.starts_with('@') {
            return Err(syntax_error("files of host names are not supported"));
        }
        if let Some(text) = part.strip_prefix('~') {
            // Python's `re.match`: from the start, not necessarily to the end.
            let regex = Regex::new(&format!("^(?:{text})"))
                .map_err(|error| syntax_error(&error.to_string()))?;
            return self.match_names(part, |name| regex.is_match(name));
        }
        if let Some((group, subscript)) = subscript(part) {
            let hosts = self.match_part(group)?;
            return apply_subscript(&hosts, subscript)
                .ok_or_else(|| syntax_error("the subscript is out of range"));
        }
        if part.contains(['*', '?', '[']) {
            if part.rfind('[') > part.rfind(']') {
                return Err(syntax_error("unclosed bracket"));
            }
            let glob = crate::fnmatch::compile(part);
            return self.match_names(part, |name| glob.matches(name));
        }
        match self.groups.get(part) {
            Some(members) if part != "all" => Ok(members.iter().map(String::as_str).collect()),
            _ => self.match_names(part, |name| name == part),
        }
    }

    /// Returns the members of all matching groups, and the matching hosts. `all` is always a group,
    /// even if it is not listed.
    fn match_names(
        &self,
        part: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<&'a str>, PatternError> {
        if is_wanted("all") {
            return Ok(self.hosts.to_vec());
        }
        let groups = self.groups.iter().filter(|(name, _)| is_wanted(name));
        let mut matches: Vec<Vec<&str>> =
            groups.map(|(_, hosts)| hosts.iter().map(String::as_str).collect()).collect();
        let named: Vec<&str> = self.hosts.iter().copied().filter(|name| is_wanted(name)).collect();
        if matches.is_empty() && named.is_empty() && !(self.may_miss)(part) {
            let known_names =
                self.hosts.iter().copied().chain(self.groups.keys().map(String::as_str));
            let near = did_you_mean(part, known_names).map(str::to_owned);
            return Err(PatternError::NoMatch { part: part.to_owned(), near });
        }
        matches.push(named);
        Ok(concat_unique(matches))
    }
}

/// Splits a pattern at commas, and then each part that is not a name (`is_name`) or an address.
fn split<'p>(pattern: &'p str, is_name: &dyn Fn(&str) -> bool) -> Vec<&'p str> {
    let has_commas = pattern.contains(',');
    let parts = pattern.split(',').map(str::trim).flat_map(|part| {
        let name = part.trim_start_matches(['!', '&']);
        let is_whole = is_name(name)
            || name.parse::<std::net::Ipv6Addr>().is_ok()
            || (has_commas && name.starts_with('~'));
        if is_whole { vec![part] } else { split_at_colons(part) }
    });
    parts.collect()
}

/// Splits a pattern at the colons and spaces outside brackets.
fn split_at_colons(pattern: &str) -> Vec<&str> {
    let mut depth = 0_u32;
    pattern
        .split(|c: char| {
            match c {
                '[' => depth += 1,
                ']' => depth = depth.saturating_sub(1),
                _ => {}
            }
            depth == 0 && (c == ':' || c.is_whitespace())
        })
        .filter(|part| !part.is_empty())
        .collect()
}

/// `[3]`, `[-1]`, `[0:2]`, `[1:]` at the end of a part.
#[derive(Clone, Copy)]
enum Subscript {
    One(isize),
    /// A range that includes both ends, as in Ansible.
    Span(usize, Option<usize>),
}

fn subscript(part: &str) -> Option<(&str, Subscript)> {
    let (group, inside) = part.strip_suffix(']')?.rsplit_once('[')?;
    if group.is_empty() {
        return None;
    }
    let subscript = match inside.split_once(':') {
        None => Subscript::One(inside.parse().ok()?),
        Some((first, "")) => Subscript::Span(first.parse().ok()?, None),
        Some((first, last)) => Subscript::Span(first.parse().ok()?, Some(last.parse().ok()?)),
    };
    Some((group, subscript))
}

/// Returns `None` if there are hosts, but none at a single index.
fn apply_subscript<'a>(hosts: &[&'a str], subscript: Subscript) -> Option<Vec<&'a str>> {
    match subscript {
        _ if hosts.is_empty() => Some(Vec::new()),
        Subscript::One(index) => {
            let index = if index < 0 {
                hosts.len().checked_sub(index.unsigned_abs())?
            } else {
                index.unsigned_abs()
            };
            hosts.get(index).map(|host| vec![*host])
        }
        Subscript::Span(first, last) => {
            let last = last.unwrap_or(usize::MAX).min(hosts.len().checked_sub(1)?);
            Some(hosts.get(first..=last).unwrap_or_default().to_vec())
        }
    }
}
