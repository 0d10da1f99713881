//! The `wordwrap` filter.

use minijinja::value::Value;
use minijinja::{Environment, Error};
use textwrap::core::Word;
use textwrap::word_splitters::split_words;
use textwrap::wrap_algorithms::wrap_first_fit;
use textwrap::{WordSeparator, WordSplitter};

use super::{FilterArgs, add_filter, invalid, join_texts, split_lines, string_of};
use crate::limits;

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
        let mut wrapped = wrap(paragraph, width, break_words, at_hyphens)?;
        wrapped.resize(wrapped.len().max(1), String::new());
        lines.extend(wrapped.into_iter().map(Value::from));
        limits::check_items(lines.len())?;
    }
    join_texts(&newline, &lines).map(Value::from)
}

/// Returns the offsets after the hyphens of `word` at which Python breaks it. It needs two letters on
/// each side, so `-v` and `e-mail` stay whole.
fn hyphen_breaks(word: &str) -> Vec<usize> {
    let has_two_letters = |side: &mut dyn Iterator<Item = char>| {
        let side: Vec<char> = side.take(3).collect();
        matches!(side[..], [a, b, ..] | [a, '-', b] if a.is_alphabetic() && b.is_alphabetic())
    };
    let hyphens = word.match_indices('-').map(|(offset, _)| word.split_at(offset + 1));
    let breaks = hyphens.filter(|(before, after)| {
        has_two_letters(&mut before.chars().rev().skip(1)) && has_two_letters(&mut after.chars())
    });
    breaks.map(|(before, _)| before.len()).collect()
}

/// Fills lines like Python's `textwrap`, in which a word that is too long starts on the current line.
fn wrap(
    text: &str,
    width: usize,
    break_words: bool,
    at_hyphens: bool,
) -> Result<Vec<String>, Error> {
    let splitter =
        if at_hyphens { WordSplitter::Custom(hyphen_breaks) } else { WordSplitter::NoHyphenation };
    let words = split_words(WordSeparator::AsciiSpace.find_words(text), &splitter);
    let words = limits::collect(words.flat_map(|word| {
        let is_broken = break_words && word.chars().count() > width;
        if is_broken { word.break_apart(1).collect() } else { vec![word] }
    }))?;
    // Python counts characters, not columns.
    let words: Vec<_> =
        words.into_iter().map(|word| Word { width: word.chars().count(), ..word }).collect();
    let join =
        |line: &[Word<'_>]| line.iter().flat_map(|it| [it.word, it.whitespace]).collect::<String>();
    let width = u32::try_from(width).unwrap_or(u32::MAX);
    let lines = wrap_first_fit(&words, &[width.into()]).into_iter().map(join);
    Ok(lines
        .map(|line| line.trim_end_matches(' ').to_owned())
        .filter(|line| !line.is_empty())
        .collect())
}
