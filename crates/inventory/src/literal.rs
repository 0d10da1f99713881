//! Parses the values in INI inventories: Python literals and shell-style words.

use k3sup_rs_core::yaml::{Entry, Node, SourcePosition, Value};

/// The maximum nesting depth of lists and mappings.
const DEPTH_MAX: usize = 64;

/// Parses `text` as a Python literal: `True`, `12`, `[1, 'a']`, `{'a': 1}`. Anything else is
/// returned as a string.
pub(super) fn parse_literal(text: &str, mark: &SourcePosition) -> Value {
    let mut parser = PythonLiteralParser { rest: text.trim_start(), mark };
    let value = parser.parse_tuple().filter(|_| {
        parser.skip_whitespace();
        parser.rest.is_empty() || parser.rest.starts_with('#')
    });
    value.unwrap_or_else(|| Value::String(text.to_owned()))
}

/// A parser for Python literals. Its methods return `None` for input that Python would reject.
struct PythonLiteralParser<'a> {
    rest: &'a str,
    mark: &'a SourcePosition,
}

impl PythonLiteralParser<'_> {
    fn skip_whitespace(&mut self) {
        self.rest = self.rest.trim_start();
    }

    fn consume(&mut self, start: &str) -> bool {
        self.skip_whitespace();
        let rest = self.rest.strip_prefix(start);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn node(&self, value: Value) -> Node {
        Node { value, mark: self.mark.clone() }
    }

    /// Parses one value or a comma-separated sequence.
    fn parse_tuple(&mut self) -> Option<Value> {
        let first = self.parse_value(0)?;
        if !self.consume(",") {
            return Some(first);
        }
        let mut items = vec![self.node(first)];
        self.skip_whitespace();
        while !self.rest.is_empty() && !self.rest.starts_with('#') {
            let value = self.parse_value(0)?;
            items.push(self.node(value));
            if !self.consume(",") {
                break;
            }
            self.skip_whitespace();
        }
        Some(Value::Seq(items))
    }

    fn parse_value(&mut self, depth: usize) -> Option<Value> {
        if depth > DEPTH_MAX {
            return None;
        }
        self.skip_whitespace();
        if self.consume("[") {
            return self.parse_items("]", depth).map(|(items, _)| Value::Seq(items));
        }
        if self.consume("(") {
            let (mut items, has_comma) = self.parse_items(")", depth)?;
            // Parentheses around a single value do not make a tuple.
            return if items.len() == 1 && !has_comma {
                items.pop().map(|item| item.value)
            } else {
                Some(Value::Seq(items))
            };
        }
        if self.consume("{") {
            return self.parse_mapping(depth);
        }
        self.parse_string().or_else(|| self.parse_keyword_or_number())
    }

    /// Parses values up to `end`. Also returns whether there was a trailing comma.
    fn parse_items(&mut self, end: &str, depth: usize) -> Option<(Vec<Node>, bool)> {
        let mut items = Vec::new();
        let mut has_comma = false;
        while !self.consume(end) {
            if !items.is_empty() && !has_comma {
                return None;
            }
            let value = self.parse_value(depth + 1)?;
            items.push(self.node(value));
            has_comma = self.consume(",");
        }
        Some((items, has_comma))
    }

    /// Parses a mapping or a set. A set becomes a list.
    fn parse_mapping(&mut self, depth: usize) -> Option<Value> {
        let mut entries: Vec<Entry> = Vec::new();
        let mut items = Vec::new();
        while !self.consume("}") {
            let key = self.parse_value(depth + 1)?;
            if self.consume(":") {
                let value = self.parse_value(depth + 1)?;
                let value = self.node(value);
                let key = match key {
                    Value::String(key) => key,
                    other => self.node(other).to_json().to_string(),
                };
                entries.retain(|entry| *entry.key != *key);
                entries.push(Entry { key: key.into(), key_mark: self.mark.clone(), value });
            } else {
                items.push(self.node(key));
            }
            if !self.consume(",") && !self.rest.starts_with('}') {
                return None;
            }
        }
        match (entries.is_empty(), items.is_empty()) {
            (true, false) => Some(Value::Seq(items)),
            (_, true) => Some(Value::Map(entries)),
            _ => None,
        }
    }

    /// Parses a quoted string, concatenating adjacent strings.
    fn parse_string(&mut self) -> Option<Value> {
        let mut text = None;
        loop {
            self.skip_whitespace();
            let start = self.rest.trim_start_matches(['r', 'R', 'b', 'B', 'u', 'U']);
            let prefix = self.rest.get(..self.rest.len() - start.len())?;
            if prefix.len() > 2 || !start.starts_with(['"', '\'']) {
                return text.map(Value::String);
            }
            let is_raw = prefix.contains(['r', 'R']);
            let quote = start.chars().next()?;
            let mut chars = start.char_indices().skip(1);
            let part = text.get_or_insert_with(String::new);
            loop {
                match chars.next()? {
                    (offset, c) if c == quote => {
                        self.rest = start.get(offset + 1..)?;
                        break;
                    }
                    (_, '\\') if !is_raw => match chars.next()?.1 {
                        'n' => part.push('\n'),
                        't' => part.push('\t'),
                        'r' => part.push('\r'),
                        '0' => part.push('\0'),
                        escaped @ ('\\' | '"' | '\'') => part.push(escaped),
                        code @ ('x' | 'u' | 'U') => {
                            let length = if code == 'x' {
                                2
                            } else if code == 'u' {
                                4
                            } else {
                                8
                            };
                            let digits: String =
                                chars.by_ref().take(length).map(|(_, c)| c).collect();
                            part.push(char::from_u32(u32::from_str_radix(&digits, 16).ok()?)?);
                        }
                        other => part.extend(['\\', other]),
                    },
                    (_, '\\') => part.extend(['\\', chars.next()?.1]),
                    (_, c) => part.push(c),
                }
            }
        }
    }

    /// Parses `True`, `False`, `None`, `...` or a number.
    fn parse_keyword_or_number(&mut self) -> Option<Value> {
        let is_exponent = |before: &str| before.ends_with(['e', 'E']) && !before.starts_with("0x");
        let mut end = 0;
        for (offset, c) in self.rest.char_indices() {
            let sign =
                matches!(c, '+' | '-') && (offset == 0 || is_exponent(self.rest.get(..offset)?));
            if !(c.is_ascii_alphanumeric() || matches!(c, '_' | '.') || sign) {
                break;
            }
            end = offset + c.len_utf8();
        }
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        match word {
            "True" => Some(Value::Bool(true)),
            "False" => Some(Value::Bool(false)),
            "None" => Some(Value::Null),
            "..." => Some(Value::String("...".to_owned())),
            _ => number(word),
        }
    }
}

/// Parses a Python number. Digits with a leading zero are not a number: `0644` is a string.
fn number(word: &str) -> Option<Value> {
    let unsigned = word.trim_prefix(['-', '+']);
    let has_valid_underscores =
        !unsigned.starts_with('_') && !unsigned.ends_with('_') && !unsigned.contains("__");
    if !has_valid_underscores || !unsigned.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        return None;
    }
    let digits = unsigned.replace('_', "");
    let lower = digits.to_ascii_lowercase();
    let (radix, unprefixed) = match lower.get(..2) {
        Some("0x") => (16, lower.get(2..)?),
        Some("0o") => (8, lower.get(2..)?),
        Some("0b") => (2, lower.get(2..)?),
        _ => (10, lower.as_str()),
    };
    let negative = word.starts_with('-');
    if radix != 10 || unprefixed.bytes().all(|byte| byte.is_ascii_digit()) {
        let leads_with_zero = radix == 10
            && unprefixed.starts_with('0')
            && unprefixed.bytes().any(|byte| byte != b'0');
        if leads_with_zero || unprefixed.starts_with(['-', '+']) {
            return None;
        }
        let sign = if negative { "-" } else { "" };
        return match i64::from_str_radix(&format!("{sign}{unprefixed}"), radix) {
            Ok(number) => Some(Value::Int(number)),
            // An integer that exceeds 64 bits is kept as a string.
            Err(_) if radix == 10 => Some(Value::String(format!("{sign}{unprefixed}"))),
            Err(_) => None,
        };
    }
    let is_float = unprefixed.bytes().all(|byte| byte.is_ascii_digit() || b".e+-".contains(&byte));
    let number: f64 = unprefixed.parse().ok().filter(|_| is_float)?;
    Some(Value::Float(if negative { -number } else { number }))
}

/// Splits a line into words like Python's `shlex`. An unquoted `#` ends the line, even inside a
/// word.
pub(super) fn split_words(line: &str) -> Result<Vec<String>, &'static str> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match c {
            '#' => break,
            c if c.is_whitespace() => words.extend(word.take()),
            '\\' => {
                let next = chars.next().ok_or("the line ends with a `\\`")?;
                word.get_or_insert_default().push(next);
            }
            '\'' => {
                let word = word.get_or_insert_default();
                loop {
                    match chars.next().ok_or("unclosed quote")? {
                        '\'' => break,
                        c => word.push(c),
                    }
                }
            }
            '"' => {
                let word = word.get_or_insert_default();
                loop {
                    match chars.next().ok_or("unclosed quote")? {
                        '"' => break,
                        '\\' => match chars.next().ok_or("unclosed quote")? {
                            c @ ('"' | '\\') => word.push(c),
                            c => word.extend(['\\', c]),
                        },
                        c => word.push(c),
                    }
                }
            }
            c => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn literals_parse_as_in_python() {
        let mark = SourcePosition::new("i", 1, 1);
        let cases = [
            ("True", json!(true)),
            ("None", json!(null)),
            ("true", json!("true")),
            ("12", json!(12)),
            ("-1_000", json!(-1000)),
            ("0644", json!("0644")),
            ("00", json!(0)),
            ("0o17", json!(15)),
            ("0x1f", json!(31)),
            ("1.5", json!(1.5)),
            ("1e3", json!(1000.0)),
            ("7 # a remark", json!(7)),
            ("a # no remark", json!("a # no remark")),
            ("'a' 'b'", json!("ab")),
            ("\"it's\"", json!("it's")),
            ("[1, 'a', [True]]", json!([1, "a", [true]])),
            ("{'a': 1, 'b': {}}", json!({"a": 1, "b": {}})),
            ("(1)", json!(1)),
            ("1, 2", json!([1, 2])),
            ("[1 2]", json!("[1 2]")),
            ("[a, b]", json!("[a, b]")),
            ("10.0.0.1", json!("10.0.0.1")),
            ("1.2.3-4", json!("1.2.3-4")),
            ("{{ x }}", json!("{{ x }}")),
            ("", json!("")),
            ("99999999999999999999", json!("99999999999999999999")),
        ];
        for (text, expected) in cases {
            let node = Node { value: parse_literal(text, &mark), mark: mark.clone() };
            assert_eq!(node.to_json(), expected, "{text}");
        }
    }

    #[test]
    fn words_are_split_as_in_a_shell() {
        let cases = [
            ("web1 x=1 # a remark", vec!["web1", "x=1"]),
            ("web2 x=\"a b\" y='#1' ", vec!["web2", "x=a b", "y=#1"]),
            (r#"a x=b\ c y="\d\"" z="#, vec!["a", "x=b c", "y=\\d\"", "z="]),
            ("a x=b#c d", vec!["a", "x=b"]),
            ("a ''", vec!["a", ""]),
        ];
        for (line, expected) in cases {
            assert_eq!(split_words(line).unwrap(), expected, "{line}");
        }
        assert!(split_words("a 'b").is_err());
    }
}
