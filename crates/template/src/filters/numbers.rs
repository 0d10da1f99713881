//! Filters that convert and format numbers.

use minijinja::value::{Value, ValueKind};
use minijinja::{Environment, Error};

use super::{FilterArgs, add_filter, invalid, text_of, type_name};
use crate::operators::{as_float, integer};

/// The size units, largest first, each with its power of two.
const UNITS: [(char, i32, &str); 9] = [
    ('Y', 80, "yotta"),
    ('Z', 70, "zetta"),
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
            None => as_float(value),
        };
        Ok(number.map_or(fallback, Value::from))
    });
    add_filter(env, "round", round);
    add_filter(env, "abs", |value, _| minijinja::filters::abs(value.clone()));
    add_filter(env, "log", |value, args| {
        let number = number(value)?;
        finite(match args.next("base")? {
            None => number.ln(),
            Some(base) if base.as_i64() == Some(10) => number.log10(),
            Some(base) => number.ln() / self::number(&base)?.ln(),
        })
    });
    add_filter(env, "pow", |value, args| {
        finite(number(value)?.powf(number(&args.required("y")?)?))
    });
    add_filter(env, "root", |value, args| {
        let number = number(value)?;
        finite(match args.next("base")? {
            None => number.sqrt(),
            Some(base) if base.as_i64() == Some(2) => number.sqrt(),
            Some(base) => number.powf(1.0 / self::number(&base)?),
        })
    });
    add_filter(env, "human_readable", |value, args| {
        let size = number(value)?;
        let bits = args.flag("isbits", false)?;
        let unit = args.text("unit")?.map(|unit| {
            let known =
                UNITS.iter().find(|(letter, ..)| unit.eq_ignore_ascii_case(&letter.to_string()));
            known.map(|(letter, ..)| *letter).ok_or_else(|| {
                invalid(format!("`unit` must be one letter such as K, M or G, not `{unit}`"))
            })
        });
        let unit = unit.transpose()?;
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

fn number(value: &Value) -> Result<f64, Error> {
    let found = type_name(value);
    as_float(value)
        .ok_or_else(|| invalid(format!("the filter can only be used on numbers, not on {found}")))
}

fn finite(number: f64) -> Result<Value, Error> {
    number
        .is_finite()
        .then(|| Value::from(number))
        .ok_or_else(|| invalid("the result is not a finite number"))
}

/// Implements Jinja's `int(default=0, base=10)`. A value that is not a number yields the default.
fn int(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let default = args.next("default")?.unwrap_or_else(|| Value::from(0));
    let base = args.integer("base")?.unwrap_or(10);
    let base = u32::try_from(base).ok().filter(|base| *base == 0 || (2..=36).contains(base));
    let base = base.ok_or_else(|| invalid("the `base` of `int` must be 0, or from 2 to 36"))?;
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
    let (sign, digits) = text.split_at(usize::from(text.starts_with(['-', '+'])));
    // With base 0, the prefix selects the base.
    let prefixed = [("0x", 16), ("0o", 8), ("0b", 2)]
        .into_iter()
        .filter(|(_, radix)| base == 0 || base == *radix)
        .find_map(|(prefix, radix)| Some((digits.strip_prefix(prefix)?, radix)));
    let (digits, radix) = prefixed.unwrap_or((digits, if base == 0 { 10 } else { base }));
    let number = i128::from_str_radix(&format!("{sign}{digits}"), radix).ok();
    match number.or_else(|| truncate(text.parse().ok()?)) {
        None => Ok(default),
        number => integer(number),
    }
}

/// Returns the integer part of `number`, if it fits.
#[expect(clippy::cast_possible_truncation, reason = "the range is checked")]
fn truncate(number: f64) -> Option<i128> {
    (number.abs() < 1e38).then_some(number as i128)
}

/// Implements Jinja's `round`, which keeps an integer only with the method `common`.
fn round(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let digits =
        args.integer("precision")?.map(|digits| i32::try_from(Value::from(digits))).transpose()?;
    let method = args.text("method")?.unwrap_or_else(|| "common".to_owned());
    let keeps_type = value.is_integer() && method == "common";
    let value = if keeps_type { value.clone() } else { Value::from(number(value)?) };
    minijinja::filters::round(
        value,
        digits,
        Some(&method),
        std::iter::empty::<(&str, Value)>().collect(),
    )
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
        return integer(truncate(number.round_ties_even()));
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
    integer(truncate((number * 2_f64.powi(*shift)).round_ties_even()))
}
