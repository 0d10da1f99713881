//! Converts the protobuf in which the API server stores built-in kinds to the JSON that it serves.
//!
//! Fields whose value would be `null` are left out, and no defaults are applied.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value as Json};
use time::OffsetDateTime;
use time::macros::format_description;

use crate::json;
use crate::schema::{self, Field, Shape, ValueType, WHOLE_MESSAGE};

/// The first bytes of an object in protobuf.
pub(crate) const MAGIC: &[u8] = b"k8s\0";

/// The start of the key under which a field without a schema appears.
pub(crate) const UNKNOWN_FIELD: &str = "(unknown field ";

/// The deepest nesting that is decoded. Real objects stay below half of it.
const DEPTH_MAX: usize = 40;

const MALFORMED: &str = "its protobuf is malformed";

type Result<T> = std::result::Result<T, &'static str>;

/// A field's value as it is encoded.
#[derive(Clone, Copy)]
enum WireValue<'a> {
    Varint(u64),
    Bytes(&'a [u8]),
}

impl<'a> WireValue<'a> {
    fn bytes(self) -> Result<&'a [u8]> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            Self::Varint(_) => Err(MALFORMED),
        }
    }

    fn integer(self) -> Result<i64> {
        match self {
            Self::Varint(number) => Ok(number.cast_signed()),
            Self::Bytes(_) => Err(MALFORMED),
        }
    }

    fn is_zero(self) -> bool {
        matches!(self, Self::Varint(0) | Self::Bytes([]))
    }
}

fn read_varint(input: &mut &[u8]) -> Result<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = input.split_off_first().ok_or(MALFORMED)?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(number);
        }
    }
    Err(MALFORMED)
}

/// Reads the number and the value of the next field.
fn read_field<'a>(input: &mut &'a [u8]) -> Result<(u64, WireValue<'a>)> {
    let key = read_varint(input)?;
    let length = match key & 7 {
        0 => return Ok((key >> 3, WireValue::Varint(read_varint(input)?))),
        1 => 8,
        2 => usize::try_from(read_varint(input)?).map_err(|_| MALFORMED)?,
        5 => 4,
        _ => return Err(MALFORMED),
    };
    Ok((key >> 3, WireValue::Bytes(input.split_off(..length).ok_or(MALFORMED)?)))
}

/// Returns the fields of `message` that are numbered 1 to `N`.
fn leading_fields<const N: usize>(mut message: &[u8]) -> Result<[Option<WireValue<'_>>; N]> {
    let mut values = [None; N];
    while !message.is_empty() {
        let (number, value) = read_field(&mut message)?;
        if let Some((_, slot)) = (1..).zip(&mut values).find(|(position, _)| *position == number) {
            *slot = Some(value);
        }
    }
    Ok(values)
}

fn bytes_or_empty(value: Option<WireValue<'_>>) -> Result<&[u8]> {
    value.map_or(Ok(&[]), WireValue::bytes)
}

fn integer_or_zero(value: Option<WireValue<'_>>) -> Result<i64> {
    value.map_or(Ok(0), WireValue::integer)
}

fn text(value: Option<WireValue<'_>>) -> Result<String> {
    Ok(String::from_utf8_lossy(bytes_or_empty(value)?).into_owned())
}

/// The wrapper around a stored object (`runtime.Unknown`).
pub(crate) struct Envelope<'a> {
    pub(crate) api_version: String,
    pub(crate) kind: String,
    message: &'a [u8],
}

impl<'a> Envelope<'a> {
    /// Parses the bytes that follow [`MAGIC`].
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self> {
        let [type_meta, message] = leading_fields(bytes)?;
        let [api_version, kind] = leading_fields(type_meta.ok_or(MALFORMED)?.bytes()?)?;
        let message = bytes_or_empty(message)?;
        Ok(Self { api_version: text(api_version)?, kind: text(kind)?, message })
    }

    /// Returns the object, and the paths of its fields that have no schema.
    pub(crate) fn decode(self) -> std::result::Result<(Json, Vec<String>), String> {
        let Self { api_version, kind, message } = self;
        let schema = schema::find(&api_version, &kind).ok_or_else(|| {
            format!("this version of k3sup-rs has no schema for {kind} in {api_version}")
        })?;
        let mut object = Map::new();
        object.insert("apiVersion".to_owned(), api_version.into());
        object.insert("kind".to_owned(), kind.into());
        let mut decoder = Decoder::default();
        decoder.add_fields(schema, message, &mut object)?;
        let mut object = object.into();
        // The API server adds the type to the claims of a StatefulSet, and to no other nested object.
        for claim in json::items_mut(&mut object, "/spec/volumeClaimTemplates") {
            json::set(claim, "", "apiVersion", "v1");
            json::set(claim, "", "kind", "PersistentVolumeClaim");
        }
        Ok((object, decoder.unknown_fields))
    }
}

#[derive(Default)]
struct Decoder {
    /// The JSON names that lead to the current message.
    path: Vec<&'static str>,
    unknown_fields: Vec<String>,
}

impl Decoder {
    fn add_fields(
        &mut self,
        schema: usize,
        mut message: &[u8],
        object: &mut Map<String, Json>,
    ) -> Result<()> {
        if self.path.len() > DEPTH_MAX {
            return Err(MALFORMED);
        }
        let fields = schema::fields(schema);
        while !message.is_empty() {
            let (number, value) = read_field(&mut message)?;
            match fields.iter().find(|field| field.number == number) {
                Some(field) if field.shape == Shape::OmitZero && value.is_zero() => {}
                Some(field) => {
                    self.path.push(field.json_name);
                    self.add_field(field, value, object)?;
                    self.path.pop();
                }
                None => self.add_unknown_field(number, value, object),
            }
        }
        Ok(())
    }

    fn add_field(
        &mut self,
        field: &Field,
        value: WireValue<'_>,
        object: &mut Map<String, Json>,
    ) -> Result<()> {
        match (field.shape, field.value_type) {
            (Shape::Single, ValueType::Message(schema)) if field.json_name.is_empty() => {
                self.add_fields(schema, value.bytes()?, object)?;
            }
            (Shape::OmitZero | Shape::Single, value_type) => {
                let value = self.value(value_type, value)?;
                if !value.is_null() {
                    object.insert(field.json_name.to_owned(), value);
                }
            }
            (Shape::List, value_type) => {
                let item = self.value(value_type, value)?;
                let list = object.entry(field.json_name).or_insert_with(|| Json::Array(Vec::new()));
                list.as_array_mut().ok_or(MALFORMED)?.push(item);
            }
            (Shape::Map, value_type) => {
                let [key, item] = leading_fields(value.bytes()?)?;
                let item = self.value(value_type, item.unwrap_or(WireValue::Bytes(&[])))?;
                let map = object.entry(field.json_name).or_insert_with(|| Map::new().into());
                map.as_object_mut().ok_or(MALFORMED)?.insert(text(key)?, item);
            }
        }
        Ok(())
    }

    fn add_unknown_field(
        &mut self,
        number: u64,
        value: WireValue<'_>,
        object: &mut Map<String, Json>,
    ) {
        let key = format!("{UNKNOWN_FIELD}{number})");
        let names = self.path.iter().copied().filter(|name| !name.is_empty());
        let path = names.chain([key.as_str()]).collect::<Vec<_>>().join(".");
        if !self.unknown_fields.contains(&path) {
            self.unknown_fields.push(path);
        }
        // The field may be repeated.
        if let Json::Array(values) = object.entry(key).or_insert_with(|| Json::Array(Vec::new())) {
            values.push(match value {
                WireValue::Varint(number) => number.into(),
                WireValue::Bytes(bytes) => STANDARD.encode(bytes).into(),
            });
        }
    }

    fn value(&mut self, value_type: ValueType, value: WireValue<'_>) -> Result<Json> {
        Ok(match value_type {
            ValueType::String => text(Some(value))?.into(),
            ValueType::Bytes => STANDARD.encode(value.bytes()?).into(),
            ValueType::Bool => (value.integer()? != 0).into(),
            ValueType::Int => value.integer()?.into(),
            ValueType::Time | ValueType::MicroTime if value.is_zero() => Json::Null,
            ValueType::Time => timestamp(value.bytes()?, false)?.into(),
            ValueType::MicroTime => timestamp(value.bytes()?, true)?.into(),
            ValueType::Quantity => {
                let [quantity] = leading_fields(value.bytes()?)?;
                text(quantity)?.into()
            }
            ValueType::IntOrString => match leading_fields(value.bytes()?)? {
                [variant, integer, _] if integer_or_zero(variant)? == 0 => {
                    integer_or_zero(integer)?.into()
                }
                [_, _, string] => text(string)?.into(),
            },
            ValueType::Json => {
                let [raw] = leading_fields(value.bytes()?)?;
                match bytes_or_empty(raw)? {
                    [] => Json::Null,
                    raw => serde_json::from_slice(raw).map_err(|_| "it embeds invalid JSON")?,
                }
            }
            ValueType::Message(schema) => {
                let mut object = Map::new();
                self.add_fields(schema, value.bytes()?, &mut object)?;
                match schema::fields(schema) {
                    [field] if field.json_name == WHOLE_MESSAGE => {
                        object.shift_remove(WHOLE_MESSAGE).unwrap_or(Json::Array(Vec::new()))
                    }
                    _ => object.into(),
                }
            }
        })
    }
}

fn timestamp(message: &[u8], has_microseconds: bool) -> Result<String> {
    let [seconds, nanoseconds] = leading_fields(message)?;
    let format = format_description!("[year]-[month]-[day]T[hour]:[minute]:[second]");
    let time = OffsetDateTime::from_unix_timestamp(integer_or_zero(seconds)?);
    let time = time.ok().and_then(|time| time.format(format).ok()).ok_or(MALFORMED)?;
    Ok(if has_microseconds {
        format!("{time}.{:06}Z", integer_or_zero(nanoseconds)? / 1000)
    } else {
        format!("{time}Z")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{field, protobuf_object};

    fn decode(stored: &[u8]) -> std::result::Result<(Json, Vec<String>), String> {
        Envelope::parse(stored.strip_prefix(MAGIC).unwrap())?.decode()
    }

    #[test]
    fn a_field_without_a_schema_is_shown_and_reported() {
        let metadata = field(1, &[field(1, b"a"), field(2, b""), field(99, b"new")].concat());
        let (object, unknown) = decode(&protobuf_object("ConfigMap", &metadata)).unwrap();
        assert_eq!(object["metadata"], json!({ "name": "a", "(unknown field 99)": ["bmV3"] }));
        assert_eq!(unknown, ["metadata.(unknown field 99)"]);
    }

    #[test]
    fn truncated_objects_and_unknown_kinds_are_errors() {
        let metadata = field(1, &field(1, b"name"));
        for length in 1..metadata.len() {
            let stored = protobuf_object("ConfigMap", &metadata[..length]);
            assert_eq!(decode(&stored).unwrap_err(), MALFORMED);
        }
        assert!(decode(&protobuf_object("Future", &metadata)).unwrap_err().contains("no schema"));
    }
}
