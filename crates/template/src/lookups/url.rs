//! The `url` lookup.

use std::path::{Path, PathBuf};

use k3sup_rs_core::secret::Secret;
use minijinja::Error;
use minijinja::value::Value;

use super::{LookupCall, LookupOptions};
use crate::filters::{UrlParts, expand_home, invalid, text_of};
use crate::limits;
use crate::lookup_context::{UrlLookupRequest, UrlTransport};
use crate::scope::lookup_context;

/// The options that a variable `ansible_lookup_url_SUFFIX` or an environment variable of that name
/// in upper case can set, each with its suffix.
const SETTINGS: [(&str, &str); 11] = [
    ("ca_path", "ca_path"),
    ("ciphers", "ciphers"),
    ("follow_redirects", "follow_redirects"),
    ("force", "force"),
    ("force_basic_auth", "force_basic_auth"),
    ("http_agent", "agent"),
    ("timeout", "timeout"),
    ("unix_socket", "unix_socket"),
    ("unredirected_headers", "unredir_headers"),
    ("use_gssapi", "use_gssapi"),
    ("use_netrc", "use_netrc"),
];

pub(super) fn url(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let context = lookup_context()?;
    let mut options = call.options.clone();
    for (name, suffix) in SETTINGS.into_iter().filter(|(name, _)| call.options.raw(name).is_none())
    {
        let variable = format!("ansible_lookup_url_{suffix}");
        let from_environment = || context.environment(&variable.to_uppercase()).map(Value::from);
        if let Some(value) = call.scope.look_up(&variable).or_else(from_environment) {
            options.set(name, value)?;
        }
    }
    if options.flag("use_gssapi", false)? || options.value("ciphers")?.is_some() {
        return Err(invalid("`use_gssapi` and `ciphers` of the `url` lookup are not supported"));
    }
    let mut results = Vec::new();
    for url in call.texts()? {
        let (mut request, mut transport) = (request(url, &options)?, transport(&options)?);
        if request.login.is_none() && options.flag("use_netrc", true)? {
            request.login = netrc_login(&request.url)?;
            transport.await_challenge = false;
        }
        let response = context.fetch_with(&request, &transport).map_err(invalid)?;
        let text = String::from_utf8_lossy(&response);
        if options.flag("split_lines", true)? {
            results.extend(limits::collect(text.lines().map(Value::from))?);
        } else {
            results.push(Value::from(text.as_ref()));
        }
    }
    Ok(results)
}

fn request(url: String, options: &LookupOptions) -> Result<UrlLookupRequest, Error> {
    let mut headers = Vec::new();
    headers.extend(options.text("http_agent")?.map(|agent| ("User-Agent".to_owned(), agent)));
    if options.flag("force", false)? {
        headers.push(("Cache-Control".to_owned(), "no-cache".to_owned()));
    }
    for (name, value) in options.pairs("headers")? {
        let name = text_of(&name)?;
        headers.retain(|(other, _)| !other.eq_ignore_ascii_case(&name));
        headers.push((name, text_of(&value)?));
    }
    let timeout = options.parsed("timeout", "a positive number of seconds", |text| {
        let seconds = text.parse::<f64>().ok().filter(|seconds| *seconds > 0.0)?;
        std::time::Duration::try_from_secs_f64(seconds.ceil()).ok()
    })?;
    let password = Secret::new(options.text_or("password", "")?);
    Ok(UrlLookupRequest {
        url,
        headers,
        login: options.text("username")?.map(|user| (user, password)),
        check_certificate: options.flag("validate_certs", true)?,
        timeout: timeout.map_or(10, |timeout| timeout.as_secs()),
    })
}

fn transport(options: &LookupOptions) -> Result<UrlTransport, Error> {
    // The modes that follow redirects differ only for methods other than GET.
    let modes = ["urllib2", "all", "safe", "yes", "True", "none", "no", "False"];
    Ok(UrlTransport {
        bypass_proxy: !options.flag("use_proxy", true)?,
        refuse_redirects: matches!(
            options.choice("follow_redirects", &modes)?,
            "none" | "no" | "False"
        ),
        await_challenge: !options.flag("force_basic_auth", false)?,
        unredirected_headers: options.list("unredirected_headers", &[','])?,
        ca_path: options.text("ca_path")?.map(PathBuf::from),
        unix_socket: options.text("unix_socket")?.map(PathBuf::from),
    })
}

/// Returns the login for the host of `url` from `$NETRC` or `~/.netrc`.
fn netrc_login(url: &str) -> Result<Option<(String, Secret)>, Error> {
    let context = lookup_context()?;
    let path = context.environment("NETRC").map_or_else(|| expand_home("~/.netrc"), Ok)?;
    // As in Ansible, a file that cannot be read counts as absent.
    let bytes = context.read(Path::new(&path)).ok().flatten().unwrap_or_default();
    let (host, _) = UrlParts::split(url).host_and_port();
    Ok(find_login(&String::from_utf8_lossy(&bytes), &host))
}

fn find_login(netrc: &str, host: &str) -> Option<(String, Secret)> {
    let lines = netrc.lines().filter(|line| !line.trim_start().starts_with('#'));
    let mut words = lines.flat_map(str::split_whitespace).map(|word| word.trim_matches('"'));
    let (mut applies, mut user, mut password) = (false, None, None);
    while let Some(word) = words.next() {
        match word {
            "machine" | "default" if applies => break,
            "machine" => applies = words.next()?.eq_ignore_ascii_case(host),
            "default" => applies = true,
            "login" | "user" => user = words.next().filter(|_| applies),
            "password" => password = words.next().filter(|_| applies),
            _ => {}
        }
    }
    Some((user?.to_owned(), Secret::new(password?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_used_only_for_its_machine() {
        let netrc = "# machine b login no\nmachine a login ann password default\nmachine b\n login bob\n password 2\n";
        let login = |netrc: &str, host| {
            find_login(netrc, host).map(|(user, password)| format!("{user}:{}", password.expose()))
        };
        assert_eq!(login(netrc, "a").as_deref(), Some("ann:default"));
        assert_eq!(login(netrc, "b").as_deref(), Some("bob:2"));
        assert_eq!(login(netrc, "c"), None);
        assert_eq!(
            login(&format!("{netrc}default login x password y"), "c").as_deref(),
            Some("x:y")
        );
    }
}
