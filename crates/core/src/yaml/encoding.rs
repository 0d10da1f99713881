//! Decodes a file's bytes to text. Bytes that have no meaning as text may stand only in comments.

use std::borrow::Cow;

use super::finding::{SourceDiagnostic, SourcePosition};
use super::node::{Node, Value};

/// Stands for undecodable bytes until the file is parsed. It is a noncharacter, because a valid
/// file may contain the replacement character.
pub(super) const UNDECODABLE: &str = "\u{fdd0}";

/// Decodes `bytes` as UTF-8, or as their byte order mark says. The text's reader must pass its names
/// and values to [`require_decoded`].
pub fn decode(bytes: &[u8]) -> Cow<'_, str> {
    match encoding_rs::UTF_8.decode(bytes) {
        (text, _, false) => text,
        (text, _, true) => text.replace(char::REPLACEMENT_CHARACTER, UNDECODABLE).into(),
    }
}

/// Fails if `text`, which starts at `position`, had undecodable bytes: their meaning cannot be known.
pub fn require_decoded(text: &str, position: &SourcePosition) -> Result<(), SourceDiagnostic> {
    if text.contains(UNDECODABLE) {
        return Err(position.finding("this is not UTF-8 text").hint("save the file as UTF-8"));
    }
    Ok(())
}

impl Node {
    /// Applies [`require_decoded`] to all keys and strings.
    pub fn require_decoded(&self) -> Result<(), SourceDiagnostic> {
        match &self.value {
            Value::String(text) => require_decoded(text, &self.mark),
            Value::Seq(items) => items.iter().try_for_each(Self::require_decoded),
            Value::Map(entries) => entries.iter().try_for_each(|entry| {
                require_decoded(&entry.key, &entry.key_mark)?;
                entry.value.require_decoded()
            }),
            Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::yaml::parse_bytes;

    #[test]
    fn byte_order_marks_and_utf16_are_decoded() {
        let text = "web: {hosts: {ü: }}\n";
        let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", little.as_slice()].concat(),
            [b"\xfe\xff", big.as_slice()].concat(),
        ] {
            assert_eq!(decode(&bytes), text);
        }
        assert!(parse_bytes("i", b"\xff\xfea").is_err());
    }

    #[test]
    fn json_may_escape_a_character_as_a_pair() {
        let document = parse_bytes("i", br#"{"a": "\ud83d\uDE00 \\ud83d\\ude00"}"#).unwrap();
        assert_eq!(document.root().get("a").unwrap().as_str(), Some("\u{1f600} \\ud83d\\ude00"));
        assert!(parse_bytes("i", br#"{"a": "\ud83d"}"#).is_err());
    }

    #[test]
    fn a_syntax_error_names_the_encoding_that_caused_it() {
        for text in [&b"a\0:\0 \0b\0"[..], b"\xff\xfea\0:\0 \0b\0\n\0x"] {
            let hint = parse_bytes("i", text).unwrap_err().remove(0).hint;
            assert_eq!(hint.as_deref(), Some("save the file as UTF-8"));
        }
    }

    #[test]
    fn only_comments_may_be_in_another_encoding() {
        for text in [&b"# M\xfcller\na: b\n"[..], b"a: 'b' # M\xfcller\n"] {
            assert_eq!(
                parse_bytes("i", text).unwrap().root().get("a").unwrap().as_str(),
                Some("b")
            );
        }
        for text in [&b"a: b\nc: M\xfcller"[..], b"a: b\nM\xfcller: c", b"c: |\n  # \xfc\n"] {
            let error = &parse_bytes("i", text).unwrap_err()[0];
            assert_eq!((error.line, &*error.message), (2, "this is not UTF-8 text"));
        }
        assert!(parse_bytes("i", "a: \u{fffd}".as_bytes()).is_ok());
    }
}
