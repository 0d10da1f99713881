//! Lookups that query the environment, commands, URLs and variables.

use std::path::Path;

use k3sup_rs_core::secret::Secret;
use minijinja::Error;
use minijinja::value::Value;

use super::files::base_dir;
use super::{FilterArgs, LookupCall, invalid, items_of, lookup_context};
use crate::pattern::{Pattern, RegexFlags};
use crate::template::filters::{
    crypt, expand_home, join, normalize, pairs_of, random_salt, text_of,
};
use crate::template::lookup_context::UrlLookupRequest;

/// The default character set of a password.
const PASSWORD_CHARS: &str = "ascii_letters,digits,.,:-_";

pub(super) fn env(call: &LookupCall<'_>, args: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let default = args.next("default")?.unwrap_or_else(|| Value::from(""));
    let context = lookup_context()?;
    let value = |name: String| {
        let name = name.split_whitespace().next().unwrap_or_default().to_owned();
        context.environment(&name).map_or_else(|| default.clone(), Value::from)
    };
    Ok(call.texts()?.into_iter().map(value).collect())
}

pub(super) fn pipe(call: &LookupCall<'_>, _: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let context = lookup_context()?;
    let commands = call.texts()?.into_iter();
    commands
        .map(|command| Ok(Value::from(context.run(&command).map_err(invalid)?.trim_end())))
        .collect()
}

pub(super) fn lines(call: &LookupCall<'_>, _: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let context = lookup_context()?;
    let mut results = Vec::new();
    for command in call.texts()? {
        results.extend(context.run(&command).map_err(invalid)?.lines().map(Value::from));
    }
    Ok(results)
}

pub(super) fn url(call: &LookupCall<'_>, args: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let split = args.flag("split_lines", true)?;
    let check_certificate = args.flag("validate_certs", true)?;
    let login = (args.text("username")?, args.text("password")?);
    let headers = args.next("headers")?.map(|headers| pairs_of(&headers)).transpose()?;
    let timeout =
        args.integer("timeout")?.and_then(|seconds| u64::try_from(seconds).ok()).unwrap_or(10);
    for ignored in
        ["use_proxy", "force", "force_basic_auth", "follow_redirects", "http_agent", "use_netrc"]
    {
        args.next(ignored)?;
    }
    let mut request =
        UrlLookupRequest { check_certificate, timeout, ..UrlLookupRequest::default() };
    for (name, value) in headers.unwrap_or_default() {
        request.headers.push((text_of(&name)?, text_of(&value)?));
    }
    if let (Some(user), password) = login {
        request.login = Some((user, Secret::new(password.unwrap_or_default())));
    }
    let mut results = Vec::new();
    for url in call.texts()? {
        let response = lookup_context()?
            .fetch(&UrlLookupRequest { url, ..request.clone() })
            .map_err(invalid)?;
        let text = String::from_utf8_lossy(&response).into_owned();
        if split {
            results.extend(text.lines().map(Value::from));
        } else {
            results.push(Value::from(text));
        }
    }
    Ok(results)
}

pub(super) fn vars(call: &LookupCall<'_>, args: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let default = args.next("default")?;
    let value = |name: String| {
        call.scope.look_up(&name).or_else(|| default.clone()).ok_or_else(|| {
            let message = format!("the variable `{name}` is not defined");
            Error::new(minijinja::ErrorKind::UndefinedError, message)
        })
    };
    call.texts()?.into_iter().map(value).collect()
}

pub(super) fn varnames(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let mut results = Vec::new();
    for term in call.texts()? {
        let pattern = Pattern::new(&term, RegexFlags::default()).map_err(invalid)?;
        for name in call.scope.vars.names() {
            if pattern.matches(name).map_err(invalid)? {
                results.push(Value::from(name));
            }
        }
    }
    Ok(results)
}

/// Reads a password from a file, generating and storing it on first use.
pub(super) fn password(call: &LookupCall<'_>, args: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let length = args.integer("length")?;
    let chars = args.next("chars")?;
    let encrypt = args.text("encrypt")?;
    args.text("seed")?;
    args.text("ident")?;
    let chars = match chars {
        Some(chars) if chars.as_str().is_none() => {
            items_of(&chars)?.iter().map(text_of).collect::<Result<Vec<_>, _>>()?.join(",")
        }
        Some(chars) => text_of(&chars)?,
        None => PASSWORD_CHARS.to_owned(),
    };
    let mut results = Vec::new();
    for term in call.texts()? {
        let (path, options) = LookupCall::split_options(&term)?;
        let inline_option = |name: &str| {
            options
                .iter()
                .find(|(option_name, _)| option_name == name)
                .map(|(_, value)| value.clone())
        };
        if let Some((name, _)) = options.iter().find(|(name, _)| {
            !["length", "chars", "encrypt", "seed", "ident"].contains(&name.as_str())
        }) {
            return Err(invalid(format!("unknown option `{name}` for the `password` lookup")));
        }
        let length =
            inline_option("length").and_then(|length| length.parse().ok()).or(length).unwrap_or(20);
        let length = usize::try_from(length).unwrap_or(20).clamp(1, 4096);
        let chars = inline_option("chars").unwrap_or_else(|| chars.clone());
        let path = normalize(&join(&base_dir(call.scope), &expand_home(&path.join(" "))?));
        results.push(load_or_create_password(
            &path,
            length,
            &chars,
            inline_option("encrypt").or_else(|| encrypt.clone()).as_deref(),
        )?);
    }
    call.scope.state.mark_secret();
    Ok(results.into_iter().map(Value::from).collect())
}

fn load_or_create_password(
    path: &str,
    length: usize,
    chars: &str,
    encrypt: Option<&str>,
) -> Result<String, Error> {
    let context = lookup_context()?;
    let is_stored = path != "/dev/null";
    let stored = if is_stored { context.read(Path::new(path)).map_err(invalid)? } else { None };
    let stored = stored.map(|bytes| String::from_utf8_lossy(&bytes).trim_end().to_owned());
    let (plain, salt) = match &stored {
        Some(text) => {
            let text = text.split(" ident=").next().unwrap_or(text);
            text.rsplit_once(" salt=")
                .map_or((text.to_owned(), None), |(a, b)| (a.to_owned(), Some(b.to_owned())))
        }
        None => (random_password(length, &letters(chars))?, None),
    };
    let has_salt = salt.is_some();
    let salt = match (salt, encrypt) {
        (None, Some(_)) => Some(random_salt(16)?),
        (salt, _) => salt,
    };
    if is_stored && (stored.is_none() || (!has_salt && salt.is_some())) {
        let line = match &salt {
            Some(salt) => format!("{plain} salt={salt}\n"),
            None => format!("{plain}\n"),
        };
        context.write(Path::new(path), &line).map_err(invalid)?;
    }
    match (encrypt, &salt) {
        (Some(kind), Some(salt)) => crypt(&plain, kind, salt, None),
        _ => Ok(plain),
    }
}

/// Expands a character specification such as `ascii_letters,digits,.-_`. Two commas mean a literal
/// comma.
fn letters(chars: &str) -> Vec<char> {
    let mut all = String::new();
    if chars.contains(",,") {
        all.push(',');
    }
    for part in chars.replace(",,", ",").split(',') {
        match part {
            "ascii_letters" => all.extend(('a'..='z').chain('A'..='Z')),
            "ascii_lowercase" => all.extend('a'..='z'),
            "ascii_uppercase" => all.extend('A'..='Z'),
            "digits" => all.extend('0'..='9'),
            "hexdigits" => all.push_str("0123456789abcdefABCDEF"),
            "octdigits" => all.extend('0'..='7'),
            "punctuation" => all.extend((' '..='~').filter(char::is_ascii_punctuation)),
            other => all.push_str(other),
        }
    }
    all.chars().filter(|letter| !matches!(letter, '"' | '\'')).collect()
}

fn random_password(length: usize, letters: &[char]) -> Result<String, Error> {
    if letters.is_empty() || letters.len() > 256 {
        return Err(invalid("`chars` must specify between 1 and 256 characters"));
    }
    // Reject bytes above the last full multiple, which would bias the distribution.
    let unbiased_limit = 256 / letters.len() * letters.len();
    let mut password = String::new();
    while password.chars().count() < length {
        let mut bytes = vec![0; length];
        lookup_context()?.random(&mut bytes).map_err(invalid)?;
        let accepted = bytes.into_iter().map(usize::from).filter(|byte| *byte < unbiased_limit);
        let missing = length - password.chars().count();
        password
            .extend(accepted.take(missing).filter_map(|byte| letters.get(byte % letters.len())));
    }
    Ok(password)
}
