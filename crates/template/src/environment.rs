//! Configures the engine as Ansible configures Jinja.

use std::cell::RefCell;
use std::io;
use std::sync::{Arc, LazyLock};

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Value, ValueKind};
use minijinja::{AutoEscape, Environment, Error, Output, State, UndefinedBehavior};

use super::engine::OMIT;
use super::limits::{self, OUTPUT_BYTES_MAX};
use super::python::printed_text;
use super::{filters, lookups, macros, methods, operators};

/// The maximum number of steps for rendering one template. A step is an instruction, an item that
/// an operator or filter visits, or 64 bytes of data.
const FUEL: u64 = 10_000_000;

/// The environment without a loader, built once because it registers several hundred functions.
pub(super) static BASE: LazyLock<Arc<Environment<'static>>> = LazyLock::new(|| Arc::new(build()));

thread_local! {
    /// The first values that this thread's current template prints.
    pub(super) static PRINTED_VALUES: RefCell<Vec<Value>> = const { RefCell::new(Vec::new()) };
}

fn build() -> Environment<'static> {
    let mut env = Environment::new();
    env.set_undefined_behavior(UndefinedBehavior::Strict);
    env.set_fuel(Some(FUEL));
    // By default the engine escapes by file name, so values in `x.yaml` would be rendered as JSON.
    env.set_auto_escape_callback(|_| AutoEscape::None);
    // Debug mode makes errors name the undefined value. The other data that it collects is never
    // printed.
    env.set_debug(true);
    let syntax = SyntaxConfig::builder().trim_blocks(true).keep_trailing_newline(true).build();
    if let Ok(syntax) = syntax {
        env.set_syntax(syntax);
    }
    env.set_unknown_method_callback(methods::call);
    env.set_formatter(print);
    env.add_global("omit", OMIT);
    env.add_global("ansible_managed", "Ansible managed");
    env.add_function(macros::VARIADIC, macros::variadic);
    filters::register(&mut env);
    lookups::register(&mut env);
    operators::register(&mut env);
    env
}

/// Prints the result of a `{{ … }}`.
fn print(out: &mut Output<'_>, state: &mut State<'_, '_>, value: &Value) -> Result<(), Error> {
    // Ansible prints nothing for `None`.
    if value.is_none() {
        return Ok(());
    }
    PRINTED_VALUES.with_borrow_mut(|printed| {
        if printed.len() < 2 {
            printed.push(value.clone());
        }
    });
    let text = match value.kind() {
        ValueKind::String | ValueKind::Undefined => value.clone(),
        _ => Value::from(printed_text(value)?),
    };
    // The text may go into a macro's or block's buffer, which `LimitedOutput` does not see.
    limits::charge(text.as_str().map_or(0, str::len))?;
    minijinja::escape_formatter(out, state, &text)
}

/// A writer that accepts at most [`OUTPUT_BYTES_MAX`] bytes.
#[derive(Default)]
pub(super) struct LimitedOutput(pub(super) Vec<u8>);

impl LimitedOutput {
    pub(super) fn is_full(&self) -> bool {
        self.0.len() > OUTPUT_BYTES_MAX
    }
}

impl io::Write for LimitedOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let remaining = (OUTPUT_BYTES_MAX + 1).saturating_sub(self.0.len());
        let accepted = bytes.get(..remaining).unwrap_or(bytes);
        self.0.extend_from_slice(accepted);
        if self.is_full() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(bytes.len()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
