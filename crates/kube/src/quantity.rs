//! Reads Kubernetes quantities, such as `500m` and `2Gi`.

use serde_json::Value as Json;

/// Returns a quantity in thousandths of its unit, rounded so that equal amounts compare as equal.
pub fn parse(quantity: &Json) -> Option<f64> {
    let text = quantity.as_str()?;
    let number = text.trim_end_matches(char::is_alphabetic);
    let suffix = text.strip_prefix(number)?;
    let power = |suffixes: &[&str], first: i32, base: f64| {
        let (_, exponent) = suffixes.iter().zip(first..).find(|(it, _)| **it == suffix)?;
        Some(base.powi(exponent))
    };
    let factor = power(&["n", "u", "m", "", "k", "M", "G", "T", "P", "E"], -3, 1000.0)
        .or_else(|| power(&["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"], 1, 1024.0))?;
    Some((number.parse::<f64>().ok()? * factor * 1000.0).round())
}

#[cfg(test)]
mod tests {
    #[test]
    fn all_notations_are_comparable() {
        let parse = |text: &str| super::parse(&text.into());
        assert_eq!(parse("300m"), Some(300.0));
        assert_eq!(parse("1.5Gi"), parse("1536Mi"));
        assert_eq!(parse("2e3"), parse("2k"));
        assert!(parse("1G") < parse("1Gi"));
        assert_eq!(parse("1x"), None);
    }
}
