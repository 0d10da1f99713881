//! Python's `%` formatting and `str.format`, on top of the engine's number formatting.

use minijinja::Error;
use minijinja::formatting::{FormatStyle, format};
use minijinja::value::{Value, ValueKind};

use super::filters::{defined, invalid, text_of, type_name};
use super::limits::{self, Size};
use super::operators::as_float;
use super::python::repr;

/// Implements `template % operands`.
pub(super) fn printf(template: &str, operands: &[Value]) -> Result<String, Error> {
    let mapping = match operands {
        [mapping] if mapping.kind() == ValueKind::Map => Some(mapping),
        _ => None,
    };
    let mut operands = operands.iter();
    let mut next_operand =
        || operands.next().cloned().ok_or_else(|| invalid("not enough arguments for the format"));
    let mut out = String::with_capacity(template.len());
    let mut rest = template;
    while let Some((before, after)) = rest.split_once('%') {
        let named = after.strip_prefix('(').and_then(|inner| inner.split_once(')'));
        let after = named.map_or(after, |(_, after)| after);
        let (options, after) =
            after.split_at(after.find(|c| !"#0- +.*123456789".contains(c)).unwrap_or(after.len()));
        let mut letters = after.trim_start_matches(['h', 'l', 'L']).chars();
        let conversion = letters.next().ok_or_else(|| invalid("the format is incomplete"))?;
        rest = letters.as_str();
        let mut options = options.to_owned();
        while options.contains('*') {
            options = options.replacen('*', &i64::try_from(next_operand()?)?.to_string(), 1);
        }
        let text = match (conversion, named) {
            ('%', _) => "%".to_owned(),
            (_, None) => convert(&options, conversion, &next_operand()?)?,
            (_, Some((key, _))) => {
                let operand = mapping.ok_or_else(|| invalid("the format requires a mapping"))?;
                let operand = Some(operand.get_attr(key)?).filter(|value| !value.is_undefined());
                let missing = || invalid(format!("the format's mapping has no key `{key}`"));
                convert(&options, conversion, &operand.ok_or_else(missing)?)?
            }
        };
        limits::append(&mut out, &[before, &text])?;
    }
    if mapping.is_none() && next_operand().is_ok() {
        return Err(invalid("not all arguments are used by the format"));
    }
    Ok(out + rest)
}

/// Formats one operand. `options` holds the flags, the width and the precision.
fn convert(options: &str, conversion: char, operand: &Value) -> Result<String, Error> {
    limits::check_padding(largest_number(options))?;
    let operand = defined(operand)?;
    let number = || {
        let found = type_name(operand);
        as_float(operand)
            .ok_or_else(|| invalid(format!("`%{conversion}` needs a number, not {found}")))
    };
    let (conversion, operand) = match conversion {
        's' => return pad(options, &text_of(operand)?),
        'r' => return pad(options, &repr(operand)?),
        'c' => ('c', operand.clone()),
        'd' | 'i' | 'u' if operand.is_integer() => ('d', operand.clone()),
        'd' | 'i' | 'u' => ('d', Value::from(i64::try_from(Value::from(number()?.trunc()))?)),
        'o' | 'x' | 'X' => number().map(|_| (conversion, operand.clone()))?,
        _ => (conversion, Value::from(number()?)),
    };
    format(FormatStyle::Printf, &format!("%{options}{conversion}"), &[operand])
}

/// Cuts `text` to the precision in `options` and pads it to the width, counting characters.
fn pad(options: &str, text: &str) -> Result<String, Error> {
    let (width, precision) = options.split_once('.').map_or((options, None), |(a, b)| (a, Some(b)));
    let text: String = text.chars().take(precision.map_or(usize::MAX, largest_number)).collect();
    let padding = limits::repeat(" ", largest_number(width).saturating_sub(text.chars().count()))?;
    Ok(if width.contains('-') { text + &padding } else { padding + &text })
}

fn largest_number(text: &str) -> usize {
    let numbers = text.split(|c: char| !c.is_ascii_digit()).filter(|digits| !digits.is_empty());
    numbers.map(|digits| digits.parse().unwrap_or(usize::MAX)).max().unwrap_or(0)
}

/// Implements `template.format(…)`.
pub(super) fn str_format(template: &str, arguments: &[Value]) -> Result<String, Error> {
    let mut largest = 0;
    for argument in arguments {
        largest = largest.max(Size::of(defined(argument)?)?.bytes());
    }
    let (mut padding, mut size) = (0_usize, Size::default());
    for field in template.split('{').skip(1).filter_map(|rest| Some(rest.split_once('}')?.0)) {
        let options = field.split_once(':').map_or("", |(_, options)| options);
        padding = padding.saturating_add(largest_number(options));
        size.add(largest)?;
    }
    limits::check_padding(padding)?;
    format(FormatStyle::StrFormat, template, arguments)
}
