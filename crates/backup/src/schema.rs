//! The protobuf schemas of Kubernetes' built-in kinds.
//!
//! `cargo xtask schemas` generates `schemas.txt`. A line `@API_VERSION` starts a package. Every
//! other line is a message: its name, then `NUMBER:JSON_NAME:TYPE` for each field.
//!
//! - A field without a JSON name is inlined, and a field named `=` stands for its whole message.
//! - A type starts with `[]` for a list, `{}` for a map, or `!` if JSON shows its zero value.
//! - A message of another package is written as `API_VERSION.Name`.

use std::collections::HashMap;
use std::sync::LazyLock;

static SCHEMAS: LazyLock<Schemas> = LazyLock::new(|| Schemas::parse(include_str!("schemas.txt")));

/// The JSON name of a field that stands for its whole message.
pub(crate) const WHOLE_MESSAGE: &str = "=";

type MessageIndex = HashMap<(&'static str, &'static str), usize>;

struct Schemas {
    index: MessageIndex,
    messages: Vec<Vec<Field>>,
}

/// A field of a message.
pub(crate) struct Field {
    pub(crate) number: u64,
    pub(crate) json_name: &'static str,
    pub(crate) shape: Shape,
    pub(crate) value_type: ValueType,
}

/// The number of values in a field.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// One value, which JSON omits if it is zero, false or empty text.
    OmitZero,
    /// One value.
    Single,
    List,
    Map,
}

/// The type of a field's values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueType {
    String,
    Bytes,
    Bool,
    Int,
    Time,
    MicroTime,
    Quantity,
    IntOrString,
    /// A message that holds JSON text.
    Json,
    Message(usize),
}

/// Returns the message of a built-in kind.
pub(crate) fn find(api_version: &str, kind: &str) -> Option<usize> {
    let index: &HashMap<(&str, &str), usize> = &SCHEMAS.index;
    index.get(&(api_version, kind)).copied()
}

/// Returns the fields of a message.
pub(crate) fn fields(message: usize) -> &'static [Field] {
    SCHEMAS.messages.get(message).map_or(&[], Vec::as_slice)
}

impl Schemas {
    fn parse(table: &'static str) -> Self {
        let (mut index, mut definitions, mut package) = (HashMap::new(), Vec::new(), "");
        for line in table.lines().filter(|line| !line.starts_with('#')) {
            if let Some(api_version) = line.strip_prefix('@') {
                package = api_version;
                continue;
            }
            let (name, fields) = line.split_once(' ').unwrap_or((line, ""));
            index.insert((package, name), definitions.len());
            definitions.push((package, fields));
        }
        let parse_message = |(package, fields): (_, &'static str)| {
            fields.split(' ').filter_map(|field| parse_field(field, package, &index)).collect()
        };
        let messages = definitions.into_iter().map(parse_message).collect();
        Self { index, messages }
    }
}

fn parse_field(text: &'static str, package: &'static str, index: &MessageIndex) -> Option<Field> {
    let (number, rest) = text.split_once(':')?;
    let (json_name, type_name) = rest.split_once(':')?;
    let shapes = [("[]", Shape::List), ("{}", Shape::Map), ("!", Shape::Single)];
    let marked =
        shapes.iter().find_map(|(mark, shape)| Some((*shape, type_name.strip_prefix(mark)?)));
    let (shape, type_name) = marked.unwrap_or(match type_name {
        "string" | "bytes" | "bool" | "int" => (Shape::OmitZero, type_name),
        _ => (Shape::Single, type_name),
    });
    let value_type = match type_name {
        "string" => ValueType::String,
        "bytes" => ValueType::Bytes,
        "bool" => ValueType::Bool,
        "int" => ValueType::Int,
        "time" => ValueType::Time,
        "microtime" => ValueType::MicroTime,
        "quantity" => ValueType::Quantity,
        "intorstring" => ValueType::IntOrString,
        "json" => ValueType::Json,
        name => ValueType::Message(*index.get(&name.rsplit_once('.').unwrap_or((package, name)))?),
    };
    Some(Field { number: number.parse().ok()?, json_name, shape, value_type })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_of_the_table_is_understood() {
        let lines = include_str!("schemas.txt").lines().filter(|line| !line.starts_with('#'));
        let listed: usize = lines.map(|line| line.matches(' ').count()).sum();
        assert_eq!(SCHEMAS.messages.iter().map(Vec::len).sum::<usize>(), listed);
        assert!(find("v1", "Pod").is_some() && find("batch/v1beta1", "CronJob").is_some());
    }
}
