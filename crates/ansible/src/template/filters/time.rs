//! Date and time functions: `now()`, `strftime`, `to_datetime`, and the difference of two times.

use std::fmt;
use std::sync::Arc;

use chrono::format::{Item, StrftimeItems};
use chrono::{
    DateTime, Datelike, FixedOffset, NaiveDate, NaiveDateTime, Offset, TimeDelta, Timelike, Utc,
};
use minijinja::value::{DynObject, Kwargs, Object, ObjectRepr, Value};
use minijinja::{Environment, Error, ErrorKind, State};

use super::{FilterArgs, add_filter, invalid, text_of};
use crate::template::lenient::MINUS;
use crate::template::scope::lookup_context;

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "strftime", |format, args| {
        let second = args.next("second")?.filter(|second| !second.is_none());
        let utc = args.flag("utc", false)?;
        let now = now()?;
        let time = match second {
            Some(second) => {
                let second = text_of(&second)?;
                let parsed = second.parse::<f64>().ok().and_then(moment);
                parsed.ok_or_else(|| invalid(format!("`{second}` is not a Unix timestamp")))?
            }
            None => now.to_utc(),
        };
        let offset = if utc { Utc.fix() } else { *now.offset() };
        format_time(&text_of(format)?, time.with_timezone(&offset)).map(Value::from)
    });
    add_filter(env, "to_datetime", |value, args| {
        let format = args.text("format")?.unwrap_or_else(|| "%Y-%m-%d %H:%M:%S".to_owned());
        let text = text_of(value)?;
        let with_offset = DateTime::parse_from_str(&text, &format).map(|time| time.naive_local());
        let time =
            with_offset.or_else(|_| NaiveDateTime::parse_from_str(&text, &format)).or_else(|_| {
                NaiveDate::parse_from_str(&text, &format)
                    .map(|day| day.and_time(chrono::NaiveTime::MIN))
            });
        time.map(|time| Value::from_object(DateTimeValue(time)))
            .map_err(|_| invalid(format!("`{text}` does not match the time format `{format}`")))
    });
    env.add_function("now", |named: Kwargs| {
        let mut args = FilterArgs::new(Vec::new(), named);
        let (utc, format) = (args.flag("utc", false)?, args.text("fmt")?);
        args.finish()?;
        let now = now()?;
        let now = if utc { now.with_timezone(&Utc.fix()) } else { now };
        match format {
            Some(format) => format_time(&format, now).map(Value::from),
            None => Ok(Value::from_object(DateTimeValue(now.naive_local()))),
        }
    });
    env.add_function(MINUS, |left: Value, right: Value| {
        let moment =
            |value: &Value| value.downcast_object_ref::<DateTimeValue>().map(|moment| moment.0);
        match (moment(&left), moment(&right)) {
            (Some(left), Some(right)) => Ok(Value::from_object(TimeDeltaValue(left - right))),
            _ => Err(invalid(format!(
                "cannot compute the difference of a {} and a {}",
                left.kind(),
                right.kind()
            ))),
        }
    });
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
    let items: Vec<Item<'_>> = StrftimeItems::new(format).collect();
    if items.contains(&Item::Error) {
        return Err(invalid(format!("`{format}` is not a valid time format")));
    }
    Ok(time.format_with_items(items.into_iter()).to_string())
}

/// A date and time without a time zone.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct DateTimeValue(NaiveDateTime);

impl fmt::Debug for DateTimeValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let micros = if self.0.nanosecond() >= 1000 { "%.6f" } else { "" };
        write!(f, "{}", self.0.format(&format!("%Y-%m-%d %H:%M:%S{micros}")))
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

    fn custom_cmp(self: &Arc<Self>, other: &DynObject) -> Option<std::cmp::Ordering> {
        Some(self.0.cmp(&other.downcast_ref::<Self>()?.0))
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
                format_time(&text_of(format)?, self.0.and_utc().fixed_offset()).map(Value::from)
            }
            ("isoformat", []) => Ok(Value::from(format!("{self:?}").replace(' ', "T"))),
            ("timestamp", []) => {
                let offset = i64::from(now()?.offset().local_minus_utc());
                Ok(Value::from((self.0.and_utc().timestamp() - offset) as f64))
            }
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
            #[expect(clippy::cast_precision_loss, reason = "Python also returns a float")]
            "total_seconds" => Ok(Value::from(self.0.num_milliseconds() as f64 / 1000.0)),
            _ => Err(Error::from(ErrorKind::UnknownMethod)),
        }
    }
}
