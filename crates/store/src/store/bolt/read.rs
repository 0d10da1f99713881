//! Reads a database from an untrusted file.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use super::BoltError;
use super::page::{
    BRANCH, BUCKET, BUCKET_BYTES, ELEMENT_BYTES, HEADER_BYTES, LEAF, MAGIC, META_BYTES, Meta,
    PAGE_BYTES, u16_at, u32_at, u64_at, usize_at,
};

/// The maximum depth of a page tree.
const DEPTH_MAX: usize = 32;
/// The maximum size of a page including its overflow pages, far above etcd's request limit.
const PAGE_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// The maximum number of buckets. Real databases have few, with short names, and inline buckets are
/// small.
const BUCKETS_MAX: usize = 1000;

/// Returns whether `file` starts with the bbolt magic number.
pub fn is_bolt_file(file: &File) -> bool {
    let mut magic = [0; 4];
    let read = file.read_exact_at(&mut magic, HEADER_BYTES as u64);
    read.is_ok() && u32::from_le_bytes(magic) == MAGIC
}

/// A bucket of a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bucket {
    /// The name of the bucket.
    pub name: Vec<u8>,
    location: BucketLocation,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum BucketLocation {
    Page(u64),
    /// An inline bucket, stored in its parent's page.
    Inline(Vec<u8>),
}

/// A database opened for reading. The page budget allows each bucket to be read only once.
#[derive(Debug)]
pub struct Database<'f> {
    file: &'f File,
    bytes: u64,
    page_size: u64,
    root: u64,
    /// The number of pages, including free ones.
    pages: u64,
    /// The number of pages that may still be read, which ensures that a cyclic tree terminates.
    pages_left: u64,
}

/// A callback that receives the flags, key and value of a leaf element.
type Visit<'v, E> = dyn FnMut(u32, &[u8], &[u8]) -> Result<(), E> + 'v;

impl<'f> Database<'f> {
    /// Opens the database stored in the first `bytes` bytes of `file`.
    pub fn open(file: &'f File, bytes: u64) -> Result<Self, BoltError> {
        let first = meta(file, 0);
        let page_size = first.map_or(PAGE_BYTES as u64, |meta| meta.page_size);
        let second = meta(file, page_size);
        let newest = [first, second].into_iter().flatten().max_by_key(|meta| meta.transaction);
        let meta = newest.ok_or_else(|| BoltError::damaged("neither meta page is valid"))?;
        let pages = bytes / meta.page_size;
        if meta.end > pages {
            return Err(BoltError::Damaged(format!(
                "the file should have {} pages, but has {pages}: it is cut off",
                meta.end
            )));
        }
        let Meta { page_size, root, .. } = meta;
        Ok(Self { file, bytes, page_size, root, pages: meta.end, pages_left: pages })
    }

    /// Returns the total size of all pages in bytes.
    pub fn bytes(&self) -> u64 {
        self.pages * self.page_size
    }

    /// Lists the buckets.
    pub fn buckets(&mut self) -> Result<Vec<Bucket>, BoltError> {
        let mut buckets = Vec::new();
        self.walk(self.root, 0, &mut None, &mut |flags, name, value| {
            if flags & BUCKET == 0 || buckets.len() >= BUCKETS_MAX {
                return Err(BoltError::damaged(
                    "the root bucket contains an entry that is not a bucket, or too many \
                         buckets",
                ));
            }
            let location = match u64_at(value, 0)? {
                0 => BucketLocation::Inline(value.get(BUCKET_BYTES..).unwrap_or_default().to_vec()),
                root => BucketLocation::Page(root),
            };
            buckets.push(Bucket { name: name.to_vec(), location });
            Ok(())
        })?;
        Ok(buckets)
    }

    /// Calls `on_pair` for each key-value pair of a bucket, in order.
    pub fn pairs<E: From<BoltError>>(
        &mut self,
        bucket: &Bucket,
        mut on_pair: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut visit = |flags: u32, key: &[u8], value: &[u8]| {
            if flags & BUCKET == 0 {
                on_pair(key, value)
            } else {
                Err(BoltError::damaged("unexpected nested bucket").into())
            }
        };
        match &bucket.location {
            BucketLocation::Page(root) => self.walk(*root, 0, &mut None, &mut visit),
            BucketLocation::Inline(page) => visit_leaf(page, &mut None, &mut visit),
        }
    }

    fn walk<E: From<BoltError>>(
        &mut self,
        id: u64,
        depth: usize,
        last: &mut Option<Vec<u8>>,
        visit: &mut Visit<'_, E>,
    ) -> Result<(), E> {
        if depth > DEPTH_MAX {
            return Err(BoltError::damaged("the page tree is too deep").into());
        }
        let page = self.read_page(id)?;
        match u16_at(&page, 8)? {
            LEAF => visit_leaf(&page, last, visit),
            BRANCH => {
                for number in 0..usize::from(u16_at(&page, 10)?) {
                    let child = u64_at(&page, HEADER_BYTES + number * ELEMENT_BYTES + 8)?;
                    self.walk(child, depth + 1, last, visit)?;
                }
                Ok(())
            }
            _ => Err(BoltError::Damaged(format!("page {id} has an unknown type")).into()),
        }
    }

    /// Reads a page and its overflow pages.
    fn read_page(&mut self, id: u64) -> Result<Vec<u8>, BoltError> {
        let missing = || BoltError::Damaged(format!("page {id} is missing or invalid"));
        let offset = id
            .checked_mul(self.page_size)
            .filter(|offset| *offset < self.bytes)
            .ok_or_else(missing)?;
        let mut head = [0; HEADER_BYTES];
        self.file.read_exact_at(&mut head, offset)?;
        let pages = u64::from(u32_at(&head, 12)?) + 1;
        let bytes = pages * self.page_size;
        if u64_at(&head, 0)? != id || bytes > PAGE_BYTES_MAX || bytes > self.bytes - offset {
            return Err(missing());
        }
        // The total number of pages read cannot exceed the number in the file.
        let remaining_pages = self.pages_left.checked_sub(pages);
        self.pages_left =
            remaining_pages.ok_or_else(|| BoltError::damaged("the page tree contains a cycle"))?;
        let mut page = vec![0; usize::try_from(bytes).unwrap_or(0)];
        self.file.read_exact_at(&mut page, offset)?;
        Ok(page)
    }
}

fn meta(file: &File, offset: u64) -> Option<Meta> {
    let mut page = [0; HEADER_BYTES + META_BYTES];
    file.read_exact_at(&mut page, offset).ok()?;
    Meta::decode(&page)
}

/// Visits the elements of a leaf, checking that together they fit in the leaf and that their keys
/// sort after `last`, the previous key visited in the same bucket.
fn visit_leaf<E: From<BoltError>>(
    page: &[u8],
    last: &mut Option<Vec<u8>>,
    visit: &mut Visit<'_, E>,
) -> Result<(), E> {
    let damaged = |reason: &str| E::from(BoltError::damaged(reason));
    let mut remaining_bytes = page.len();
    for number in 0..usize::from(u16_at(page, 10)?) {
        let start = HEADER_BYTES + number * ELEMENT_BYTES;
        let (offset, key_bytes) = (usize_at(page, start + 4)?, usize_at(page, start + 8)?);
        let value_bytes = usize_at(page, start + 12)?;
        let key = start.saturating_add(offset);
        let value = key.saturating_add(key_bytes);
        let end = value.saturating_add(value_bytes);
        let (Some(key), Some(value)) = (page.get(key..value), page.get(value..end)) else {
            return Err(damaged("an element goes beyond its page"));
        };
        let after_element = remaining_bytes.checked_sub(key_bytes.saturating_add(value_bytes));
        remaining_bytes = after_element.ok_or_else(|| damaged("the elements of a page overlap"))?;
        if last.as_deref().is_some_and(|last| last >= key) {
            return Err(damaged("the keys are not in order"));
        }
        let last = last.get_or_insert_default();
        last.clear();
        last.extend_from_slice(key);
        visit(u32_at(page, start)?, key, value)?;
    }
    Ok(())
}
