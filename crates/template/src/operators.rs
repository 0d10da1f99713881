//! Python's operators, which [`super::guards`] substitutes for those of the engine.

use std::cmp::Ordering;

use minijinja::machinery::ast::BinOpKind;
use minijinja::value::{Value, ValueKind};
use minijinja::{Environment, Error, State};

use super::filters::{
    compare_times, defined, invalid, is_list, items_of, time_arithmetic, to_string, tuple,
    type_name,
};
use super::limits::{self, Size};
use super::printf::printf;

/// The function that counts bytes towards the total of a render.
pub(super) const CHARGE: &str = "_charge";

/// The filter that checks a value before it is stored in a namespace.
pub(super) const STORED: &str = "_stored";

/// The method that implements a slice with a step.
pub(super) const SLICE: &str = "_slice";

/// Returns the symbol of an operator and the filter that replaces it, if there is one.
pub(super) fn filter_name(operator: BinOpKind) -> Option<(&'static str, &'static str)> {
    Some(match operator {
        BinOpKind::Add => ("+", "_add"),
        BinOpKind::Sub => ("-", "_subtract"),
        BinOpKind::Mul => ("*", "_multiply"),
        BinOpKind::Rem => ("%", "_modulo"),
        BinOpKind::Concat => ("~", "_concat"),
        BinOpKind::Lt => ("<", "_less"),
        BinOpKind::Lte => ("<=", "_at_most"),
        BinOpKind::Gt => (">", "_greater"),
        BinOpKind::Gte => (">=", "_at_least"),
        _ => return None,
    })
}

pub(super) fn register(env: &mut Environment<'static>) {
    type Operator = fn(&Value, &Value) -> Result<Value, Error>;
    let operators: [(&str, Operator); 8] = [
        ("_add", add),
        ("_subtract", subtract),
        ("_multiply", multiply),
        ("_modulo", modulo),
        ("_less", |left, right| holds(left, right, Ordering::is_lt).map(Value::from)),
        ("_at_most", |left, right| holds(left, right, Ordering::is_le).map(Value::from)),
        ("_greater", |left, right| holds(left, right, Ordering::is_gt).map(Value::from)),
        ("_at_least", |left, right| holds(left, right, Ordering::is_ge).map(Value::from)),
    ];
    for (name, operator) in operators {
        env.add_filter(name, move |left: &Value, right: &Value| {
            operator(defined(left)?, defined(right)?)
        });
    }
    env.add_filter("_concat", concat);
    env.add_filter(STORED, |value: Value| {
        Size::of(&value)?;
        // A lazy slice of a lazy slice would otherwise form a chain of any length.
        if value.kind() == ValueKind::Iterable {
            items_of(&value).map(Value::from)
        } else {
            Ok(value)
        }
    });
    env.add_function(CHARGE, limits::charge);
}

/// Two numeric operands, converted to a common type. Booleans count as integers.
enum Numbers {
    Integers(i128, i128),
    Floats(f64, f64),
}

fn as_integer(value: &Value) -> Option<i128> {
    let is_integer = value.is_integer() || value.kind() == ValueKind::Bool;
    is_integer.then(|| i128::try_from(value.clone()).ok())?
}

/// Returns a number or boolean as a float.
#[expect(clippy::cast_precision_loss, reason = "Python rounds large integers in the same way")]
pub(super) fn as_float(value: &Value) -> Option<f64> {
    match as_integer(value) {
        Some(integer) => Some(integer as f64),
        None => value.is_number().then(|| f64::try_from(value.clone()).ok())?,
    }
}

fn numbers(left: &Value, right: &Value) -> Option<Numbers> {
    match as_integer(left).zip(as_integer(right)) {
        Some((left, right)) => Some(Numbers::Integers(left, right)),
        None => Some(Numbers::Floats(as_float(left)?, as_float(right)?)),
    }
}

/// Converts the result of checked integer arithmetic to a value.
pub(super) fn integer(result: Option<i128>) -> Result<Value, Error> {
    let result = result.ok_or_else(|| invalid("the integer is too large"))?;
    Ok(i64::try_from(result).map_or_else(|_| Value::from(result), Value::from))
}

fn unsupported(symbol: &str, left: &Value, right: &Value) -> Error {
    let (left, right) = (type_name(left), type_name(right));
    invalid(format!(
        "`{symbol}` is not supported between {left} and {right}; convert one of them with a \
         filter such as `int` or `string`"
    ))
}

fn sequence(items: Vec<Value>, is_tuple: bool) -> Value {
    if is_tuple { tuple(items) } else { Value::from(items) }
}

fn join_texts(left: &str, right: &str) -> Result<Value, Error> {
    limits::check_text(left.len() + right.len())?;
    Ok(Value::from([left, right].concat()))
}

fn concat(state: &State<'_, '_>, left: &Value, right: &Value) -> Result<Value, Error> {
    let (left, right) = (to_string(state, left)?, to_string(state, right)?);
    join_texts(left.as_str().unwrap_or_default(), right.as_str().unwrap_or_default())
}

pub(super) fn add(left: &Value, right: &Value) -> Result<Value, Error> {
    match (numbers(left, right), left.as_str().zip(right.as_str())) {
        (Some(Numbers::Integers(left, right)), _) => integer(left.checked_add(right)),
        (Some(Numbers::Floats(left, right)), _) => Ok(Value::from(left + right)),
        (None, Some((left, right))) => join_texts(left, right),
        _ if is_list(left) && is_list(right) => {
            let items = limits::collect(left.try_iter()?.chain(right.try_iter()?))?;
            Ok(sequence(items, left.is_tuple() && right.is_tuple()))
        }
        _ => time_arithmetic(left, right, false).ok_or_else(|| unsupported("+", left, right)),
    }
}

fn subtract(left: &Value, right: &Value) -> Result<Value, Error> {
    match numbers(left, right) {
        Some(Numbers::Integers(left, right)) => integer(left.checked_sub(right)),
        Some(Numbers::Floats(left, right)) => Ok(Value::from(left - right)),
        None => time_arithmetic(left, right, true).ok_or_else(|| unsupported("-", left, right)),
    }
}

fn multiply(left: &Value, right: &Value) -> Result<Value, Error> {
    let (repeated, count) = match (numbers(left, right), as_integer(left), as_integer(right)) {
        (Some(Numbers::Integers(left, right)), ..) => return integer(left.checked_mul(right)),
        (Some(Numbers::Floats(left, right)), ..) => return Ok(Value::from(left * right)),
        (None, Some(count), _) => (right, count),
        (None, _, Some(count)) => (left, count),
        _ => return Err(unsupported("*", left, right)),
    };
    let count = usize::try_from(count.max(0)).unwrap_or(usize::MAX);
    if let Some(text) = repeated.as_str() {
        return limits::repeat(text, count).map(Value::from);
    }
    if !is_list(repeated) {
        return Err(unsupported("*", left, right));
    }
    let items = items_of(repeated)?;
    let length = items.len().saturating_mul(count);
    limits::check_items(length)?;
    Ok(sequence(items.iter().cycle().take(length).cloned().collect(), repeated.is_tuple()))
}

/// Implements `%`: formatting for a string, and for numbers a remainder with the divisor's sign.
pub(super) fn modulo(left: &Value, right: &Value) -> Result<Value, Error> {
    if let Some(format) = left.as_str() {
        let operands = if right.is_tuple() { items_of(right)? } else { vec![right.clone()] };
        return printf(format, &operands).map(Value::from);
    }
    match numbers(left, right).ok_or_else(|| unsupported("%", left, right))? {
        _ if !right.is_true() => Err(invalid("modulo by zero")),
        Numbers::Integers(left, right) => {
            integer(left.checked_rem(right).map(|rest| {
                if rest != 0 && (rest < 0) != (right < 0) { rest + right } else { rest }
            }))
        }
        Numbers::Floats(left, right) => {
            let rest = left % right;
            Ok(Value::from(if rest * right < 0.0 { rest + right } else { rest }))
        }
    }
}

/// Returns whether the order of two values satisfies `predicate`.
pub(super) fn holds(
    left: &Value,
    right: &Value,
    predicate: fn(Ordering) -> bool,
) -> Result<bool, Error> {
    Ok(compare(left, right)?.is_some_and(predicate))
}

/// Orders two values. As in Python, values of different types have no order: the text `'10'` is
/// neither less nor greater than the number 5. Returns `None` for NaN.
pub(super) fn compare(left: &Value, right: &Value) -> Result<Option<Ordering>, Error> {
    match (numbers(defined(left)?, defined(right)?), left.as_str().zip(right.as_str())) {
        (Some(Numbers::Integers(left, right)), _) => Ok(Some(left.cmp(&right))),
        (Some(Numbers::Floats(left, right)), _) => Ok(left.partial_cmp(&right)),
        (None, Some((left, right))) => Ok(Some(left.cmp(right))),
        _ if is_list(left) && is_list(right) => {
            let (left, right) = (items_of(left)?, items_of(right)?);
            match left.iter().zip(&right).find(|(left, right)| left != right) {
                Some((left, right)) => compare(left, right),
                None => Ok(Some(left.len().cmp(&right.len()))),
            }
        }
        _ => compare_times(left, right).map(Some).ok_or_else(|| {
            let (left, right) = (type_name(left), type_name(right));
            invalid(format!(
                "cannot compare {left} with {right}; convert one of them with a filter such as \
                 `int`"
            ))
        }),
    }
}

/// Implements `value[start:stop:step]`.
pub(super) fn slice(
    value: &Value,
    start: Option<i64>,
    stop: Option<i64>,
    step: Option<i64>,
) -> Result<Value, Error> {
    if value.as_str().is_none() && !is_list(value) {
        return Err(invalid(format!("cannot slice {}", type_name(value))));
    }
    let step = step.unwrap_or(1);
    if step == 0 {
        return Err(invalid("the step of a slice cannot be zero"));
    }
    let items = items_of(value)?;
    let length = i64::try_from(items.len()).unwrap_or(i64::MAX);
    let (lowest, highest) = if step > 0 { (0, length) } else { (-1, length - 1) };
    let resolve =
        |index: i64| if index < 0 { index + length } else { index }.clamp(lowest, highest);
    let (first, last) = if step > 0 { (lowest, highest) } else { (highest, lowest) };
    let (first, last) = (start.map_or(first, resolve), stop.map_or(last, resolve));
    let chosen = std::iter::successors(Some(first), |index| index.checked_add(step))
        .take_while(|index| if step > 0 { *index < last } else { *index > last })
        .filter_map(|index| items.get(usize::try_from(index).ok()?));
    Ok(match value.as_str() {
        Some(_) => Value::from(chosen.filter_map(Value::as_str).collect::<String>()),
        None => sequence(chosen.cloned().collect(), value.is_tuple()),
    })
}
