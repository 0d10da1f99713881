//! Splits a line of `ssh_config(5)` into its keyword and arguments, handling quotes, backslashes
//! and comments. Performs no I/O.

/// The whitespace characters that separate words.
const BLANKS: [char; 4] = [' ', '\t', '\r', '\x0c'];

/// Returns the lower-case keyword and its arguments, or `None` for a blank line or comment.
pub(super) fn split(line: &str) -> Result<Option<(String, Vec<String>)>, &'static str> {
    let line = line.trim_matches(BLANKS);
    if line.is_empty() || line.starts_with('#') {
        return Ok(None);
    }
    let end = line.find(|c| BLANKS.contains(&c) || c == '=').unwrap_or(line.len());
    let (keyword, rest) = line.split_at(end);
    let keyword = keyword.trim_matches('"').to_ascii_lowercase();
    // `Port 22`, `Port=22` and `Port = 22` are the same.
    let rest = rest.trim_start_matches(BLANKS);
    let rest = rest.trim_prefix('=');
    if matches!(keyword.as_str(), "proxycommand" | "knownhostscommand") {
        // Quotes and comments belong to the command.
        return Ok(Some((keyword, vec![rest.trim_start_matches(BLANKS).to_owned()])));
    }
    Ok(Some((keyword, arguments(rest)?)))
}

/// Splits `text` into words, stopping at a comment.
pub(super) fn arguments(text: &str) -> Result<Vec<String>, &'static str> {
    let mut words = Vec::new();
    let mut rest = text.chars().peekable();
    loop {
        while rest.next_if(|c| BLANKS.contains(c)).is_some() {}
        match rest.peek() {
            None | Some('#') => return Ok(words),
            Some(_) => words.push(word(&mut rest)?),
        }
    }
}

fn word(rest: &mut std::iter::Peekable<std::str::Chars<'_>>) -> Result<String, &'static str> {
    let mut word = String::new();
    let mut quote = None;
    while let Some(c) = rest.next_if(|c| quote.is_some() || !BLANKS.contains(c)) {
        match (c, quote) {
            ('\\', _) => {
                let escapes = |next: &char| match next {
                    '\\' | '"' | '\'' => true,
                    ' ' => quote.is_none(),
                    _ => false,
                };
                // Before any other character, a backslash is literal.
                word.push(rest.next_if(escapes).unwrap_or('\\'));
            }
            ('"' | '\'', None) => quote = Some(c),
            (c, Some(open)) if c == open => quote = None,
            (c, _) => word.push(c),
        }
    }
    if quote.is_some() { Err("a quote is not closed") } else { Ok(word) }
}
