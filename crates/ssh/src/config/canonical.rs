//! `CanonicalizeHostname`: completes a short name with the first domain in which it resolves.

use std::net::{Ipv4Addr, ToSocketAddrs as _};
use std::process::Command;

use super::option::{is_enabled, parse_flag, set_if_unset, single_value};
use crate::wildcard;

/// The hosts whose names are canonicalised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    Never,
    WithoutProxy,
    Always,
}

/// The `Canonical…` options.
#[derive(Clone, Debug, Default)]
pub(super) struct Canonicalization {
    scope: Option<Scope>,
    domains: Option<Vec<String>>,
    dots_max: Option<usize>,
    falls_back: Option<bool>,
    /// Rules of the form `SOURCES:TARGETS`.
    permitted_cnames: Option<Vec<String>>,
}

impl Canonicalization {
    pub(super) fn set(&mut self, keyword: &str, arguments: &[String]) -> Result<(), String> {
        let value = || single_value(keyword, arguments);
        let list = || -> Vec<String> {
            let items = arguments.iter().filter(|item| is_enabled(item));
            items.map(|item| item.trim_end_matches('.').to_ascii_lowercase()).collect()
        };
        match keyword {
            "canonicalizehostname" => {
                let scope = match value()? {
                    text if text.eq_ignore_ascii_case("always") => Scope::Always,
                    text if parse_flag(keyword, text)? => Scope::WithoutProxy,
                    _ => Scope::Never,
                };
                set_if_unset(&mut self.scope, scope);
            }
            "canonicaldomains" => set_if_unset(&mut self.domains, list()),
            "canonicalizemaxdots" => {
                let dots = value()?.parse().map_err(|_| format!("{keyword} must be a number"))?;
                set_if_unset(&mut self.dots_max, dots);
            }
            "canonicalizefallbacklocal" => {
                set_if_unset(&mut self.falls_back, parse_flag(keyword, value()?)?);
            }
            "canonicalizepermittedcnames" if list().iter().any(|rule| !rule.contains(':')) => {
                return Err(format!("{keyword} takes rules of the form SOURCES:TARGETS"));
            }
            "canonicalizepermittedcnames" => set_if_unset(&mut self.permitted_cnames, list()),
            _ => {}
        }
        Ok(())
    }

    /// Returns whether the files are evaluated again with the canonical name.
    pub(super) fn is_on(&self) -> bool {
        self.scope.is_some_and(|scope| scope != Scope::Never)
    }

    /// Returns the canonical name of `host`. `look_up` is [`Self::look_up`] outside tests.
    pub(super) fn name(
        &self,
        host: &str,
        has_proxy: bool,
        look_up: impl Fn(&str) -> Option<String>,
    ) -> Result<String, String> {
        let is_address = host.contains(':') || host.parse::<Ipv4Addr>().is_ok();
        if is_address || !self.is_on() || (has_proxy && self.scope != Some(Scope::Always)) {
            return Ok(host.to_owned());
        }
        let resolve = |name: &str| {
            let (target, name) = (look_up(name)?, name.trim_end_matches('.'));
            Some(if self.permits(name, &target) { target } else { name.to_owned() })
        };
        let is_absolute = host.ends_with('.');
        if is_absolute || host.matches('.').count() <= self.dots_max.unwrap_or(1) {
            let mut names = self.domains.iter().flatten().map(|domain| format!("{host}.{domain}."));
            let found = if is_absolute { resolve(host) } else { names.find_map(|it| resolve(&it)) };
            if let Some(name) = found {
                return Ok(name);
            }
            if self.falls_back == Some(false) {
                return Err(format!("{host} resolves in none of the CanonicalDomains"));
            }
        }
        Ok(self.follows_cnames().then(|| resolve(host)).flatten().unwrap_or_else(|| host.into()))
    }

    /// Resolves `name`, and returns it or the target of its CNAME.
    pub(super) fn look_up(&self, name: &str) -> Option<String> {
        (name, 0).to_socket_addrs().ok()?.next()?;
        // The standard library does not expose the resolver's canonical name.
        let target = || {
            let output = Command::new("getent").args(["ahosts", "--", name]).output().ok()?;
            let text = String::from_utf8_lossy(&output.stdout).to_ascii_lowercase();
            text.lines().next()?.split_whitespace().nth(2).map(str::to_owned)
        };
        let target = self.follows_cnames().then(target).flatten();
        Some(target.as_deref().unwrap_or(name).trim_end_matches('.').to_owned())
    }

    fn follows_cnames(&self) -> bool {
        self.permitted_cnames.as_ref().is_some_and(|rules| !rules.is_empty())
    }

    fn permits(&self, source: &str, target: &str) -> bool {
        let rules = self.permitted_cnames.iter().flatten();
        rules.filter_map(|rule| rule.split_once(':')).any(|(sources, targets)| {
            wildcard::list_matches(sources.split(','), source)
                && wildcard::list_matches(targets.split(','), target)
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Settings;

    fn name(option: (&str, &str), host: &str, has_proxy: bool) -> Result<String, String> {
        let mut settings = Settings::default();
        for (keyword, value) in
            [option, ("canonicalizehostname", "yes"), ("canonicaldomains", "a.test b.test")]
        {
            settings.set("test", keyword, value, true).unwrap();
        }
        let look_up = |name: &str| name.ends_with("web.b.test.").then(|| "real.c.test".to_owned());
        settings.canonicalization.name(host, has_proxy, look_up)
    }

    #[test]
    fn a_name_gets_the_first_domain_in_which_it_resolves() {
        let (usual, strict) = (("port", "22"), ("canonicalizefallbacklocal", "no"));
        for (option, host, has_proxy, expected) in [
            (usual, "web", false, "web.b.test"),
            (usual, "web.b.test.", false, "web.b.test"),
            (usual, "db", false, "db"),
            (usual, "web", true, "web"),
            (("canonicalizehostname", "always"), "web", true, "web.b.test"),
            (strict, "x.y.web", false, "x.y.web"),
            (strict, "::1", false, "::1"),
            (("canonicalizemaxdots", "2"), "x.y.web", false, "x.y.web.b.test"),
            (("canonicalizepermittedcnames", "*.b.test:*.c.test"), "web", false, "real.c.test"),
            (("canonicalizepermittedcnames", "*.b.test:*.d.test"), "web", false, "web.b.test"),
        ] {
            assert_eq!(name(option, host, has_proxy).unwrap(), expected, "{option:?} {host}");
        }
        assert!(name(strict, "db", false).unwrap_err().contains("CanonicalDomains"));
    }
}
