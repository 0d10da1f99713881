//! The page layout (bbolt `internal/common/page.go`, `meta.go`, `bucket.go`). All integers are
//! little-endian, and sizes below are in bytes.
//!
//! A page starts with its ID (8), type (2), element count (2) and number of overflow pages (4). A
//! leaf element has flags (4), the key offset relative to the element (4), and the key and value
//! sizes (4 each). A branch element has the key offset (4), key size (4) and child page (8).

use bytes::BufMut as _;

use super::BoltError;

/// The page size used for writing. Other sizes can be read.
pub(super) const PAGE_BYTES: usize = 4096;
/// The magic number in each meta page.
pub(super) const MAGIC: u32 = 0xED0C_DAED;
/// The only version of the format.
const VERSION: u32 = 2;

/// Page types.
pub(super) const BRANCH: u16 = 0x01;
pub(super) const LEAF: u16 = 0x02;
pub(super) const META: u16 = 0x04;
pub(super) const FREE_LIST: u16 = 0x10;

/// The flag of a leaf element that is a bucket.
pub(super) const BUCKET: u32 = 0x01;

/// The size of the page header that precedes the elements.
pub(super) const HEADER_BYTES: usize = 16;
/// The size of an element, excluding its key and value.
pub(super) const ELEMENT_BYTES: usize = 16;
/// The size of a bucket header: its root page and a sequence number that is unused here.
pub(super) const BUCKET_BYTES: usize = 16;
/// The size of a meta page's content and, below, of the part that the checksum covers.
pub(super) const META_BYTES: usize = 64;
const CHECKSUMMED_BYTES: usize = 56;

/// The contents of a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Meta {
    pub(super) page_size: u64,
    /// The page that holds the buckets.
    pub(super) root: u64,
    pub(super) free_list: u64,
    /// The ID of the first page past the end of the database.
    pub(super) end: u64,
    /// The transaction ID, which is larger in the newer of the two meta pages.
    pub(super) transaction: u64,
}

impl Meta {
    /// Encodes the contents that follow the page header.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(META_BYTES);
        out.put_u32_le(MAGIC);
        out.put_u32_le(VERSION);
        out.put_u32_le(u32::try_from(self.page_size).unwrap_or(u32::MAX));
        out.put_u32_le(0);
        out.put_u64_le(self.root);
        out.put_u64_le(0);
        out.put_u64_le(self.free_list);
        out.put_u64_le(self.end);
        out.put_u64_le(self.transaction);
        let sum = fnv(&out);
        out.put_u64_le(sum);
        out
    }

    /// Decodes a page, including its header. Returns `None` if it is not a valid meta page.
    pub(super) fn decode(page: &[u8]) -> Option<Self> {
        let meta = page.get(HEADER_BYTES..HEADER_BYTES + META_BYTES)?;
        let page_size = u64::from(u32_at(meta, 8).ok()?);
        let is_meta = u16_at(page, 8).ok()? & META != 0
            && u32_at(meta, 0).ok()? == MAGIC
            && u32_at(meta, 4).ok()? == VERSION;
        let is_valid_size = page_size.is_power_of_two() && (512..=1 << 20).contains(&page_size);
        let checksum_ok =
            u64_at(meta, CHECKSUMMED_BYTES).ok()? == fnv(meta.get(..CHECKSUMMED_BYTES)?);
        if !(is_meta && is_valid_size && checksum_ok) {
            return None;
        }
        Some(Self {
            page_size,
            root: u64_at(meta, 16).ok()?,
            free_list: u64_at(meta, 32).ok()?,
            end: u64_at(meta, 40).ok()?,
            transaction: u64_at(meta, 48).ok()?,
        })
    }
}

/// Computes FNV-1a, the checksum of a meta page.
fn fnv(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// Encodes a page header.
pub(super) fn header(id: u64, kind: u16, count: u16, overflow: u32) -> Vec<u8> {
    let mut out = Vec::with_capacity(PAGE_BYTES);
    out.put_u64_le(id);
    out.put_u16_le(kind);
    out.put_u16_le(count);
    out.put_u32_le(overflow);
    out
}

/// Encodes a bucket with the root page `root`, as a value in a leaf of the root bucket.
pub(super) fn bucket(root: u64) -> Vec<u8> {
    let mut out = Vec::with_capacity(BUCKET_BYTES);
    out.put_u64_le(root);
    out.put_u64_le(0);
    out
}

fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Result<[u8; N], BoltError> {
    let field = bytes.get(offset..).and_then(|rest| rest.first_chunk::<N>());
    field.copied().ok_or_else(|| BoltError::damaged("an integer field extends beyond its page"))
}

pub(super) fn u16_at(bytes: &[u8], offset: usize) -> Result<u16, BoltError> {
    bytes_at(bytes, offset).map(u16::from_le_bytes)
}

pub(super) fn u32_at(bytes: &[u8], offset: usize) -> Result<u32, BoltError> {
    bytes_at(bytes, offset).map(u32::from_le_bytes)
}

pub(super) fn u64_at(bytes: &[u8], offset: usize) -> Result<u64, BoltError> {
    bytes_at(bytes, offset).map(u64::from_le_bytes)
}

pub(super) fn usize_at(bytes: &[u8], offset: usize) -> Result<usize, BoltError> {
    u32_at(bytes, offset).map(|number| usize::try_from(number).unwrap_or(usize::MAX))
}
