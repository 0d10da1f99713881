//! Allocates loopback subnets, so that concurrent tests never listen on the same address.
//!
//! A test process locks a whole `127.x.0.0/16` block and hands out each `/24` in it once. Subnets are never reused
//! within a process, because a listener thread may outlive its test.

use std::io::ErrorKind;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use parking_lot::Mutex;

use super::wait_for;

/// The second octet of the lowest block. Lower ones are left to examples, benchmarks and fixtures.
const FIRST_BLOCK: u8 = 128;

/// The number of subnets in a block.
const SUBNETS_PER_BLOCK: u8 = 254;

/// The state of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// An exclusive claim on a range of loopback addresses, released when dropped or when the process ends.
///
/// It is a socket with an abstract name. Like loopback addresses, these names are shared by all users of a network
/// namespace.
pub struct AddressLock {
    _socket: UnixDatagram,
}

impl AddressLock {
    /// Waits until no other test holds `prefix`, and claims it. For tests that must use a fixed address.
    pub fn acquire(prefix: &str) -> Self {
        wait_for(&format!("another test to release {prefix}"), || Self::try_acquire(prefix))
    }

    fn try_acquire(prefix: &str) -> Option<Self> {
        let name = SocketAddr::from_abstract_name(format!("k3sup-rs-test/{prefix}"));
        match UnixDatagram::bind_addr(&name.expect("a socket name")) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => None,
            bound => Some(Self { _socket: bound.expect("a socket to lock addresses with") }),
        }
    }
}

/// A `/16` block that this process has locked.
struct Block {
    second_octet: u8,
    allocated: u8,
    _lock: AddressLock,
}

impl Block {
    /// Locks the first free block.
    fn lock() -> Self {
        let lock = |second_octet| {
            let lock = AddressLock::try_acquire(&format!("127.{second_octet}"))?;
            (!has_listeners(second_octet)).then_some(Self {
                second_octet,
                allocated: 0,
                _lock: lock,
            })
        };
        let block = (FIRST_BLOCK..u8::MAX).find_map(lock);
        block.expect(
            "a free block of loopback addresses; stop the labs that killed tests left behind",
        )
    }
}

/// Returns whether a TCP socket listens in the block. The lab hosts of a killed test run outlive its lock.
fn has_listeners(second_octet: u8) -> bool {
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap_or_default();
    let local_address = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, local, _, LISTEN, ..] = fields[..] else { return None };
        let (address, _port) = local.split_once(':')?;
        u32::from_str_radix(address, 16).ok().map(u32::to_ne_bytes)
    };
    table.lines().filter_map(local_address).any(|octets| octets.starts_with(&[127, second_octet]))
}

/// Returns the first three octets of an unused `/24`, such as `127.128.7`.
pub fn allocate() -> String {
    static BLOCKS: Mutex<Vec<Block>> = Mutex::new(Vec::new());
    let mut blocks = BLOCKS.lock();
    if blocks.last().is_none_or(|block| block.allocated == SUBNETS_PER_BLOCK) {
        blocks.push(Block::lock());
    }
    let block = blocks.last_mut().expect("a block");
    block.allocated += 1;
    format!("127.{}.{}", block.second_octet, block.allocated)
}

/// Returns an unused loopback address.
pub fn address() -> String {
    format!("{}.1", allocate())
}
