//! The `ini` lookup. It reads a file as strictly as Python's `configparser` does.

use minijinja::Error;
use minijinja::value::Value;

use super::files::find_and_decode;
use super::{LookupCall, LookupOptions, flatten_once};
use crate::filters::invalid;
use crate::ini::{self, Content};
use crate::limits;
use crate::pattern::{Pattern, RegexFlags};

/// The section whose entries apply to every other.
const DEFAULT_SECTION: &str = "DEFAULT";

/// The maximum depth of `%(name)s` references, as in Python.
const REFERENCES_MAX: usize = 10;

pub(super) fn ini(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    // As in Ansible, the options inside a term also apply to the terms after it.
    let mut options = call.options.clone();
    let mut results = Vec::new();
    for term in call.texts()? {
        let key = take_inline_options(&term, &mut options)?;
        let file = options.text_or("file", "ansible.ini")?;
        let text = find_and_decode(call.scope, &file, options.encoding()?)?;
        let section = IniSection::read(&text, &file, &options)?;
        if options.flag("re", false)? {
            let pattern = Pattern::new(&key, RegexFlags::default()).map_err(invalid)?;
            for entry in &section.entries {
                let found = pattern.search(&entry.key).map_err(invalid)?;
                if found.and_then(|found| found.get(0)).is_some_and(|all| all.start() == 0) {
                    results.push(Value::from(section.value_of(entry)?.unwrap_or_default()));
                }
            }
        } else if let Some(entry) = section.find(&key) {
            results.extend(section.value_of(entry)?.map(Value::from));
        } else {
            results.push(options.value("default")?.cloned().unwrap_or_else(|| Value::from("")));
        }
    }
    flatten_once(&results)
}

/// Sets the options in `term` and returns its key. This lookup has no quoting: a key or a value
/// extends to the next `name=`.
fn take_inline_options(term: &str, options: &mut LookupOptions) -> Result<String, Error> {
    let mut phrases = vec![String::new()];
    for word in term.split_whitespace() {
        match phrases.last_mut() {
            Some(phrase) if !word.contains('=') => phrase.extend([" ", word]),
            _ => phrases.push(word.to_owned()),
        }
    }
    for (name, value) in phrases.iter().filter_map(|phrase| phrase.split_once('=')) {
        options.set(name, Value::from(value))?;
    }
    let key = phrases.first().map(|key| key.trim().to_owned()).filter(|key| !key.is_empty());
    key.ok_or_else(|| invalid("No key to look up was provided: start the term of `ini` with one"))
}

struct Entry {
    section: String,
    key: String,
    /// `None` for a key without a delimiter.
    value: Option<String>,
}

/// The entries that apply to one section, the inherited ones first.
struct IniSection {
    entries: Vec<Entry>,
    case_sensitive: bool,
    interpolates: bool,
}

impl IniSection {
    fn read(text: &str, file: &str, options: &LookupOptions) -> Result<Self, Error> {
        let is_properties = options.choice("type", &["ini", "properties"])? == "properties";
        let wanted =
            if is_properties { String::new() } else { options.text_or("section", "global")? };
        let case_sensitive = options.flag("case_sensitive", false)?;
        let bare_keys =
            options.flag("allow_no_value", false)? || options.flag("allow_none", false)?;
        let parser = Parser {
            case_sensitive,
            bare_keys,
            sections: Vec::from_iter(is_properties.then_some("")),
            entries: Vec::new(),
        };
        let Parser { sections, entries, .. } = parser
            .parse(text)
            .map_err(|(line, reason)| invalid(format!("{file}:{line}: {reason}")))?;
        if wanted != DEFAULT_SECTION && !sections.contains(&wanted.as_str()) {
            return Err(invalid(format!("No section `{wanted}` in {file}")));
        }
        let applying = entries
            .into_iter()
            .filter(|entry| [&wanted, DEFAULT_SECTION].contains(&entry.section.as_str()));
        let (mut entries, own): (Vec<_>, Vec<_>) =
            applying.partition(|entry| entry.section == DEFAULT_SECTION);
        for entry in own {
            match entries.iter_mut().find(|inherited| inherited.key == entry.key) {
                Some(inherited) => *inherited = entry,
                None => entries.push(entry),
            }
        }
        Ok(Self { entries, case_sensitive, interpolates: options.flag("interpolation", true)? })
    }

    fn find(&self, key: &str) -> Option<&Entry> {
        let key = if self.case_sensitive { key.to_owned() } else { key.to_lowercase() };
        self.entries.iter().find(|entry| entry.key == key)
    }

    fn value_of(&self, entry: &Entry) -> Result<Option<String>, Error> {
        let Some(value) = entry.value.as_deref() else { return Ok(None) };
        if !self.interpolates {
            return Ok(Some(value.to_owned()));
        }
        let mut out = String::new();
        self.interpolate(&mut out, &entry.key, value, REFERENCES_MAX)?;
        Ok(Some(out))
    }

    /// Appends `text`, which belongs to `key`, with `%%` and `%(name)s` expanded.
    fn interpolate(
        &self,
        out: &mut String,
        key: &str,
        mut text: &str,
        depth: usize,
    ) -> Result<(), Error> {
        let bad_reference = || {
            invalid(format!(
                "the value of `{key}` has a `%` that is neither `%%` nor a valid `%(name)s`; pass \
                 `interpolation=false` to read it as it is"
            ))
        };
        while let Some((before, after)) = text.split_once('%') {
            limits::append(out, &[before])?;
            if let Some(rest) = after.strip_prefix('%') {
                out.push('%');
                text = rest;
                continue;
            }
            let reference = after.strip_prefix('(').and_then(|inner| inner.split_once(")s"));
            let (name, rest) = reference.filter(|_| depth > 0).ok_or_else(bad_reference)?;
            let value = self
                .find(name)
                .and_then(|entry| entry.value.as_deref())
                .ok_or_else(bad_reference)?;
            self.interpolate(out, key, value, depth - 1)?;
            text = rest;
        }
        limits::append(out, &[text])
    }
}

struct Parser<'a> {
    case_sensitive: bool,
    bare_keys: bool,
    /// The headers so far. The last is the current section.
    sections: Vec<&'a str>,
    entries: Vec<Entry>,
}

impl<'a> Parser<'a> {
    /// Parses `text`. An error has a line number, and never quotes a value.
    fn parse(mut self, text: &'a str) -> Result<Self, (usize, String)> {
        for line in ini::parse(text, None) {
            self.add(line.content).map_err(|reason| (line.number, reason))?;
        }
        Ok(self)
    }

    fn add(&mut self, content: Content<'a>) -> Result<(), String> {
        let (key, value) = match content {
            Content::Header(name) if name != DEFAULT_SECTION && self.sections.contains(&name) => {
                return Err(format!("duplicate section `{name}`"));
            }
            Content::Header(name) => {
                self.sections.push(name);
                return Ok(());
            }
            Content::Entry(key, value) => (key, value),
        };
        let section = *self
            .sections
            .last()
            .ok_or("the file has no section header; pass `type=properties`")?;
        if value.is_none() && !self.bare_keys {
            return Err("the line has no `=`; pass `allow_no_value=true`".to_owned());
        }
        let key = if self.case_sensitive { key.to_owned() } else { key.to_lowercase() };
        if self.entries.iter().any(|entry| entry.key == key && entry.section == section) {
            return Err(format!("Duplicate option in the section: `{key}`"));
        }
        self.entries.push(Entry { section: section.to_owned(), key, value });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_are_read_as_in_python() {
        let text = "[DEFAULT]\nuser = root\n; a remark\n[db]\nHost: db1\nlist = a\n  b\n[web]\nhost=web1\n";
        let pairs = |name: &str| {
            let mut options = LookupOptions::new("ini", &["section"]);
            options.set("section", Value::from(name)).unwrap();
            let section = IniSection::read(text, "a.ini", &options).ok()?;
            let pair = |entry: &Entry| format!("{}={}", entry.key, entry.value.as_ref().unwrap());
            Some(section.entries.iter().map(pair).collect::<Vec<_>>())
        };
        assert_eq!(pairs("db").unwrap(), ["user=root", "host=db1", "list=a\nb"]);
        assert_eq!(pairs("web").unwrap(), ["user=root", "host=web1"]);
        assert_eq!(pairs("none"), None);
    }
}
