//! SHA-256 for bulk data such as binaries, snapshots and file transfers. Uses ring, whose assembly
//! is faster than `sha2` on CPUs without SHA instructions.

use std::io::{self, Read};

use ring::digest::{Context, SHA256};

/// The size of each read, in bytes.
const CHUNK_BYTES: usize = 256 * 1024;

/// An incremental SHA-256 hasher.
#[derive(Clone)]
pub struct Sha256(Context);

impl Default for Sha256 {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Sha256 {
    /// Returns the hash of `bytes`.
    pub fn digest(bytes: &[u8]) -> [u8; 32] {
        let mut hash = Self::default();
        hash.update(bytes);
        hash.finalize()
    }

    /// Returns the hash of everything that `reader` yields.
    pub fn of_all(mut reader: impl Read) -> io::Result<[u8; 32]> {
        let (mut hash, mut chunk) = (Self::default(), vec![0; CHUNK_BYTES]);
        loop {
            let length = reader.read(&mut chunk)?;
            let Some(bytes @ [_, ..]) = chunk.get(..length) else { return Ok(hash.finalize()) };
            hash.update(bytes);
        }
    }

    /// Adds `bytes` to the hash.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the hash of all bytes added.
    pub fn finalize(self) -> [u8; 32] {
        let mut hash = [0; 32];
        hash.copy_from_slice(self.0.finish().as_ref());
        hash
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_the_sha_256_test_vector() {
        // FIPS 180-2, appendix B.3.
        let expected = "cdc76e5c9914fb9281a1c7e284d73e67f1809a48a497200e046d39ccc7112cd0";
        let million = vec![b'a'; 1_000_000];
        assert_eq!(hex::encode(Sha256::digest(&million)), expected);
        assert_eq!(hex::encode(Sha256::of_all(&million[..]).unwrap()), expected);
    }
}
