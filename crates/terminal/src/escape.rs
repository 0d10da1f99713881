//! Escapes text for the terminal. Any part of the text may come from a remote host, and must not
//! move the cursor, set the clipboard or spoof another line.

use std::fmt::Write as _;

/// The escape sequences that [`super::style::Style`] writes. They change only colour and weight.
const STYLES: [&str; 7] = [
    "\u{1b}[0m",
    "\u{1b}[1m",
    "\u{1b}[31m",
    "\u{1b}[32m",
    "\u{1b}[33m",
    "\u{1b}[36m",
    "\u{1b}[94m",
];

/// Returns whether `character` controls the terminal or the text direction. Line feeds and tabs do
/// not count.
pub fn is_control(character: char) -> bool {
    (character.is_control() && !matches!(character, '\n' | '\t'))
        || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns `text` with control characters escaped like `\u001b`, which leaves JSON equivalent. With
/// `colour`, the program's own style sequences are preserved.
pub fn printable(text: &str, colour: bool) -> String {
    let mut safe = String::with_capacity(text.len());
    for (offset, character) in text.char_indices() {
        let is_next = |start: &&str| text.get(offset..).is_some_and(|rest| rest.starts_with(start));
        if !is_control(character) || (colour && STYLES.iter().any(is_next)) {
            safe.push(character);
        } else if !is_next(&"\r\n") {
            // Writing to a string cannot fail.
            let _ = write!(safe, "\\u{:04x}", u32::from(character));
        }
    }
    safe
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::style::{Paint, Style};

    #[test]
    fn only_the_programs_own_styles_reach_the_terminal() {
        let style = Style { colour: true };
        let paints = [Paint::Ok, Paint::Changed, Paint::Failed, Paint::Skipped, Paint::Notice];
        let own = paints.map(|paint| style.paint(paint, "é\t")).concat() + &style.strong("\n");
        assert_eq!(printable(&own, true), own);
        assert!(!printable(&own, false).contains('\u{1b}'));
        assert_eq!(
            printable("\u{1b}[8m\u{1b}]52;c;eA==\u{7}\u{9b}2J\u{202e}\ra\r\n", true),
            "\\u001b[8m\\u001b]52;c;eA==\\u0007\\u009b2J\\u202e\\u000da\n"
        );
    }

    #[test]
    fn json_keeps_its_meaning() {
        let value = serde_json::json!({ "\u{9b}": "\\\u{7f}\u{1b}[31m\u{202e}\r\n" });
        let text = printable(&value.to_string(), true);
        assert!(!text.contains(is_control), "{text}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&text).unwrap(), value);
    }
}
