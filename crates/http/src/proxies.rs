//! Reads the environment's proxies. `reqwest` would cut a password at its first `@`, and silently
//! ignore a proxy whose password has a `#`.

use std::env;

use reqwest::{NoProxy, Proxy};

type Constructor = fn(String) -> reqwest::Result<Proxy>;

pub(crate) fn from_environment() -> impl Iterator<Item = Proxy> {
    let variables: [(&str, Constructor); 3] =
        [("HTTP_PROXY", Proxy::http), ("HTTPS_PROXY", Proxy::https), ("ALL_PROXY", Proxy::all)];
    variables.into_iter().filter_map(|(name, new)| {
        let url = env::var(name).or_else(|_| env::var(name.to_lowercase())).ok()?;
        Some(new(escape_login(&url)).ok()?.no_proxy(NoProxy::from_env()))
    })
}

/// Escapes the delimiters in the user and password of `url`. A proxy has no path, so they end at the
/// last `@`.
fn escape_login(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let Some((login, address)) = rest.rsplit_once('@') else { return url.to_owned() };
    let escapes = [('@', "%40"), ('#', "%23"), ('/', "%2F"), ('?', "%3F"), ('\\', "%5C")];
    let login =
        escapes.into_iter().fold(login.to_owned(), |login, (from, to)| login.replace(from, to));
    format!("{scheme}://{login}@{address}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_may_contain_delimiters() {
        for (url, escaped) in [
            ("http://ci:a@b#c/d?@proxy:3128/", "http://ci:a%40b%23c%2Fd%3F@proxy:3128/"),
            ("ci:a%40b@proxy:3128", "http://ci:a%40b@proxy:3128"),
            ("proxy:3128", "proxy:3128"),
        ] {
            assert_eq!(escape_login(url), escaped);
        }
    }
}
