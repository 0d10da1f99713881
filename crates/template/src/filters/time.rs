//! Date and time functions: `now()`, `strftime`, `to_datetime`, and the difference of two times.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use chrono::format::{Item, Parsed, StrftimeItems};
use chrono::{DateTime, Datelike, FixedOffset, NaiveDateTime, Offset, TimeDelta, Timelike, Utc};
use minijinja::value::{DynObject, Kwargs, Object, ObjectRepr, Rest, Value};
use minijinja::{Environment, Error, ErrorKind, State};

use super::{FilterArgs, add_filter, invalid, string_of, text_of};
use crate::limits;
use crate::scope::lookup_context;

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "strftime", |format, args| {
        let second = args.next("second")?.filter(|second| !second.is_none());
        let utc = args.flag("utc", false)?;
        let time = match second {
            Some(second) => {
                let second = text_of(&second)?;
                let parsed = second.trim().parse::<f64>().ok().and_then(moment);
                parsed.ok_or_else(|| {
                    invalid(format!(
                        "Invalid value for epoch value: `{second}` is not a Unix timestamp"
                    ))
                })?
            }
            None => now()?.to_utc(),
        };
        let offset = if utc { Utc.fix() } else { local_offset(time)? };
        format_time(string_of(format)?, time.with_timezone(&offset)).map(Value::from)
    });
    add_filter(env, "to_datetime", |value, args| {
        let format = args.text("format")?.unwrap_or_else(|| "%Y-%m-%d %H:%M:%S".to_owned());
        let text = string_of(value)?;
        parse_time(text, &format)
            .map(Value::from_object)
            .ok_or_else(|| invalid(format!("`{text}` does not match the time format `{format}`")))
    });
    env.add_function("now", |rest: Rest<Value>, named: Kwargs| {
        let mut args = FilterArgs::new(rest.0, named);
        let (utc, format) = (args.flag("utc", false)?, args.text("fmt")?);
        args.finish()?;
        let now = now()?;
        let now = if utc { now.with_timezone(&Utc.fix()) } else { now };
        match format {
            Some(format) => format_time(&format, now).map(Value::from),
            None => Ok(Value::from_object(DateTimeValue(now.naive_local(), None))),
        }
    });
}

/// Returns whether `value` is a time or the difference of two.
pub(crate) fn is_time(value: &Value) -> bool {
    as_time(value).is_some() || as_delta(value).is_some()
}

/// Returns the text that stands for a time in a task's arguments and results.
pub(crate) fn time_as_text(value: &Value) -> Option<String> {
    as_time(value).map(DateTimeValue::iso_format)
}

fn as_time(value: &Value) -> Option<DateTimeValue> {
    value.downcast_object_ref().copied()
}

fn as_delta(value: &Value) -> Option<TimeDelta> {
    value.downcast_object_ref::<TimeDeltaValue>().map(|delta| delta.0)
}

/// Adds or subtracts times and their differences. Returns `None` for other operands.
pub(crate) fn time_arithmetic(left: &Value, right: &Value, subtract: bool) -> Option<Value> {
    if let Some((left, right)) = as_time(left).zip(as_time(right)).filter(|_| subtract) {
        return Some(Value::from_object(TimeDeltaValue(left.since(right)?)));
    }
    let delta = as_delta(right).map(|delta| if subtract { -delta } else { delta })?;
    Some(match as_time(left) {
        Some(time) => Value::from_object(DateTimeValue(time.0.checked_add_signed(delta)?, time.1)),
        None => Value::from_object(TimeDeltaValue(as_delta(left)?.checked_add(&delta)?)),
    })
}

/// Compares two times or two differences. Returns `None` for other operands.
pub(crate) fn compare_times(left: &Value, right: &Value) -> Option<Ordering> {
    Some(as_delta(&time_arithmetic(left, right, true)?)?.cmp(&TimeDelta::zero()))
}

/// Implements Python's `strptime`, in which missing fields are those of 1900-01-01 00:00.
fn parse_time(text: &str, format: &str) -> Option<DateTimeValue> {
    let mut parsed = Parsed::new();
    let format = format.replace(".%f", "%.f").replace("%f", "%6f").replace("%z", "%#z");
    chrono::format::parse(&mut parsed, text, StrftimeItems::new(&format)).ok()?;
    // A field that has been parsed cannot be set again, so these fail where they are not needed.
    if parsed.year_mod_100().is_none() {
        let _ = parsed.set_year(1900);
    }
    if parsed.ordinal().is_none() {
        let _ = (parsed.set_month(1), parsed.set_day(1));
    }
    let _ = (parsed.set_ampm(false), parsed.set_hour12(12), parsed.set_minute(0));
    let time = parsed.to_naive_date().ok()?.and_time(parsed.to_naive_time().ok()?);
    Some(DateTimeValue(time, parsed.to_fixed_offset().ok()))
}

fn local_offset(time: DateTime<Utc>) -> Result<FixedOffset, Error> {
    lookup_context()?.offset_at(time).map_or_else(|| now().map(|now| *now.offset()), Ok)
}

fn now() -> Result<DateTime<FixedOffset>, Error> {
    lookup_context()?.now().ok_or_else(|| {
        invalid("the clock is not available here: this template has no access to the control node")
    })
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "truncating to milliseconds is intended, and the cast saturates"
)]
fn moment(seconds: f64) -> Option<DateTime<Utc>> {
    DateTime::from_timestamp_millis((seconds * 1000.0) as i64)
}

fn format_time(format: &str, time: DateTime<FixedOffset>) -> Result<String, Error> {
    // Python's `%f` has microseconds, and its `%Z` is a name where one is known.
    let zone = if time.offset().local_minus_utc() == 0 { "UTC" } else { "%Z" };
    let parts = format.split("%%").map(|part| part.replace("%f", "%6f").replace("%Z", zone));
    let translated = parts.collect::<Vec<_>>().join("%%");
    let items: Vec<Item<'_>> = limits::collect(StrftimeItems::new(&translated))?;
    if items.contains(&Item::Error) {
        return Err(invalid(format!("`{format}` is not a valid time format")));
    }
    let mut text = String::new();
    let written = time.format_with_items(items.into_iter()).write_to(&mut text);
    written.map(|()| text).map_err(|_| invalid(format!("`{format}` is not a valid time format")))
}

/// A date and time, with its UTC offset if one was parsed.
#[derive(Clone, Copy)]
struct DateTimeValue(NaiveDateTime, Option<FixedOffset>);

impl DateTimeValue {
    fn in_zone(self, default: FixedOffset) -> Result<DateTime<FixedOffset>, Error> {
        let time = self.0.and_local_timezone(self.1.unwrap_or(default)).single();
        time.ok_or_else(|| invalid("the time is out of range"))
    }

    /// Returns the time since `earlier`, or `None` if only one of them has an offset.
    fn since(self, earlier: Self) -> Option<TimeDelta> {
        let time = |time: Self| time.in_zone(Utc.fix()).ok();
        (self.1.is_some() == earlier.1.is_some()).then_some(time(self)? - time(earlier)?)
    }

    fn iso_format(self) -> String {
        format!("{self:?}").replace(' ', "T")
    }
}

impl fmt::Debug for DateTimeValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let micros = if self.0.nanosecond() >= 1000 { "%.6f" } else { "" };
        write!(f, "{}", self.0.format(&format!("%Y-%m-%d %H:%M:%S{micros}")))?;
        self.1.map_or(Ok(()), |offset| write!(f, "{offset}"))
    }
}

impl Object for DateTimeValue {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        Some(match key.as_str()? {
            "year" => Value::from(self.0.year()),
            "month" => Value::from(self.0.month()),
            "day" => Value::from(self.0.day()),
            "hour" => Value::from(self.0.hour()),
            "minute" => Value::from(self.0.minute()),
            "second" => Value::from(self.0.second()),
            "microsecond" => Value::from(self.0.nanosecond() / 1000),
            _ => return None,
        })
    }

    fn custom_cmp(self: &Arc<Self>, other: &DynObject) -> Option<Ordering> {
        Some(self.since(*other.downcast_ref::<Self>()?)?.cmp(&TimeDelta::zero()))
    }

    #[expect(clippy::cast_precision_loss, reason = "timestamps of realistic dates fit exactly")]
    fn call_method(
        self: &Arc<Self>,
        _: &mut State<'_, '_>,
        method: &str,
        args: &[Value],
    ) -> Result<Value, Error> {
        match (method, args) {
            ("strftime", [format]) => {
                format_time(&text_of(format)?, self.in_zone(Utc.fix())?).map(Value::from)
            }
            ("isoformat", []) => Ok(Value::from(self.iso_format())),
            ("timestamp", []) => {
                let time = self.in_zone(local_offset(self.0.and_utc())?)?;
                Ok(Value::from(time.timestamp_micros() as f64 / 1e6))
            }
            ("weekday", []) => Ok(Value::from(self.0.weekday().num_days_from_monday())),
            ("isoweekday", []) => Ok(Value::from(self.0.weekday().number_from_monday())),
            ("date", []) => Ok(Value::from(self.0.date().to_string())),
            _ => Err(Error::from(ErrorKind::UnknownMethod)),
        }
    }
}

/// The difference between two times.
struct TimeDeltaValue(TimeDelta);

impl fmt::Debug for TimeDeltaValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (days, rest) = (self.days(), self.0.num_seconds().rem_euclid(86_400));
        if days != 0 {
            write!(f, "{days} day{}, ", if days.abs() == 1 { "" } else { "s" })?;
        }
        write!(f, "{}:{:02}:{:02}", rest / 3600, rest / 60 % 60, rest % 60)
    }
}

impl TimeDeltaValue {
    /// Returns the number of days, rounded down as in Python.
    fn days(&self) -> i64 {
        self.0.num_seconds().div_euclid(86_400)
    }
}

impl Object for TimeDeltaValue {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        match key.as_str()? {
            "days" => Some(Value::from(self.days())),
            "seconds" => Some(Value::from(self.0.num_seconds().rem_euclid(86_400))),
            _ => None,
        }
    }

    fn call_method(
        self: &Arc<Self>,
        _: &mut State<'_, '_>,
        method: &str,
        _: &[Value],
    ) -> Result<Value, Error> {
        match method {
            "total_seconds" => Ok(Value::from(self.0.as_seconds_f64())),
            _ => Err(Error::from(ErrorKind::UnknownMethod)),
        }
    }
}
