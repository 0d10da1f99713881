//! Path filters. Most operate only on the string and do not access the disk.

use std::path::{Path, PathBuf};

use minijinja::value::Value;
use minijinja::{Environment, Error};

use super::{FilterArgs, add_filter, invalid, is_list, items_of, string_of, tuple};
use crate::limits;
use crate::scope::lookup_context;

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "basename", |path, _| {
        Ok(Value::from(string_of(path)?.rsplit('/').next().unwrap_or_default()))
    });
    add_filter(env, "dirname", |path, _| string_of(path).map(|path| Value::from(dirname(path))));
    add_filter(env, "splitext", |path, _| {
        let path = string_of(path)?;
        let (root, extension) = splitext(path);
        Ok(pair(root, extension))
    });
    add_filter(env, "normpath", |path, _| string_of(path).map(|path| Value::from(normalize(path))));
    add_filter(env, "path_join", |paths, _| {
        if paths.as_str().is_some() {
            return Ok(paths.clone());
        }
        let parts = path_list(paths)?;
        Ok(Value::from(parts.iter().fold(String::new(), |path, part| join(&path, part))))
    });
    add_filter(env, "commonpath", commonpath);
    add_filter(env, "relpath", relpath);
    add_filter(env, "realpath", |path, _| {
        Ok(Value::from(lookup_context()?.real(&on_control_node(path)?).display().to_string()))
    });
    add_filter(env, "expanduser", |path, _| expand_home(string_of(path)?).map(Value::from));
    add_filter(env, "expandvars", |text, _| expand_variables(string_of(text)?).map(Value::from));
    add_filter(env, "fileglob", |pattern, _| {
        let context = lookup_context()?;
        let matches = context.glob(&on_control_node(pattern)?.to_string_lossy()).into_iter();
        let files = matches.filter(|path| context.look(path).is_some_and(|entry| entry.is_file));
        // A relative pattern yields relative paths.
        let base = if string_of(pattern)?.starts_with('/') {
            PathBuf::new()
        } else {
            context.working_directory()
        };
        Ok(files.map(|path| Value::from(path.trim_prefix(&base).display().to_string())).collect())
    });
    add_filter(env, "win_basename", |path, _| {
        let path = string_of(path)?;
        let (_, rest) = drive(path);
        Ok(Value::from(rest.rsplit(['\\', '/']).next().unwrap_or_default()))
    });
    add_filter(env, "win_dirname", |path, _| {
        let path = string_of(path)?;
        let (drive, rest) = drive(path);
        let end = rest.rfind(['\\', '/']).map_or(0, |index| index + 1);
        let head = rest.get(..end).unwrap_or_default();
        let bare = head.trim_end_matches(['\\', '/']);
        Ok(Value::from(format!("{drive}{}", if bare.is_empty() { head } else { bare })))
    });
    add_filter(env, "win_splitdrive", |path, _| {
        let path = string_of(path)?;
        let (drive, rest) = drive(path);
        Ok(pair(drive, rest))
    });
}

/// Resolves `path` against the working directory, as Ansible's path filters and tests do.
pub(super) fn on_control_node(path: &Value) -> Result<PathBuf, Error> {
    match string_of(path)? {
        // An empty path would otherwise name the working directory, which exists.
        "" => Ok(PathBuf::new()),
        path => Ok(lookup_context()?.working_directory().join(path)),
    }
}

/// Returns the paths in a list, which must not be empty.
fn path_list(paths: &Value) -> Result<Vec<String>, Error> {
    if !is_list(paths) || !paths.is_true() {
        return Err(invalid("the filter expects a list with at least one path"));
    }
    limits::Size::of(paths)?;
    items_of(paths)?.iter().map(|path| string_of(path).map(str::to_owned)).collect()
}

fn pair(first: &str, second: &str) -> Value {
    tuple(vec![Value::from(first), Value::from(second)])
}

/// Splits a Windows path into its drive and the rest.
fn drive(path: &str) -> (&str, &str) {
    match path.as_bytes() {
        [_, b':', ..] => path.split_at(2),
        _ => ("", path),
    }
}

pub(crate) fn dirname(path: &str) -> String {
    let end = path.rfind('/').map_or(0, |slash| slash + 1);
    let head = path.get(..end).unwrap_or_default();
    let bare = head.trim_end_matches('/');
    if bare.is_empty() { head.to_owned() } else { bare.to_owned() }
}

pub(crate) fn splitext(path: &str) -> (&str, &str) {
    let name_start = path.rfind('/').map_or(0, |slash| slash + 1);
    let name = path.get(name_start..).unwrap_or_default();
    let dots = name.len() - name.trim_start_matches('.').len();
    match name.get(dots..).and_then(|name| name.rfind('.')) {
        Some(dot) => path.split_at(name_start + dots + dot),
        None => (path, ""),
    }
}

/// Implements Python's `os.path.join`: an absolute `part` replaces `path`.
pub(crate) fn join(path: &str, part: &str) -> String {
    if part.starts_with('/') || path.is_empty() {
        part.to_owned()
    } else if path.ends_with('/') {
        format!("{path}{part}")
    } else {
        format!("{path}/{part}")
    }
}

/// Normalizes a path lexically, removing `.`, `..` and double slashes.
pub(crate) fn normalize(path: &str) -> String {
    let is_absolute = path.starts_with('/');
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => {
                parts.pop();
            }
            ".." if is_absolute => {}
            part => parts.push(part),
        }
    }
    let joined = parts.join("/");
    match (is_absolute, joined.is_empty()) {
        // POSIX leaves the meaning of two leading slashes to the implementation.
        (true, _) if path.starts_with("//") && !path.starts_with("///") => format!("//{joined}"),
        (true, _) => format!("/{joined}"),
        (false, true) => ".".to_owned(),
        (false, false) => joined,
    }
}

/// Makes `path` absolute, relative to the working directory.
fn to_absolute(path: &str) -> Result<String, Error> {
    if path.starts_with('/') {
        return Ok(normalize(path));
    }
    let context = lookup_context()?;
    let cwd = context.real(&context.working_directory().join("."));
    Ok(normalize(&join(&cwd.display().to_string(), path)))
}

fn commonpath(paths: &Value, _: &mut FilterArgs) -> Result<Value, Error> {
    let paths = path_list(paths)?;
    let split = |path: &String| -> Vec<String> {
        path.split('/').filter(|part| !part.is_empty() && *part != ".").map(str::to_owned).collect()
    };
    let first = &paths.first().cloned().unwrap_or_default();
    if paths.iter().any(|path| path.starts_with('/') != first.starts_with('/')) {
        return Err(invalid("cannot mix absolute and relative paths"));
    }
    let mut common = split(first);
    for path in &paths {
        let parts = split(path);
        let common_len = common.iter().zip(&parts).take_while(|(a, b)| a == b).count();
        common.truncate(common_len);
    }
    let root = if first.starts_with('/') { "/" } else { "" };
    Ok(Value::from(format!("{root}{}", common.join("/"))))
}

fn relpath(path: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let start = args.text("start")?.unwrap_or_else(|| ".".to_owned());
    let path = string_of(path)?;
    // Two relative paths share the same base, unless they leave it.
    let resolve = |text: &str| {
        if [path, &start].iter().any(|text| text.starts_with('/') || text.contains("..")) {
            to_absolute(text)
        } else {
            Ok(normalize(&join("/", text)))
        }
    };
    let (to, from) = (resolve(path)?, resolve(&start)?);
    let split = |path: &str| -> Vec<String> {
        path.split('/').filter(|part| !part.is_empty()).map(str::to_owned).collect()
    };
    let (to, from) = (split(&to), split(&from));
    let common_len = to.iter().zip(&from).take_while(|(a, b)| a == b).count();
    let up = std::iter::repeat_n("..", from.len() - common_len);
    let parts: Vec<&str> = up.chain(to.iter().skip(common_len).map(String::as_str)).collect();
    Ok(Value::from(if parts.is_empty() { ".".to_owned() } else { parts.join("/") }))
}

/// Expands `~` to the current user's home directory, and `~NAME` to that of a local user.
pub(crate) fn expand_home(path: &str) -> Result<String, Error> {
    let Some(rest) = path.strip_prefix('~') else { return Ok(path.to_owned()) };
    let (user, rest) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let context = lookup_context()?;
    let home = if user.is_empty() {
        context.environment("HOME")
    } else {
        let users = context.read(Path::new("/etc/passwd")).map_err(invalid)?.unwrap_or_default();
        let users = String::from_utf8_lossy(&users);
        let entry = users.lines().find(|line| line.split(':').next() == Some(user));
        entry.and_then(|line| line.split(':').nth(5)).map(str::to_owned)
    };
    Ok(home.map_or_else(|| path.to_owned(), |home| format!("{}{rest}", home.trim_end_matches('/'))))
}

/// Expands `$NAME` and `${NAME}`. Unset variables are left unchanged.
fn expand_variables(text: &str) -> Result<String, Error> {
    if !text.contains('$') {
        return Ok(text.to_owned());
    }
    let context = lookup_context()?;
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        out.push_str(before);
        let braced = after.strip_prefix('{').and_then(|inner| inner.split_once('}'));
        let bare = || {
            let end = after.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let end = end.unwrap_or(after.len());
            (after.get(..end).unwrap_or_default(), end)
        };
        let (name, reference_len) = braced.map_or_else(bare, |(name, _)| (name, name.len() + 2));
        match context.environment(name).filter(|_| !name.is_empty()) {
            Some(value) => limits::append(&mut out, &[&value])?,
            None => out.extend(["$", after.get(..reference_len).unwrap_or_default()]),
        }
        rest = after.get(reference_len..).unwrap_or_default();
    }
    out.push_str(rest);
    Ok(out)
}
