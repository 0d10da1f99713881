//! Filters and tests on URLs.

use minijinja::value::{Value, ValueKind};
use minijinja::{Environment, Error};

use super::{FilterArgs, add_filter, add_test, invalid, items_of, string_of, text_of};
use crate::limits;

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "urldecode", |value, _| {
        string_of(value).map(|text| Value::from(url_decode(text)))
    });
    add_filter(env, "urlencode", |value, _| {
        if let Some(text) = value.as_str() {
            return Ok(Value::from(url_encode(text, false)));
        }
        let pairs = match value.kind() {
            ValueKind::Map => super::pairs_of(value)?,
            ValueKind::Seq | ValueKind::Iterable => super::dict_pairs(value)?,
            _ => return Ok(Value::from(url_encode(&text_of(value)?, false))),
        };
        let part = |value: &Value| text_of(value).map(|text| url_encode(&text, true));
        let mut query = String::new();
        for (key, value) in &pairs {
            let separator = if query.is_empty() { "" } else { "&" };
            limits::append(&mut query, &[separator, &part(key)?, "=", &part(value)?])?;
        }
        Ok(Value::from(query))
    });
    add_filter(env, "urlsplit", urlsplit);
    add_test(env, "uri", |value, args| Ok(with_scheme(value, args)?.is_some()));
    add_test(env, "url", |value, args| {
        Ok(with_scheme(value, args)?
            .is_some_and(|url| !url.netloc.is_empty() || url.scheme == "file"))
    });
    add_test(env, "urn", |value, _| {
        Ok(value.as_str().is_some_and(|text| UrlParts::split(text).scheme == "urn"))
    });
}

/// Percent-encodes `text` for a URL. In a query, `/` is also escaped and a space becomes `+`.
fn url_encode(text: &str, in_query: bool) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'/' if !in_query => out.push('/'),
            b' ' if in_query => out.push('+'),
            b'_' | b'.' | b'-' | b'~' => out.push(char::from(byte)),
            _ if byte.is_ascii_alphanumeric() => out.push(char::from(byte)),
            _ => {
                out.push('%');
                out.push_str(&hex::encode_upper([byte]));
            }
        }
    }
    out
}

/// Decodes percent escapes such as `%20`, and `+`.
fn url_decode(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut index = 0;
    while let Some(byte) = bytes.get(index) {
        let escaped = bytes.get(index + 1..index + 3).filter(|_| *byte == b'%');
        let escaped = escaped.and_then(|digits| std::str::from_utf8(digits).ok());
        if let Some(byte) = escaped.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            out.push(byte);
            index += 3;
        } else {
            out.push(if *byte == b'+' { b' ' } else { *byte });
            index += 1;
        }
    }
    String::from_utf8_lossy_owned(out)
}

/// The components of a URL, as Python's `urlsplit` finds them.
pub(crate) struct UrlParts<'a> {
    scheme: String,
    netloc: &'a str,
    path: &'a str,
    query: &'a str,
    fragment: &'a str,
}

impl<'a> UrlParts<'a> {
    pub(crate) fn split(url: &'a str) -> Self {
        let (rest, fragment) = url.split_once('#').unwrap_or((url, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let is_scheme = |text: &str| {
            text.starts_with(|c: char| c.is_ascii_alphabetic())
                && text.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
        };
        let (scheme, rest) =
            rest.split_once(':').filter(|(text, _)| is_scheme(text)).unwrap_or(("", rest));
        let (netloc, path) = match rest.strip_prefix("//") {
            Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
            None => ("", rest),
        };
        Self { scheme: scheme.to_lowercase(), netloc, path, query, fragment }
    }

    /// Returns the host name in lower case, and the text of the port.
    pub(crate) fn host_and_port(&self) -> (String, &'a str) {
        let server = self.netloc.rsplit('@').next().unwrap_or_default();
        let (host, port) = match server.strip_prefix('[').and_then(|inner| inner.split_once(']')) {
            Some((host, port)) => (host, port.strip_prefix(':').unwrap_or_default()),
            None => server.split_once(':').unwrap_or((server, "")),
        };
        (host.to_lowercase(), port)
    }
}

/// Splits `value` if it is a string with one of the schemes in the next argument, or with any.
fn with_scheme<'a>(value: &'a Value, args: &mut FilterArgs) -> Result<Option<UrlParts<'a>>, Error> {
    let schemes = match args.next("schemes")?.filter(Value::is_true) {
        Some(scheme) if scheme.as_str().is_some() => vec![scheme],
        Some(schemes) => items_of(&schemes)?,
        None => Vec::new(),
    };
    let url = value.as_str().map(UrlParts::split);
    Ok(url.filter(|url| schemes.is_empty() || schemes.contains(&Value::from(url.scheme.as_str()))))
}

/// Returns the components of a URL, or the requested one.
fn urlsplit(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let url = UrlParts::split(string_of(value)?);
    let login = url.netloc.rsplit_once('@').map(|(login, _)| login);
    let (host, port) = url.host_and_port();
    let port = Some(port).filter(|port| !port.is_empty()).map(str::parse::<u16>).transpose();
    let parts = [
        ("fragment", Value::from(url.fragment)),
        ("hostname", Value::from(Some(host).filter(|host| !host.is_empty()))),
        ("netloc", Value::from(url.netloc)),
        ("password", Value::from(login.and_then(|login| Some(login.split_once(':')?.1)))),
        ("path", Value::from(url.path)),
        (
            "port",
            Value::from(port.map_err(|_| invalid("the URL's port is not a number up to 65535"))?),
        ),
        ("query", Value::from(url.query)),
        ("scheme", Value::from(url.scheme)),
        ("username", Value::from(login.and_then(|login| login.split(':').next()))),
    ];
    match args.text("query")?.filter(|part| !part.is_empty()) {
        Some(component) => {
            let entry = parts.into_iter().find(|(name, _)| *name == component);
            entry
                .map(|(_, value)| value)
                .ok_or_else(|| invalid(format!("unknown URL component `{component}`")))
        }
        None => Ok(Value::from_pairs(parts)),
    }
}
