//! Writes a database in one pass. Buckets must be added in name order, and their keys in key order.
//!
//! Each tree is built from the leaves up, with only the current page of each level in memory. The
//! meta pages are written last, at the start of the file.

use std::io::{self, Seek, SeekFrom, Write};

use bytes::BufMut as _;

use super::page::{
    self, BRANCH, BUCKET, BUCKET_BYTES, ELEMENT_BYTES, FREE_LIST, HEADER_BYTES, LEAF, META, Meta,
    PAGE_BYTES,
};

/// The first page that is neither meta nor free list.
const FIRST_PAGE: u64 = 3;
const FREE_LIST_PAGE: u64 = 2;

/// A page that is being filled.
#[derive(Debug, Default)]
struct PageBuilder {
    first_key: Option<Vec<u8>>,
    /// The offset in `data` and size of each key, with the value's flags and size or the child
    /// page.
    elements: Vec<Element>,
    data: Vec<u8>,
}

#[derive(Debug)]
struct Element {
    offset: usize,
    key_bytes: usize,
    kind: BoltElementKind,
}

#[derive(Clone, Copy, Debug)]
enum BoltElementKind {
    Value { flags: u32, bytes: usize },
    Child(u64),
}

impl PageBuilder {
    fn bytes(&self) -> usize {
        HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.data.len()
    }

    /// Returns whether one more element fits in the page.
    fn has_room(&self, bytes: usize) -> bool {
        self.elements.is_empty()
            || self.elements.len() < usize::from(u16::MAX) - 1
                && self.bytes() + ELEMENT_BYTES + bytes <= PAGE_BYTES
    }

    fn push(&mut self, key: &[u8], value: &[u8], kind: BoltElementKind) {
        self.first_key.get_or_insert_with(|| key.to_vec());
        self.elements.push(Element { offset: self.data.len(), key_bytes: key.len(), kind });
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
    }

    /// Encodes the page, with as many overflow pages as needed.
    fn encode(&self, id: u64) -> io::Result<Vec<u8>> {
        let pages = self.bytes().div_ceil(PAGE_BYTES);
        let is_branch = self
            .elements
            .first()
            .is_some_and(|element| matches!(element.kind, BoltElementKind::Child(_)));
        let count = u16::try_from(self.elements.len()).map_err(io::Error::other)?;
        let overflow = to_u32(pages - 1)?;
        let mut out = page::header(id, if is_branch { BRANCH } else { LEAF }, count, overflow);
        let mut remaining_elements = self.elements.len();
        for element in &self.elements {
            let offset = to_u32(remaining_elements * ELEMENT_BYTES + element.offset)?;
            remaining_elements -= 1;
            match element.kind {
                BoltElementKind::Value { flags, bytes } => {
                    out.put_u32_le(flags);
                    out.put_u32_le(offset);
                    out.put_u32_le(to_u32(element.key_bytes)?);
                    out.put_u32_le(to_u32(bytes)?);
                }
                BoltElementKind::Child(page) => {
                    out.put_u32_le(offset);
                    out.put_u32_le(to_u32(element.key_bytes)?);
                    out.put_u64_le(page);
                }
            }
        }
        out.extend_from_slice(&self.data);
        out.resize(pages * PAGE_BYTES, 0);
        Ok(out)
    }
}

fn to_u32(size: usize) -> io::Result<u32> {
    u32::try_from(size).map_err(|_| {
        io::Error::new(io::ErrorKind::InvalidInput, "the data is too large for a database page")
    })
}

/// The sequential page output and the next page ID.
#[derive(Debug)]
struct PageOutput<W> {
    out: W,
    next_id: u64,
}

impl<W: Write> PageOutput<W> {
    fn write(&mut self, level: &PageBuilder) -> io::Result<u64> {
        let id = self.next_id;
        let bytes = level.encode(id)?;
        self.out.write_all(&bytes)?;
        self.next_id += (bytes.len() / PAGE_BYTES) as u64;
        Ok(id)
    }
}

/// A tree that is being built, from the leaves up.
#[derive(Debug, Default)]
struct Tree {
    levels: Vec<PageBuilder>,
    last_key: Option<Vec<u8>>,
}

impl Tree {
    fn put<W: Write>(
        &mut self,
        pages: &mut PageOutput<W>,
        key: &[u8],
        value: &[u8],
        flags: u32,
    ) -> io::Result<()> {
        if self.last_key.as_deref().is_some_and(|last| last >= key) {
            let reason = "cannot write the bbolt database: the keys are not in order";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
        }
        let last = self.last_key.get_or_insert_default();
        last.clear();
        last.extend_from_slice(key);
        self.add(pages, 0, key, value, BoltElementKind::Value { flags, bytes: value.len() })
    }

    fn add<W: Write>(
        &mut self,
        pages: &mut PageOutput<W>,
        height: usize,
        key: &[u8],
        value: &[u8],
        kind: BoltElementKind,
    ) -> io::Result<()> {
        if self.levels.len() == height {
            self.levels.push(PageBuilder::default());
        }
        let Some(level) = self.levels.get_mut(height) else { return Ok(()) };
        if level.has_room(key.len() + value.len()) {
            level.push(key, value, kind);
            return Ok(());
        }
        let full = std::mem::take(level);
        level.push(key, value, kind);
        self.write(pages, height, &full)
    }

    /// Writes a page and adds it to its parent level.
    fn write<W: Write>(
        &mut self,
        pages: &mut PageOutput<W>,
        height: usize,
        full: &PageBuilder,
    ) -> io::Result<()> {
        let id = pages.write(full)?;
        let first = full.first_key.as_deref().unwrap_or_default();
        self.add(pages, height + 1, first, &[], BoltElementKind::Child(id))
    }

    /// Writes the remaining pages and returns the root, or `None` for an empty tree.
    fn finish<W: Write>(mut self, pages: &mut PageOutput<W>) -> io::Result<Option<u64>> {
        let mut height = 0;
        while let Some(level) = self.levels.get_mut(height) {
            let level = std::mem::take(level);
            if height + 1 == self.levels.len() {
                return pages.write(&level).map(Some);
            }
            self.write(pages, height, &level)?;
            height += 1;
        }
        Ok(None)
    }
}

/// Writes a database. [`Writer::finish`] completes the file, but does not sync it.
#[derive(Debug)]
pub struct Writer<W: Write + Seek> {
    pages: PageOutput<W>,
    /// The tree of buckets.
    root: Tree,
    /// The bucket that is being filled.
    current_bucket: Option<(String, Tree)>,
}

impl<W: Write + Seek> Writer<W> {
    /// Starts a database in an empty file.
    pub fn new(mut out: W) -> io::Result<Self> {
        out.seek(SeekFrom::Start(FIRST_PAGE * PAGE_BYTES as u64))?;
        let pages = PageOutput { out, next_id: FIRST_PAGE };
        Ok(Self { pages, root: Tree::default(), current_bucket: None })
    }

    /// Starts the next bucket, which may remain empty.
    pub fn bucket(&mut self, name: &str) -> io::Result<()> {
        self.finish_bucket()?;
        self.current_bucket = Some((name.to_owned(), Tree::default()));
        Ok(())
    }

    /// Appends a pair to the current bucket. The key must sort after all previous keys.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        match &mut self.current_bucket {
            Some((_, tree)) => tree.put(&mut self.pages, key, value, 0),
            None => Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "cannot add a key to the bbolt database: no bucket has been started",
            )),
        }
    }

    fn finish_bucket(&mut self) -> io::Result<()> {
        let Some((name, tree)) = self.current_bucket.take() else { return Ok(()) };
        let value = match tree.finish(&mut self.pages)? {
            Some(root) => page::bucket(root),
            // An inline empty leaf.
            None => [page::bucket(0), page::header(0, LEAF, 0, 0)].concat(),
        };
        debug_assert!(value.len() >= BUCKET_BYTES);
        self.root.put(&mut self.pages, name.as_bytes(), &value, BUCKET)
    }

    /// Completes the database by writing the root and meta pages.
    pub fn finish(mut self) -> io::Result<W> {
        self.finish_bucket()?;
        let Some(root) = std::mem::take(&mut self.root).finish(&mut self.pages)? else {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "cannot finish the bbolt database: it has no bucket",
            ));
        };
        let PageOutput { mut out, next_id: end } = self.pages;
        out.seek(SeekFrom::Start(0))?;
        for transaction in 0..2 {
            let meta = Meta {
                page_size: PAGE_BYTES as u64,
                root,
                free_list: FREE_LIST_PAGE,
                end,
                transaction,
            };
            let mut bytes = page::header(transaction, META, 0, 0);
            bytes.extend_from_slice(&meta.encode());
            bytes.resize(PAGE_BYTES, 0);
            out.write_all(&bytes)?;
        }
        let mut free_list = page::header(FREE_LIST_PAGE, FREE_LIST, 0, 0);
        free_list.resize(PAGE_BYTES, 0);
        out.write_all(&free_list)?;
        out.flush()?;
        Ok(out)
    }
}
