//! Filters for MAC addresses.

use minijinja::Error;
use minijinja::value::Value;

use super::super::{FilterArgs, invalid, text_of};
use super::network::false_value;

/// Parses a MAC address in any common notation.
pub(super) fn parse_mac(text: &str) -> Option<[u8; 6]> {
    let has_valid_chars = text.chars().all(|c| c.is_ascii_hexdigit() || ":-.".contains(c));
    let parts: Vec<&str> = text.split([':', '-', '.']).collect();
    // Leading zeros of a part may be missing.
    let width = 12_usize.checked_div(parts.len())?;
    let parts: Vec<String> = parts.iter().map(|part| format!("{part:0>width$}")).collect();
    let digits = parts.concat();
    hex::decode(digits).ok().filter(|_| has_valid_chars)?.try_into().ok()
}

pub(super) fn hwaddr(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let query = args.text("query")?.unwrap_or_default();
    args.text("alias")?;
    let text = text_of(value)?;
    let Some(mac) = parse_mac(&text) else {
        if matches!(query.as_str(), "" | "bool") {
            return Ok(false_value());
        }
        return Err(invalid(format!("`{text}` is not a MAC address")));
    };
    let digits = hex::encode(mac);
    let grouped = |width: usize, separator: &str| {
        let parts: Vec<&str> = (0..12)
            .step_by(width)
            .filter_map(|offset| digits.get(offset..offset + width))
            .collect();
        Value::from(parts.join(separator))
    };
    Ok(match query.as_str() {
        "" => value.clone(),
        "bool" => Value::from(true),
        "int" => Value::from(mac.iter().fold(0_u64, |number, byte| number << 8 | u64::from(*byte))),
        "bare" => Value::from(digits.to_uppercase()),
        "cisco" => grouped(4, "."),
        "eui48" | "win" => Value::from(grouped(2, "-").to_string().to_uppercase()),
        "linux" => grouped(2, ":"),
        "pgsql" | "postgresql" | "psql" => grouped(6, ":"),
        "unix" => Value::from(mac.map(|byte| format!("{byte:x}")).join(":")),
        other => return Err(invalid(format!("unknown query `{other}` for a MAC address"))),
    })
}
