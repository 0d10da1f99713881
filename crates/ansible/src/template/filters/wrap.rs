//! The `wordwrap` filter.

use std::collections::VecDeque;

use minijinja::value::Value;
use minijinja::{Environment, Error};

use super::{FilterArgs, add_filter, invalid, join_texts, split_lines, string_of};
use crate::template::limits;

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "wordwrap", wordwrap);
}

/// Implements Jinja's `wordwrap(width=79, break_long_words=true, wrapstring='\n',
/// break_on_hyphens=true)`.
fn wordwrap(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let width = args.size("width")?.unwrap_or(79);
    let break_words = args.flag("break_long_words", true)?;
    let newline = args.text("wrapstring")?.unwrap_or_else(|| "\n".to_owned());
    let at_hyphens = args.flag("break_on_hyphens", true)?;
    if width == 0 {
        return Err(invalid("the `width` of `wordwrap` must be at least 1"));
    }
    let mut lines = Vec::new();
    for paragraph in split_lines(string_of(value)?, false) {
        let letters = limits::collect(paragraph.chars())?;
        let mut wrapped = wrap(&letters, width, break_words, at_hyphens);
        wrapped.resize(wrapped.len().max(1), String::new());
        lines.extend(wrapped.into_iter().map(Value::from));
        limits::check_items(lines.len())?;
    }
    join_texts(&newline, &lines).map(Value::from)
}

fn is_blank(chunk: &[char]) -> bool {
    chunk.iter().all(char::is_ascii_whitespace)
}

/// Splits `letters` into runs of whitespace and words, and optionally words after their hyphens.
fn chunks(letters: &[char], at_hyphens: bool) -> VecDeque<&[char]> {
    let mut chunks = VecDeque::new();
    for run in letters.chunk_by(|a, b| a.is_ascii_whitespace() == b.is_ascii_whitespace()) {
        // A hyphen is a break only with two letters on each side, so `-v` and `e-mail` stay whole.
        let has_two_letters = |side: &mut dyn Iterator<Item = &char>| {
            let side: Vec<&char> = side.take(3).collect();
            matches!(side[..], [a, b, ..] | [a, &'-', b] if a.is_alphabetic() && b.is_alphabetic())
        };
        let mut start = 0;
        for index in (0..run.len()).filter(|index| at_hyphens && run.get(*index) == Some(&'-')) {
            let (before, after) = run.split_at(index);
            if has_two_letters(&mut before.iter().rev())
                && has_two_letters(&mut after.iter().skip(1))
            {
                chunks.extend(run.get(start..=index));
                start = index + 1;
            }
        }
        chunks.extend(run.get(start..));
    }
    chunks
}

/// Fills lines greedily, like Python's `textwrap`.
fn wrap(letters: &[char], width: usize, break_words: bool, at_hyphens: bool) -> Vec<String> {
    let mut chunks = chunks(letters, at_hyphens);
    let mut lines = Vec::new();
    while let Some(first) = chunks.front() {
        if !lines.is_empty() && is_blank(first) {
            chunks.pop_front();
        }
        let (mut line, mut space) = (Vec::new(), width);
        while let Some(chunk) = chunks.pop_front() {
            if chunk.len() <= space {
                space -= chunk.len();
                line.push(chunk);
                continue;
            }
            if chunk.len() > width && break_words {
                let hyphen = chunk.iter().take(space).rposition(|letter| *letter == '-');
                let hyphen =
                    hyphen.filter(|at| at_hyphens && chunk.iter().take(*at).any(|c| *c != '-'));
                let (head, tail) = chunk.split_at(hyphen.map_or(space, |at| at + 1));
                line.push(head);
                chunks.push_front(tail);
            } else if line.is_empty() {
                line.push(chunk);
            } else {
                chunks.push_front(chunk);
            }
            break;
        }
        line.pop_if(|last| is_blank(last));
        if !line.is_empty() {
            lines.push(line.concat().into_iter().collect());
        }
    }
    lines
}
