//! Decodes a file's bytes to text, handling byte order marks, UTF-16, and comments in legacy
//! encodings.

use std::borrow::Cow;

use super::finding::{SourceDiagnostic, SourcePosition};

/// Decodes `bytes` as UTF-8, or as UTF-16 if there is a byte order mark. Invalid UTF-8 is tolerated
/// in comments, where it has no effect. Elsewhere it is rejected, because the intended characters
/// cannot be known.
pub fn decode<'a>(file_name: &str, bytes: &'a [u8]) -> Result<Cow<'a, str>, SourceDiagnostic> {
    match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => decode_utf8(file_name, rest),
        [0xff, 0xfe, rest @ ..] => decode_utf16(file_name, rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16(file_name, rest, u16::from_be_bytes),
        _ => decode_utf8(file_name, bytes),
    }
}

fn decode_utf16<'a>(
    file: &str,
    bytes: &[u8],
    decode_unit: fn([u8; 2]) -> u16,
) -> Result<Cow<'a, str>, SourceDiagnostic> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> =
        char::decode_utf16(pairs.iter().map(|pair| decode_unit(*pair))).collect();
    match text {
        Ok(text) if rest.is_empty() => Ok(Cow::Owned(text)),
        _ => Err(SourcePosition::new(file, 1, 1)
            .finding("the file has a UTF-16 byte order mark, but is not valid UTF-16")),
    }
}

fn decode_utf8<'a>(file_name: &str, bytes: &'a [u8]) -> Result<Cow<'a, str>, SourceDiagnostic> {
    if let Ok(text) = std::str::from_utf8(bytes) {
        return Ok(Cow::Borrowed(text));
    }
    let mut text = String::with_capacity(bytes.len());
    for (index, line) in bytes.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')).enumerate() {
        match std::str::from_utf8(line) {
            Ok(line) => text.push_str(line),
            Err(error) => {
                let valid_prefix = line.get(..error.valid_up_to()).unwrap_or_default();
                let valid_prefix = std::str::from_utf8(valid_prefix).unwrap_or_default();
                if !is_in_comment(valid_prefix) {
                    let column = valid_prefix.chars().count() + 1;
                    return Err(SourcePosition::new(file_name, index + 1, column)
                        .finding("the file is not UTF-8 text")
                        .hint("save the file as UTF-8"));
                }
                text.push_str(&String::from_utf8_lossy(line));
            }
        }
    }
    Ok(Cow::Owned(text))
}

/// Returns whether the text after `before` on its line is in a comment.
fn is_in_comment(before: &str) -> bool {
    let start = before.trim_start();
    start.starts_with(['#', ';']) || (before.contains(" #") && !before.contains(['"', '\'']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_marks_and_utf16_are_decoded() {
        let text = "web: {hosts: {ü: }}\n";
        let units: Vec<u16> = text.encode_utf16().collect();
        let little: Vec<u8> =
            units.iter().flat_map(|decode_unit| decode_unit.to_le_bytes()).collect();
        let big: Vec<u8> = units.iter().flat_map(|decode_unit| decode_unit.to_be_bytes()).collect();
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", little.as_slice()].concat(),
            [b"\xfe\xff", big.as_slice()].concat(),
        ] {
            assert_eq!(decode("i", &bytes).unwrap(), text);
        }
        assert!(decode("i", b"\xff\xfea").is_err());
    }

    #[test]
    fn only_comments_may_be_in_another_encoding() {
        assert_eq!(decode("i", b"# M\xfcller\nweb\n").unwrap(), "# M\u{fffd}ller\nweb\n");
        assert_eq!(decode("i", b"web # M\xfcller\n").unwrap(), "web # M\u{fffd}ller\n");
        let error = decode("i", b"web\nname=M\xfcller\n").unwrap_err();
        assert_eq!((error.line, error.column), (2, 7));
    }
}
