//! The text encodings that playbooks name, with Python's names.

const BYTE_ORDER_MARK: char = '\u{feff}';

/// A text encoding. The default is UTF-8.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Encoding(Codec);

/// `encoding_rs` follows the web's standard, which treats ASCII and ISO 8859-1 as Windows-1252 and
/// never encodes to UTF-16. So these are implemented here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Codec {
    #[default]
    Utf8,
    /// UTF-8 with a byte order mark.
    Utf8Sig,
    /// UTF-16 with a byte order mark.
    Utf16,
    Utf16Le,
    Utf16Be,
    /// One byte for each code point up to this one.
    Direct(u8),
    Other(&'static encoding_rs::Encoding),
}

impl Encoding {
    /// Parses a name such as `utf-8`, `iso8859_1` or `cp1251`.
    pub fn from_name(name: &str) -> Result<Self, String> {
        let compact = name.to_ascii_lowercase().replace(['-', '_'], "");
        Ok(Self(match compact.as_str() {
            "utf8" => Codec::Utf8,
            "utf8sig" => Codec::Utf8Sig,
            "utf16" => Codec::Utf16,
            "utf16le" => Codec::Utf16Le,
            "utf16be" => Codec::Utf16Be,
            "ascii" | "usascii" => Codec::Direct(0x7f),
            "latin1" | "latin" | "l1" | "iso88591" => Codec::Direct(0xff),
            _ => [name, &name.replace('_', "-"), &compact.replace("latin", "l"), &compact]
                .into_iter()
                .find_map(|label| encoding_rs::Encoding::for_label_no_replacement(label.as_bytes()))
                .filter(|encoding| encoding.output_encoding() == *encoding)
                .map(Codec::Other)
                .ok_or_else(|| format!("unknown encoding: {name}"))?,
        }))
    }

    /// Encodes `text`. Fails if the encoding lacks one of its characters.
    pub fn encode(self, text: &str) -> Result<Vec<u8>, String> {
        let with_mark = || format!("{BYTE_ORDER_MARK}{text}");
        let bytes = match self.0 {
            Codec::Utf8 => Some(text.into()),
            Codec::Utf8Sig => Some(with_mark().into()),
            Codec::Utf16 => Some(with_mark().encode_utf16().flat_map(u16::to_le_bytes).collect()),
            Codec::Utf16Le => Some(text.encode_utf16().flat_map(u16::to_le_bytes).collect()),
            Codec::Utf16Be => Some(text.encode_utf16().flat_map(u16::to_be_bytes).collect()),
            Codec::Direct(last) => text
                .chars()
                .map(|letter| u8::try_from(letter).ok().filter(|byte| *byte <= last))
                .collect(),
            Codec::Other(encoding) => {
                let (bytes, _, is_lossy) = encoding.encode(text);
                (!is_lossy).then(|| bytes.into_owned())
            }
        };
        bytes.ok_or_else(|| "the text has a character that the encoding lacks".to_owned())
    }

    /// Decodes `bytes`. Fails if they are not valid in the encoding.
    pub fn decode(self, bytes: &[u8]) -> Result<String, String> {
        let decode = |encoding: &'static encoding_rs::Encoding| {
            encoding.decode_without_bom_handling_and_without_replacement(bytes).map(String::from)
        };
        let text = match self.0 {
            Codec::Utf8 | Codec::Utf8Sig => decode(encoding_rs::UTF_8),
            Codec::Utf16 if bytes.starts_with(&[0xfe, 0xff]) => decode(encoding_rs::UTF_16BE),
            Codec::Utf16 | Codec::Utf16Le => decode(encoding_rs::UTF_16LE),
            Codec::Utf16Be => decode(encoding_rs::UTF_16BE),
            Codec::Direct(last) => {
                bytes.iter().map(|byte| (*byte <= last).then(|| char::from(*byte))).collect()
            }
            Codec::Other(encoding) => decode(encoding),
        };
        let mut text = text.ok_or("the data is not valid text in its encoding")?;
        if matches!(self.0, Codec::Utf8Sig | Codec::Utf16) && text.starts_with(BYTE_ORDER_MARK) {
            text.remove(0);
        }
        Ok(text)
    }
}
