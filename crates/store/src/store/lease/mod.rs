//! Leases: the replicated state (the leases and their keys) and the expiry clock that runs only on
//! the leader. The current time is always passed in as `now`.

mod clock;
mod replicated;

pub use self::clock::{LeaseClock, Renewal};
pub use self::replicated::Lease;
pub(crate) use self::replicated::Leases;
