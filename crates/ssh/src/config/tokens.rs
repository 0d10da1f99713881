//! Expands the tokens of `ssh_config(5)`, such as `%h`, as well as `${NAME}` and `~`. Performs no
//! I/O.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use sha1::{Digest as _, Sha1};

use super::destination::Hop;
use super::option::{Options, Proxy};
use crate::target::SSH_PORT;

/// The local user and machine.
#[derive(Clone, Debug)]
pub struct LocalUser {
    /// Home directory: `%d` and `~`.
    pub home: PathBuf,
    /// Login: `%u`.
    pub user: String,
    /// `%i`.
    pub uid: u32,
    /// The control node's host name: `%l`, and `%L` up to the first dot.
    pub machine: String,
}

impl LocalUser {
    /// Returns the user who runs this process. The home directory comes from `$HOME`.
    pub fn current() -> Self {
        let uid = rustix::process::getuid().as_raw();
        let home = etcetera::home_dir().unwrap_or_else(|_| PathBuf::from("/nonexistent"));
        let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
        Self { home, user: k3sup_rs_executor::user_name(uid), uid, machine }
    }
}

/// The values of the tokens for one host.
#[derive(Clone, Copy, Debug)]
pub(super) struct TokenValues<'a> {
    pub(super) local_user: &'a LocalUser,
    /// `%h`: the resolved host name.
    pub(super) host: &'a str,
    /// `%n`: the host name as originally given.
    pub(super) original_host: &'a str,
    /// `%p`.
    pub(super) port: u16,
    /// `%r`.
    pub(super) user: &'a str,
    /// `%k`: `HostKeyAlias`, or else the name as originally given.
    pub(super) key_name: &'a str,
    /// The proxy, whose last jump host is `%j`.
    pub(super) proxy: Option<&'a Proxy>,
}

impl<'a> TokenValues<'a> {
    pub(super) fn new(
        local_user: &'a LocalUser,
        original_host: &'a str,
        host: &'a str,
        options: &'a Options,
    ) -> Self {
        Self {
            local_user,
            host,
            original_host,
            port: options.port.unwrap_or(SSH_PORT),
            user: options.user.as_ref().unwrap_or(&local_user.user),
            key_name: options.host_key_alias.as_deref().unwrap_or(original_host),
            proxy: options.proxy.as_ref(),
        }
    }

    /// Returns `text` with its tokens expanded.
    pub(super) fn expand(&self, text: &str) -> Result<String, String> {
        expand(text, |token| self.value(token))
    }

    /// Returns every token with its value.
    pub(super) fn all(&self) -> BTreeMap<char, String> {
        let letters = ('A'..='Z').chain('a'..='z');
        letters.filter_map(|token| Some((token, self.value(token)?))).collect()
    }

    pub(super) fn value(&self, token: char) -> Option<String> {
        match token {
            'C' => Some(hex::encode(Sha1::digest(self.expand("%l%h%p%r%j").ok()?))),
            'j' => match self.proxy {
                Some(Proxy::Jump(hops)) => Some(Hop::parse(hops.rsplit(',').next()?)?.host),
                _ => Some(String::new()),
            },
            'd' => Some(self.local_user.home.display().to_string()),
            'h' => Some(self.host.to_owned()),
            'i' => Some(self.local_user.uid.to_string()),
            'k' => Some(self.key_name.to_owned()),
            'L' => self.local_user.machine.split('.').next().map(str::to_owned),
            'l' => Some(self.local_user.machine.clone()),
            'n' => Some(self.original_host.to_owned()),
            'p' => Some(self.port.to_string()),
            'r' => Some(self.user.to_owned()),
            'u' => Some(self.local_user.user.clone()),
            _ => None,
        }
    }

    /// Expands `~`, tokens and environment variables in a file name.
    pub(super) fn path(&self, text: &str) -> Result<PathBuf, String> {
        let text = expand_variables(text, |name| std::env::var(name).ok())?;
        Ok(expand_home(&self.expand(&text)?, &self.local_user.home))
    }
}

/// Replaces each `%x` with the result of `value`, and `%%` with `%`.
pub(crate) fn expand(text: &str, value: impl Fn(char) -> Option<String>) -> Result<String, String> {
    let mut expanded = String::with_capacity(text.len());
    let mut rest = text.chars();
    while let Some(c) = rest.next() {
        match (c, if c == '%' { rest.next() } else { None }) {
            ('%', Some('%')) => expanded.push('%'),
            ('%', Some(token)) => {
                let replaced = value(token);
                let replaced = replaced.ok_or_else(|| format!("unsupported token %{token}"))?;
                expanded.push_str(&replaced);
            }
            ('%', None) => return Err("the value ends with a `%`".to_owned()),
            (c, _) => expanded.push(c),
        }
    }
    Ok(expanded)
}

/// Replaces `${NAME}`.
pub(super) fn expand_variables(
    text: &str,
    value: impl Fn(&str) -> Option<String>,
) -> Result<String, String> {
    let mut expanded = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("${") {
        let (name, after) =
            after.split_once('}').ok_or(format!("`{text}`: `${{` is not closed"))?;
        expanded.push_str(before);
        expanded
            .push_str(&value(name).ok_or(format!("the environment variable ${name} is not set"))?);
        rest = after;
    }
    expanded.push_str(rest);
    Ok(expanded)
}

/// Expands a leading `~` to the home directory.
pub fn expand_home(text: &str, home: &Path) -> PathBuf {
    match text.strip_prefix("~/") {
        Some(rest) => home.join(rest),
        None if text == "~" => home.to_owned(),
        None => PathBuf::from(text),
    }
}
