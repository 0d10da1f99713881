//! Parses Ansible's INI inventory format into the same tree as the YAML format.

use std::collections::BTreeMap;
use std::sync::Arc;

use k3sup_rs_core::yaml::{Document, Entry, Node, SourceDiagnostic, SourcePosition, Value};

use super::literal::{parse_literal, split_words};

/// The kind of an INI section.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SectionKind {
    Hosts,
    Vars,
    Children,
}

/// A group that is listed as a child before it is declared, with its parents.
struct PendingChildGroup {
    name: String,
    parents: Vec<(String, SourcePosition)>,
}

/// The parser state for one INI file.
struct IniInventoryParser {
    /// The entries of the tree's root. A group may have several entries, which the tree reader
    /// merges.
    groups: Vec<Entry>,
    /// The groups that have a hosts or children section.
    declared: Vec<String>,
    pending: Vec<PendingChildGroup>,
    /// The original text of the values that are numbers.
    spellings: BTreeMap<SourcePosition, String>,
}

/// Parses `text`, the content of `file_name`. Values are Python literals. `known_groups` lists the
/// groups from earlier files.
pub(super) fn parse(
    file_name: &str,
    text: &str,
    known_groups: &[String],
) -> Result<Document, Vec<SourceDiagnostic>> {
    let file: Arc<str> = file_name.into();
    let mut parser = IniInventoryParser {
        groups: Vec::new(),
        declared: known_groups.to_vec(),
        pending: Vec::new(),
        spellings: BTreeMap::new(),
    };
    let mut errors = Vec::new();
    let mut section = ("ungrouped".to_owned(), SectionKind::Hosts);
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    for (index, raw_line) in text.split('\n').enumerate() {
        let line = raw_line.trim();
        let column = 1 + raw_line.chars().take_while(|c| c.is_whitespace()).count();
        let mark = SourcePosition::new(Arc::clone(&file), index + 1, column);
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        let result = match parse_header(line, &mark) {
            Some(Ok((name, kind))) => {
                parser.declare(&name, kind, &mark);
                section = (name, kind);
                Ok(())
            }
            Some(Err(diagnostic)) => Err(diagnostic),
            None => parser.parse_line(line, &section.0, section.1, &mark),
        };
        errors.extend(result.err());
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    parser.finish();
    let root = Node { value: Value::Map(parser.groups), mark: SourcePosition::new(file, 1, 1) };
    root.require_decoded().map_err(|diagnostic| vec![diagnostic])?;
    Ok(Document::from_root(root).with_spellings(parser.spellings))
}

/// Parses a section header into its group and kind. Returns `None` for other lines, such as the
/// host `[1:3].example`.
fn parse_header(
    line: &str,
    mark: &SourcePosition,
) -> Option<Result<(String, SectionKind), SourceDiagnostic>> {
    let (inside, after) = line.strip_prefix('[')?.split_once(']')?;
    let is_whole_line = after.trim_start().is_empty() || after.trim_start().starts_with('#');
    if !is_whole_line {
        return None;
    }
    let (name, kind) = inside.split_once(':').map_or((inside, None), |(a, b)| (a, Some(b)));
    if name.is_empty() || name.contains(char::is_whitespace) {
        return Some(Err(mark
            .finding(format!("`{name}` is not a valid group name"))
            .hint("write a section header as `[group]`, without spaces")));
    }
    let kind = match kind {
        None | Some("hosts") => SectionKind::Hosts,
        Some("vars") => SectionKind::Vars,
        Some("children") => SectionKind::Children,
        Some(other) => {
            return Some(Err(mark
                .finding(format!("unknown section type `{other}`"))
                .hint("use `[group]`, `[group:vars]` or `[group:children]`")));
        }
    };
    Some(Ok((name.to_owned(), kind)))
}

impl IniInventoryParser {
    /// Starts a section. As in Ansible, a child group joins its parents when it is declared, which
    /// determines the order of their children.
    fn declare(&mut self, name: &str, kind: SectionKind, mark: &SourcePosition) {
        self.groups.push(entry(name, Value::Null, mark));
        if kind == SectionKind::Vars
            || self.declared.iter().any(|declared_name| declared_name == name)
        {
            return;
        }
        self.declared.push(name.to_owned());
        if let Some(index) = self.pending.iter().position(|pending| pending.name == name) {
            let pending = self.pending.remove(index);
            for (parent, mark) in pending.parents {
                self.add_child_group(&parent, name, &mark);
            }
        }
    }

    fn add_child_group(&mut self, parent: &str, child: &str, mark: &SourcePosition) {
        self.add_to_group(parent, "children", entry(child, Value::Null, mark), mark);
    }

    /// Adds `item` to the `hosts`, `vars` or `children` mapping (`part`) of a group.
    fn add_to_group(&mut self, group: &str, part: &str, item: Entry, mark: &SourcePosition) {
        let part = entry(part, Value::Map(vec![item]), mark);
        self.groups.push(entry(group, Value::Map(vec![part]), mark));
    }

    fn parse_line(
        &mut self,
        line: &str,
        group: &str,
        kind: SectionKind,
        mark: &SourcePosition,
    ) -> Result<(), SourceDiagnostic> {
        match kind {
            SectionKind::Vars => {
                let (name, value) = line
                    .split_once('=')
                    .ok_or_else(|| mark.finding("expected `name=value` in a `:vars` section"))?;
                let variable = self.variable(name.trim(), value.trim(), mark);
                self.add_to_group(group, "vars", variable, mark);
            }
            SectionKind::Children => {
                let name = line.split('#').next().unwrap_or(line).trim();
                if name.contains([' ', '\t', ':', ']']) {
                    return Err(mark.finding(format!("`{name}` is not a valid group name")));
                }
                if self.declared.iter().any(|candidate| candidate == name) {
                    self.add_child_group(group, name, mark);
                } else if let Some(pending) =
                    self.pending.iter_mut().find(|candidate| candidate.name == name)
                {
                    pending.parents.push((group.to_owned(), mark.clone()));
                } else {
                    let parents = vec![(group.to_owned(), mark.clone())];
                    self.pending.push(PendingChildGroup { name: name.to_owned(), parents });
                }
            }
            SectionKind::Hosts => {
                let host = self.host(line, mark)?;
                self.add_to_group(group, "hosts", host, mark);
            }
        }
        Ok(())
    }

    /// Attaches the child groups that are declared in another file or not at all.
    fn finish(&mut self) {
        for pending in std::mem::take(&mut self.pending) {
            for (parent, mark) in pending.parents {
                self.add_child_group(&parent, &pending.name, &mark);
            }
        }
    }

    fn variable(&mut self, name: &str, text: &str, mark: &SourcePosition) -> Entry {
        let value = parse_literal(text, mark);
        if matches!(value, Value::Int(_) | Value::Float(_)) {
            let number = text.split('#').next().unwrap_or(text).trim();
            self.spellings.insert(mark.clone(), number.to_owned());
        }
        entry(name, value, mark)
    }

    fn host(&mut self, line: &str, mark: &SourcePosition) -> Result<Entry, SourceDiagnostic> {
        let mut words = split_words(line).map_err(|reason| mark.finding(reason))?.into_iter();
        let name = words.next().unwrap_or_default();
        if name.ends_with(':') || name == "---" {
            return Err(mark
                .finding(format!("`{name}` is not a valid host name"))
                .hint("if the file is meant to be YAML, it has a syntax error"));
        }
        let mut vars = Vec::new();
        let mut offset = 0;
        for word in words {
            let (key, value) = word
                .split_once('=')
                .ok_or_else(|| mark.finding("expected `name=value` after the host name"))?;
            let rest = line.get(offset + 1..).unwrap_or_default();
            offset += 1 + rest.find(&format!("{key}=")).unwrap_or_default();
            let column =
                mark.column + line.char_indices().take_while(|(at, _)| *at < offset).count();
            vars.push(self.variable(key, value, &SourcePosition { column, ..mark.clone() }));
        }
        Ok(entry(&name, Value::Map(vars), mark))
    }
}

fn entry(key: &str, value: Value, mark: &SourcePosition) -> Entry {
    Entry { key: key.into(), key_mark: mark.clone(), value: Node { value, mark: mark.clone() } }
}
