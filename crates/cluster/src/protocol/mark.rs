//! By what a program knows an executor that speaks its very protocol, without running it.

/// What decides how messages look.
const SOURCES: [&[u8]; 11] = [
    env!("CARGO_PKG_VERSION").as_bytes(),
    include_bytes!("../protocol.rs"),
    include_bytes!("answers.rs"),
    include_bytes!("http.rs"),
    include_bytes!("machine.rs"),
    include_bytes!("measure.rs"),
    include_bytes!("parts.rs"),
    include_bytes!("pods.rs"),
    include_bytes!("store.rs"),
    include_bytes!("../view.rs"),
    include_bytes!("../k3s/installed/mod.rs"),
];

/// Their hash (FNV-1a of 128 bits). It stands in every binary that uses it.
pub static MARK: [u8; 16] = {
    let mut hash: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    let mut sources = SOURCES.as_slice();
    while let [source, others @ ..] = sources {
        let mut bytes = *source;
        while let [byte, rest @ ..] = bytes {
            hash = (hash ^ *byte as u128).wrapping_mul((1 << 88) + 0x13b);
            bytes = rest;
        }
        sources = others;
    }
    hash.to_le_bytes()
};

/// Whether `binary` has this program's [`MARK`].
pub fn is_marked(binary: &[u8]) -> bool {
    let pattern = MARK.map(|byte| format!("\\x{byte:02x}")).concat();
    regex::bytes::Regex::new(&format!("(?-u){pattern}")).is_ok_and(|mark| mark.is_match(binary))
}
