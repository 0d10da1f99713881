//! Filters that convert and format numbers.

use minijinja::value::{Value, ValueKind};
use minijinja::{Environment, Error};

use super::{FilterArgs, add_filter, invalid, text_of};

/// The size units, largest first, each with its power of two.
const UNITS: [(char, i32, &str); 9] = [
    ('Y', 80, "yotta"),
    ('Z', 70, "zeta"),
    ('E', 60, "exa"),
    ('P', 50, "peta"),
    ('T', 40, "tera"),
    ('G', 30, "giga"),
    ('M', 20, "mega"),
    ('K', 10, "kilo"),
    ('B', 0, ""),
];

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "int", int);
    add_filter(env, "float", |value, args| {
        let fallback = args.next("default")?.unwrap_or_else(|| Value::from(0.0));
        let number = match value.as_str() {
            Some(text) => text.trim().replace('_', "").parse().ok(),
            None => as_number(value),
        };
        Ok(number.map_or(fallback, Value::from))
    });
    add_filter(env, "round", round);
    add_filter(env, "log", |value, args| {
        let number = number(value)?;
        Ok(Value::from(match args.next("base")? {
            None => number.ln(),
            Some(base) if base.as_i64() == Some(10) => number.log10(),
            Some(base) => number.ln() / self::number(&base)?.ln(),
        }))
    });
    add_filter(env, "pow", |value, args| {
        Ok(Value::from(number(value)?.powf(number(&args.required("y")?)?)))
    });
    add_filter(env, "root", |value, args| {
        let number = number(value)?;
        Ok(Value::from(match args.next("base")? {
            None => number.sqrt(),
            Some(base) if base.as_i64() == Some(2) => number.sqrt(),
            Some(base) => number.powf(1.0 / self::number(&base)?),
        }))
    });
    add_filter(env, "human_readable", |value, args| {
        let size = number(value)?;
        let bits = args.flag("isbits", false)?;
        let unit = args.text("unit")?.and_then(|unit| unit.to_uppercase().chars().next());
        let fits = |(letter, shift, _): &&(char, i32, &str)| match unit {
            Some(unit) => unit == *letter,
            None => size >= 2_f64.powi(*shift),
        };
        let (letter, shift, _) = UNITS.iter().find(fits).unwrap_or(&('B', 0, ""));
        let unit = match (shift, bits) {
            (0, false) => "Bytes".to_owned(),
            (0, true) => "bits".to_owned(),
            (_, false) => format!("{letter}B"),
            (_, true) => format!("{letter}b"),
        };
        Ok(Value::from(format!("{:.2} {unit}", size / 2_f64.powi(*shift))))
    });
    add_filter(env, "human_to_bytes", human_to_bytes);
}

fn as_number(value: &Value) -> Option<f64> {
    match value.kind() {
        ValueKind::Bool => Some(f64::from(u8::from(value.is_true()))),
        ValueKind::Number => f64::try_from(value.clone()).ok(),
        _ => None,
    }
}

fn number(value: &Value) -> Result<f64, Error> {
    as_number(value).ok_or_else(|| invalid(format!("expected a number, found a {}", value.kind())))
}

/// Implements Jinja's `int(default=0, base=10)`. A value that is not a number yields the default.
fn int(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let default = args.next("default")?.unwrap_or_else(|| Value::from(0));
    let base = args.integer("base")?.and_then(|base| u32::try_from(base).ok()).unwrap_or(10);
    if !(2..=36).contains(&base) {
        return Err(invalid(format!("invalid base {base} for `int`: it must be from 2 to 36")));
    }
    if value.is_integer() {
        return Ok(value.clone());
    }
    if value.kind() == ValueKind::Bool {
        return Ok(Value::from(i64::from(value.is_true())));
    }
    if !matches!(value.kind(), ValueKind::String | ValueKind::Number) {
        return Ok(default);
    }
    let text = text_of(value)?;
    let text = text.trim().replace('_', "").to_ascii_lowercase();
    let digits = match base {
        16 => text.strip_prefix("0x").unwrap_or(&text),
        8 => text.strip_prefix("0o").unwrap_or(&text),
        2 => text.strip_prefix("0b").unwrap_or(&text),
        _ => &text,
    };
    if let Ok(number) = i64::from_str_radix(digits, base) {
        return Ok(Value::from(number));
    }
    let integer = digits.parse::<f64>().ok().filter(|_| base == 10);
    Ok(integer.and_then(truncate_to_i64).map_or(default, Value::from))
}

/// Returns the integer part of `number`, if it is small enough to be exact.
#[expect(clippy::cast_possible_truncation, reason = "the range is checked")]
fn truncate_to_i64(number: f64) -> Option<i64> {
    (number.abs() < 9e15).then_some(number as i64)
}

/// Implements Jinja's `round`, which returns a float even without fractional digits.
fn round(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let digits = args.integer("precision")?.unwrap_or(0);
    let method = args.text("method")?.unwrap_or_else(|| "common".to_owned());
    let factor = 10_f64.powi(i32::try_from(digits).unwrap_or(0));
    let scaled = number(value)? * factor;
    let rounded = match method.as_str() {
        // As in Python, ties round to the even neighbour.
        "common" => scaled.round_ties_even(),
        "ceil" => scaled.ceil(),
        "floor" => scaled.floor(),
        _ => return Err(invalid("the `method` of `round` must be common, ceil or floor")),
    };
    let rounded = Value::from(rounded / factor);
    let integer = rounded.as_i64().filter(|_| value.is_integer() && method == "common");
    Ok(integer.map_or(rounded, Value::from))
}

/// Parses a size such as `10M` or `1.5 GB`, or a bare number with a default unit.
fn human_to_bytes(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let text = text_of(value)?;
    let fallback = args.text("default_unit")?;
    let bits = args.flag("isbits", false)?;
    let invalid_size = || invalid(format!("`{text}` is not a valid size"));
    let trimmed = text.trim();
    let end = trimmed.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(trimmed.len());
    let (digits, unit) = trimmed.split_at(end);
    let number: f64 = digits.parse().map_err(|_| invalid_size())?;
    let unit = match unit.trim() {
        "" => fallback.unwrap_or_default(),
        unit => unit.to_owned(),
    };
    let Some(first) = unit.chars().next().map(|first| first.to_ascii_uppercase()) else {
        return truncate_to_i64(number.round_ties_even()).map(Value::from).ok_or_else(invalid_size);
    };
    let (_, shift, name) =
        UNITS.iter().find(|(letter, ..)| *letter == first).ok_or_else(invalid_size)?;
    let (short, long) = if bits { ("b", "bit") } else { ("B", "byte") };
    let symbol = if *shift == 0 { short.to_owned() } else { format!("{first}{short}") };
    let is_valid_unit =
        unit.len() == 1 || unit == symbol || unit.to_lowercase() == format!("{name}{long}");
    if !is_valid_unit {
        return Err(invalid(format!(
            "`{text}`: the unit must be `{symbol}` or `{first}`, not `{unit}`"
        )));
    }
    truncate_to_i64((number * 2_f64.powi(*shift)).round_ties_even())
        .map(Value::from)
        .ok_or_else(invalid_size)
}
