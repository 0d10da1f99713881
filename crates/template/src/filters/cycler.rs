//! Jinja's `cycler`, which yields its values in rotation.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use minijinja::value::{Object, ObjectRepr, Rest, Value};
use minijinja::{Error, ErrorKind, State};

pub(super) fn cycler(items: Rest<Value>) -> Value {
    Value::from_object(Cycler { items: items.0, position: AtomicUsize::new(0) })
}

#[derive(Debug)]
struct Cycler {
    items: Vec<Value>,
    position: AtomicUsize,
}

impl Cycler {
    fn item_at(&self, position: usize) -> Option<Value> {
        self.items.get(position.checked_rem(self.items.len())?).cloned()
    }
}

impl Object for Cycler {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        self.item_at(self.position.load(Relaxed)).filter(|_| key.as_str() == Some("current"))
    }

    fn call_method(
        self: &Arc<Self>,
        _: &mut State<'_, '_>,
        method: &str,
        _: &[Value],
    ) -> Result<Value, Error> {
        match method {
            "next" => Ok(self.item_at(self.position.fetch_add(1, Relaxed)).unwrap_or_default()),
            "reset" => {
                self.position.store(0, Relaxed);
                Ok(Value::from(()))
            }
            _ => Err(Error::from(ErrorKind::UnknownMethod)),
        }
    }
}
