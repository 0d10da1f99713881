//! Describes a finished `pause` as Ansible does.

use chrono::{DateTime, Local};
use serde_json::{Map, Value as Json, json};

/// Returns the result fields of a pause with `args` that began at `start` and has just ended.
pub(super) fn pause_result(args: &Map<String, Json>, start: DateTime<Local>) -> Map<String, Json> {
    let stop = Local::now();
    let duration = (stop - start).to_std().unwrap_or_default();
    let (unit, length) =
        if args.contains_key("seconds") { ("seconds", 1.0) } else { ("minutes", 60.0) };
    let amount = (duration.as_secs_f64() / length * 100.0).round() / 100.0;
    let time = |time: DateTime<Local>| json!(time.format("%F %T%.6f").to_string());
    let fields = [
        ("start", time(start)),
        ("stop", time(stop)),
        ("delta", json!(duration.as_secs())),
        ("stdout", json!(format!("Paused for {amount:?} {unit}"))),
        ("stderr", json!("")),
        ("rc", json!(0)),
    ];
    fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
