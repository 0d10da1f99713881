//! The `random` and `shuffle` filters. With a seed they produce the same numbers as Python:
//! playbooks use them to spread cron jobs over the hour and to derive salts, so different numbers
//! would change every host.

use minijinja::{Environment, Error, Value};
use rand_mt::Mt;
use sha2::{Digest as _, Sha512};

use super::{FilterArgs, add_filter, invalid, items_of, text_of};
use crate::operators::integer;
use crate::scope::lookup_context;

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "shuffle", |list, args| {
        // Unlike `random`, Ansible's `shuffle` does not take 0 or `''` for a seed.
        let seed = args.next("seed")?.filter(Value::is_true);
        let mut items = items_of(list)?;
        let mut rng = PythonRandom::new(seed.as_ref())?;
        for last in (1..items.len()).rev() {
            items.swap(last, rng.below(last + 1)?);
        }
        Ok(Value::from(items))
    });
    add_filter(env, "random", random);
}

fn random(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let start = args.integer("start")?.filter(|start| *start != 0);
    let step = args.integer("step")?.filter(|step| *step != 0);
    let seed = args.next("seed")?;
    let mut rng = PythonRandom::new(seed.as_ref())?;
    if let Some(end) = value.as_i64().filter(|_| value.is_integer()) {
        let [start, end, step] = [start.unwrap_or(0), end, step.unwrap_or(1)].map(i128::from);
        let count = usize::try_from((end - start + step - step.signum()) / step).unwrap_or(0);
        let index = i128::try_from(rng.below(count)?).ok();
        return integer(index.map(|index| start + index * step));
    }
    if start.or(step).is_some() {
        return Err(invalid("start and step can only be used with integer values"));
    }
    let items = items_of(value)?;
    let index = rng.below(items.len())?;
    Ok(items.get(index).cloned().unwrap_or_default())
}

/// A random number generator: Python's Mersenne Twister if there is a seed, otherwise the system's.
pub(crate) struct PythonRandom(Option<Mt>);

impl PythonRandom {
    /// Seeds the generator as Python does: the seed becomes one big integer whose 32-bit words,
    /// least significant first, are the key.
    pub(crate) fn new(seed: Option<&Value>) -> Result<Self, Error> {
        let Some(seed) = seed.filter(|seed| !seed.is_none()) else { return Ok(Self(None)) };
        let number = if let Some(number) = seed.as_i64() {
            number.unsigned_abs().to_be_bytes().to_vec()
        } else {
            let text = text_of(seed)?;
            [text.as_bytes(), &Sha512::digest(&text)[..]].concat()
        };
        let word = |bytes: &[u8]| bytes.iter().fold(0, |word, byte| word << 8 | u32::from(*byte));
        let mut key: Vec<u32> = number.rchunks(4).map(word).collect();
        while key.len() > 1 && key.last() == Some(&0) {
            key.pop();
        }
        Ok(Self(Some(Mt::new_with_key(key))))
    }

    /// Returns a random number of `count` bits (1 to 64).
    fn bits(&mut self, count: u32) -> Result<u64, Error> {
        if count > 32 {
            return Ok(self.bits(32)? | self.bits(count - 32)? << 32);
        }
        let mut bytes = [0; 4];
        match &mut self.0 {
            Some(seeded) => bytes = seeded.next_u32().to_le_bytes(),
            None => lookup_context()?.random(&mut bytes).map_err(invalid)?,
        }
        Ok(u64::from(u32::from_le_bytes(bytes) >> (32 - count)))
    }

    /// Returns a random number below `end`.
    pub(crate) fn below(&mut self, end: usize) -> Result<usize, Error> {
        let highest =
            end.checked_ilog2().ok_or_else(|| invalid("cannot choose from an empty sequence"))?;
        loop {
            if let Ok(number) = usize::try_from(self.bits(highest + 1)?)
                && number < end
            {
                return Ok(number);
            }
        }
    }
}
