//! Builds the tree from parser events without recursion, enforcing all limits along the way.

use std::borrow::Cow;
use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use regex::{Captures, regex};
use saphyr_parser::{Event, Marker, Parser, ScalarStyle, Span};
use serde::de::IgnoredAny;

use super::encoding::{UNDECODABLE, decode};
use super::finding::{DUPLICATE_KEY, SourceDiagnostic, SourcePosition};
use super::indentation::{Padding, indent_continuation_lines, is_indentation_error};
use super::kubectl;
use super::node::{Entry, Node, UNSAFE_KEY, Value};
use super::tags::{collection_tag, scalar_value, tagged};
use crate::limits::YAML_BYTES_MAX;

/// The maximum nesting depth of lists and mappings, after expanding aliases.
pub const DEPTH_MAX: usize = 64;

/// The total weight that anchors and aliases may copy, counting one per node and one per byte of
/// text.
const COPY_WEIGHT_MAX: usize = 2 * 1024 * 1024;

/// A parsed YAML document.
#[derive(Clone, Debug, PartialEq)]
pub struct Document {
    root: Node,
    /// The text of numbers and booleans that were not written in their usual form.
    spellings: BTreeMap<SourcePosition, String>,
}

impl Document {
    /// Returns the root node, which is [`Value::Null`] for empty input.
    pub fn root(&self) -> &Node {
        &self.root
    }

    /// Wraps a tree that was parsed from another syntax.
    pub fn from_root(root: Node) -> Self {
        Self { root, spellings: BTreeMap::new() }
    }

    /// Records the original text of the numbers and booleans at the given positions.
    #[must_use]
    pub fn with_spellings(self, spellings: BTreeMap<SourcePosition, String>) -> Self {
        Self { spellings, ..self }
    }

    /// Returns the original text of a number or boolean in this document, if converting the value
    /// back to text would give something else: `0640` for 416, `1.30` for 1.3, `yes` for true.
    pub fn spelling(&self, node: &Node) -> Option<&str> {
        self.spellings
            .get(&node.mark)
            .map(String::as_str)
            .filter(|text| node.value.differs_from(text))
    }

    /// Consumes the document and returns its root node.
    pub fn into_root(self) -> Node {
        self.root
    }
}

/// Parses `bytes`, the content of `file_name` (used only in findings). Only comments may
/// have undecodable bytes.
pub fn parse_bytes(file_name: &str, bytes: &[u8]) -> Result<Document, Vec<SourceDiagnostic>> {
    parse(file_name, &decode(bytes))
}

/// Parses `text`, the content of `file_name` (used only in findings), as a single document.
///
/// All duplicate keys are reported together. The first syntax error or exceeded limit ends the
/// parse.
pub fn parse(file_name: &str, text: &str) -> Result<Document, Vec<SourceDiagnostic>> {
    match parse_partial(file_name, text) {
        (Some(document), diagnostics) if diagnostics.is_empty() => Ok(document),
        (_, diagnostics) => Err(diagnostics),
    }
}

/// Like [`parse`], but also returns the document if it has duplicate keys, keeping both values, so
/// that the caller can look for more errors. If there are findings, the document must not be used
/// for anything else.
pub fn parse_partial(file_name: &str, text: &str) -> (Option<Document>, Vec<SourceDiagnostic>) {
    parse_dialect(file_name, text, Dialect::Ansible)
}

/// Like [`parse`], but resolves scalars, keys and merges as kubectl does. Also returns warnings about
/// the keys that are repeated or converted.
///
/// A repeated key at the top level is still an error: it means that a `---` is missing.
pub fn parse_as_kubectl(
    file_name: &str,
    text: &str,
) -> Result<(Node, Vec<SourceDiagnostic>), Vec<SourceDiagnostic>> {
    match parse_dialect(file_name, text, Dialect::Kubectl) {
        (Some(document), warnings) => Ok((document.root, warnings)),
        (None, errors) => Err(errors),
    }
}

/// The program whose reading of YAML applies.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Dialect {
    #[default]
    Ansible,
    Kubectl,
}

fn parse_dialect(
    file_name: &str,
    text: &str,
    dialect: Dialect,
) -> (Option<Document>, Vec<SourceDiagnostic>) {
    let file: Arc<str> = file_name.into();
    let start = SourcePosition { file: Arc::clone(&file), line: 1, column: 1 };
    if text.len() > YAML_BYTES_MAX {
        let message = format!(
            "the file has {} bytes, which exceeds the limit of {YAML_BYTES_MAX}",
            text.len()
        );
        return (None, vec![start.finding(message)]);
    }
    let text = text.trim_prefix('\u{feff}');
    let parsed = build(text, &start, Padding::default(), dialect);
    if parsed.1.iter().any(|diagnostic| is_indentation_error(&diagnostic.message))
        && let Some((text, padding)) = indent_continuation_lines(text)
    {
        return build(&text, &start, padding, dialect);
    }
    if parsed.0.is_none() && serde_json::from_str::<IgnoredAny>(text).is_ok() {
        return build(&join_surrogate_pairs(text), &start, Padding::default(), dialect);
    }
    parsed
}

/// Replaces the pairs of escapes in `json` that stand for one character, which YAML lacks.
fn join_surrogate_pairs(json: &str) -> Cow<'_, str> {
    regex!(r"(?i-u)\\\\|\\ud[89ab]\w\w\\ud[c-f]\w\w").replace_all(json, |escape: &Captures<'_>| {
        let (escape, []) = escape.extract();
        match serde_json::from_str::<char>(&format!("\"{escape}\"")) {
            Ok(character) => format!("\\U{:08x}", u32::from(character)),
            Err(_) => escape.to_owned(),
        }
    })
}

fn build(
    text: &str,
    start: &SourcePosition,
    padding: Padding,
    dialect: Dialect,
) -> (Option<Document>, Vec<SourceDiagnostic>) {
    let mut builder =
        Builder { file: Arc::clone(&start.file), padding, dialect, ..Builder::default() };
    let lines = LazyCell::new(|| text.lines().collect::<Vec<_>>());
    for event in Parser::new_from_str(text) {
        let step = match event {
            Ok((event, mut span)) => {
                if let Event::Scalar(content, ScalarStyle::Literal | ScalarStyle::Folded, ..) =
                    &event
                    && !content.trim().is_empty()
                {
                    span.start = content_start(&lines, span.start);
                }
                builder.handle_event(event, span)
            }
            Err(error) => {
                let diagnostic = builder.mark(error.marker()).finding(error.info());
                Err(SourceDiagnostic {
                    hint: pasted_text_hint(text, diagnostic.line),
                    ..diagnostic
                })
            }
        };
        if let Err(diagnostic) = step {
            builder.diagnostics.push(diagnostic);
            return (None, builder.diagnostics);
        }
    }
    let root = builder.root.unwrap_or(Node { value: Value::Null, mark: start.clone() });
    if let Err(diagnostic) = root.require_decoded() {
        return (None, vec![diagnostic]);
    }
    (Some(Document { root, spellings: builder.spellings }), builder.diagnostics)
}

/// Returns where the text of the block scalar with `header` starts. Positions inside it count from
/// there.
fn content_start(lines: &[&str], header: Marker) -> Marker {
    let mut following = lines.iter().enumerate().skip(header.line());
    let first = following.find_map(|(index, line)| Some((index, line.find(|it| it != ' ')?)));
    first.map_or(header, |(index, column)| Marker::new(header.index(), index + 1, column))
}

/// Names what an editor, or copying from a web page, may have left on the `line` of an error, or just above it.
fn pasted_text_hint(text: &str, line: usize) -> Option<String> {
    text.lines().zip(1..=line).skip(line.saturating_sub(2)).find_map(|(text, number)| {
        if text.contains('\0') || text.contains(UNDECODABLE) {
            return Some("save the file as UTF-8".to_owned());
        }
        if text.starts_with("```") {
            return Some(format!("remove the Markdown code fence on line {number}"));
        }
        text.contains('\u{a0}').then(|| format!("line {number} contains a non-breaking space"))
    })
}

/// A list or mapping that is not complete yet.
struct Frame {
    mark: SourcePosition,
    anchor: usize,
    /// Whether the collection is tagged `!unsafe`, which disables templating for its strings.
    is_unsafe: bool,
    kind: FrameKind,
}

enum FrameKind {
    Seq(Vec<Node>),
    Map(MapFrame),
}

#[derive(Default)]
struct MapFrame {
    entries: Vec<Entry>,
    seen: HashMap<Arc<str>, usize>,
    key: Option<(Arc<str>, SourcePosition)>,
    merged: Vec<Node>,
}

/// The YAML 1.1 merge key, which copies in the entries of other mappings.
const MERGE_KEY: &str = "<<";

#[derive(Default)]
struct Builder {
    file: Arc<str>,
    stack: Vec<Frame>,
    anchors: HashMap<usize, Node>,
    copied_weight: usize,
    root: Option<Node>,
    documents: usize,
    dialect: Dialect,
    padding: Padding,
    spellings: BTreeMap<SourcePosition, String>,
    diagnostics: Vec<SourceDiagnostic>,
}

impl Builder {
    fn mark(&self, marker: &Marker) -> SourcePosition {
        let line = marker.line().max(1);
        let column = marker.col().saturating_sub(self.padding.of_line(line)) + 1;
        SourcePosition { file: Arc::clone(&self.file), line, column }
    }

    fn handle_event(&mut self, event: Event<'_>, span: Span) -> Result<(), SourceDiagnostic> {
        let mark = self.mark(&span.start);
        match event {
            Event::DocumentStart(_) => {
                self.documents += 1;
                if self.documents > 1 {
                    return Err(mark.finding("a second document in one file"));
                }
            }
            Event::Scalar(text, style, anchor, tag) => {
                let plain = style == ScalarStyle::Plain;
                if self.awaits_key() {
                    return self.handle_key(
                        &text,
                        plain && tag.as_ref().is_none_or(|tag| tag.suffix != "str"),
                        mark,
                    );
                }
                let value = match self.dialect {
                    Dialect::Ansible => scalar_value(&text, plain, tag.as_deref(), &mark)?,
                    Dialect::Kubectl => kubectl::scalar_value(&text, plain, tag.as_deref(), &mark)?,
                };
                if tag.is_none() && value.differs_from(&text) {
                    self.spellings.insert(mark.clone(), text.to_string());
                }
                self.complete(Node { value, mark }, anchor)?;
            }
            Event::SequenceStart(anchor, tag) => {
                let is_unsafe = collection_tag(tag.as_deref(), "seq", &mark)?;
                self.push(Frame { mark, anchor, is_unsafe, kind: FrameKind::Seq(Vec::new()) })?;
            }
            Event::MappingStart(anchor, tag) => {
                let is_unsafe = collection_tag(tag.as_deref(), "map", &mark)?;
                let kind = FrameKind::Map(MapFrame::default());
                self.push(Frame { mark, anchor, is_unsafe, kind })?;
            }
            Event::SequenceEnd | Event::MappingEnd => self.pop()?,
            Event::Alias(id) => self.expand_alias(id, &mark)?,
            Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentEnd => {}
        }
        Ok(())
    }

    fn awaits_key(&self) -> bool {
        match self.stack.last().map(|frame| &frame.kind) {
            Some(FrameKind::Map(map)) => map.key.is_none(),
            _ => false,
        }
    }

    fn handle_key(
        &mut self,
        text: &str,
        plain: bool,
        mark: SourcePosition,
    ) -> Result<(), SourceDiagnostic> {
        let (is_kubectl, is_top_level) = (self.dialect == Dialect::Kubectl, self.stack.len() == 1);
        let key: Arc<str> =
            if is_kubectl && plain { kubectl::key(text).into() } else { text.into() };
        if *key != *text {
            let warning =
                mark.finding(format!("the key `{text}` is read as `{key}`, as in kubectl"));
            self.diagnostics.push(warning.hint("put it in quotes"));
        }
        let Some(Frame { kind: FrameKind::Map(map), .. }) = self.stack.last_mut() else {
            return Err(mark.finding("found a key outside a mapping"));
        };
        if !(plain && text == MERGE_KEY)
            && let Some(first_line) = map.seen.insert(Arc::clone(&key), mark.line)
        {
            let duplicate =
                mark.finding(format!("{DUPLICATE_KEY} `{text}`, first given on line {first_line}"));
            if is_kubectl && is_top_level {
                return Err(duplicate.hint("separate objects with `---`"));
            }
            self.diagnostics.push(duplicate);
        }
        map.key = Some((key, mark));
        Ok(())
    }

    fn push(&mut self, frame: Frame) -> Result<(), SourceDiagnostic> {
        if self.awaits_key() {
            return Err(frame
                .mark
                .finding("a list or mapping can not be a key")
                .hint("a value that begins with `{` or `[`, like `{{ … }}`, needs quotes"));
        }
        if self.stack.len() >= DEPTH_MAX {
            return Err(frame.mark.finding(format!("nested deeper than {DEPTH_MAX} levels")));
        }
        self.stack.push(frame);
        Ok(())
    }

    fn pop(&mut self) -> Result<(), SourceDiagnostic> {
        let Some(Frame { mark, anchor, is_unsafe, kind }) = self.stack.pop() else {
            return Ok(());
        };
        let mut value = match kind {
            FrameKind::Seq(items) => Value::Seq(items),
            FrameKind::Map(map) if self.dialect == Dialect::Kubectl => {
                Value::Map(kubectl::last_entries(map.entries))
            }
            FrameKind::Map(map) => Value::Map(merge(map)?),
        };
        if is_unsafe {
            value = tagged(UNSAFE_KEY, value, &mark);
        }
        self.complete(Node { value, mark }, anchor)
    }

    /// Attaches a finished node to its parent. `anchor` is the parser's ID of the node's anchor, or
    /// 0 if it has none.
    fn complete(&mut self, node: Node, anchor: usize) -> Result<(), SourceDiagnostic> {
        if anchor > 0 {
            self.count_copy(&node)?;
            self.anchors.insert(anchor, node.clone());
        }
        match self.stack.last_mut().map(|frame| &mut frame.kind) {
            None => self.root = Some(node),
            Some(FrameKind::Seq(items)) => items.push(node),
            Some(FrameKind::Map(map)) => match map.key.take() {
                Some((key, _)) if &*key == MERGE_KEY && !map.seen.contains_key(MERGE_KEY) => {
                    match self.dialect {
                        Dialect::Ansible => map.merged.push(node),
                        // A merge overrides the keys above it.
                        Dialect::Kubectl => map
                            .entries
                            .extend(merge(MapFrame { merged: vec![node], ..MapFrame::default() })?),
                    }
                }
                Some((key, key_mark)) => map.entries.push(Entry { key, key_mark, value: node }),
                None => return Err(node.finding("found a mapping value without a key")),
            },
        }
        Ok(())
    }

    fn expand_alias(&mut self, id: usize, mark: &SourcePosition) -> Result<(), SourceDiagnostic> {
        if self.awaits_key() {
            return Err(mark.finding("an alias can not be a key"));
        }
        let Some(node) = self.anchors.get(&id) else {
            return Err(mark.finding("an alias inside its own anchor"));
        };
        // The copy keeps the original's positions, because that is where the user has to edit it.
        let node = node.clone();
        self.count_copy(&node)?;
        if self.stack.len() + depth(&node) > DEPTH_MAX {
            return Err(mark.finding(format!("nested deeper than {DEPTH_MAX} levels")));
        }
        self.complete(node, 0)
    }

    /// Counts a copy of `node` against the limit for anchors and aliases.
    fn count_copy(&mut self, node: &Node) -> Result<(), SourceDiagnostic> {
        self.copied_weight += weight(node);
        if self.copied_weight > COPY_WEIGHT_MAX {
            return Err(node.finding(
                "anchors and aliases repeat too much data and exceed the expansion limit",
            ));
        }
        Ok(())
    }
}

/// Returns the entries followed by those merged with `<<`. The mapping's own keys take precedence,
/// then earlier merges.
fn merge(map: MapFrame) -> Result<Vec<Entry>, SourceDiagnostic> {
    let MapFrame { mut entries, mut seen, merged, .. } = map;
    let sources = merged.into_iter().flat_map(|node| match node.value {
        Value::Seq(items) => items,
        _ => vec![node],
    });
    for source in sources {
        let Value::Map(source_entries) = source.value else {
            return Err(source.finding(format!(
                "`<<` takes a mapping or a list of mappings, found {}",
                source.kind()
            )));
        };
        for entry in source_entries {
            if seen.insert(Arc::clone(&entry.key), entry.key_mark.line).is_none() {
                entries.push(entry);
            }
        }
    }
    Ok(entries)
}

/// Counts one per node and one per byte of text. Recursion is bounded by [`DEPTH_MAX`].
fn weight(node: &Node) -> usize {
    match &node.value {
        Value::String(text) => 1 + text.len(),
        Value::Seq(items) => 1 + items.iter().map(weight).sum::<usize>(),
        Value::Map(entries) => {
            1 + entries.iter().map(|e| 1 + e.key.len() + weight(&e.value)).sum::<usize>()
        }
        _ => 1,
    }
}

/// Returns the nesting depth of lists and mappings, including the node itself.
fn depth(node: &Node) -> usize {
    match &node.value {
        Value::Seq(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Map(entries) => 1 + entries.iter().map(|e| depth(&e.value)).max().unwrap_or(0),
        _ => 0,
    }
}
