//! An incremental parser for HTTP/2 frame headers (RFC 9113, section 4.1). It ignores frame
//! payloads.

/// The HTTP/2 client connection preface (RFC 9113, section 3.4).
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The size of a frame header: length (3), type, flags, stream (4).
pub(super) const HEAD_BYTES: usize = 9;

/// Frame types (RFC 9113, section 6).
pub(super) mod kind {
    pub(in crate::rpc) const DATA: u8 = 0;
    pub(in crate::rpc) const HEADERS: u8 = 1;
    pub(in crate::rpc) const RST_STREAM: u8 = 3;
    pub(in crate::rpc) const PING: u8 = 6;
    pub(in crate::rpc) const GOAWAY: u8 = 7;
}

/// `END_STREAM` of data and headers, `ACK` of a ping.
pub(super) const FLAG_END_STREAM_OR_ACK: u8 = 1;

/// A parsed frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FrameHeader {
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
}

/// Finds the frames of one direction in input that arrives in chunks of any size.
#[derive(Debug, Default)]
pub(super) struct FrameScanner {
    head: [u8; HEAD_BYTES],
    /// The number of header bytes received so far.
    header_len: usize,
    /// The number of bytes to skip before the next header.
    skip: usize,
}

impl FrameScanner {
    /// Returns whether the next byte starts a frame.
    pub(super) fn at_boundary(&self) -> bool {
        self.header_len == 0 && self.skip == 0
    }

    /// Consumes the next bytes and calls `on_header` for every complete header.
    pub(super) fn feed(&mut self, mut bytes: &[u8], mut on_header: impl FnMut(FrameHeader)) {
        while !bytes.is_empty() {
            if self.skip > 0 {
                let skipped = self.skip.min(bytes.len());
                self.skip -= skipped;
                bytes = bytes.get(skipped..).unwrap_or_default();
                continue;
            }
            let missing = self.head.get_mut(self.header_len..).unwrap_or_default();
            let copy_len = missing.len().min(bytes.len());
            let (header_part, rest) = bytes.split_at(copy_len);
            for (to, from) in missing.iter_mut().zip(header_part) {
                *to = *from;
            }
            self.header_len += copy_len;
            bytes = rest;
            if self.header_len == HEAD_BYTES {
                let [a, b, c, kind, flags, s0, s1, s2, s3] = self.head;
                self.header_len = 0;
                self.skip = usize::try_from(u32::from_be_bytes([0, a, b, c])).unwrap_or_default();
                let stream = u32::from_be_bytes([s0, s1, s2, s3]) & (u32::MAX >> 1);
                on_header(FrameHeader { kind, flags, stream });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn frame(head: FrameHeader, payload: usize) -> Vec<u8> {
        let length = u32::try_from(payload).unwrap().to_be_bytes();
        let mut bytes = vec![length[1], length[2], length[3], head.kind, head.flags];
        bytes.extend(head.stream.to_be_bytes());
        bytes.resize(bytes.len() + payload, 0xff);
        bytes
    }

    proptest! {
        #[test]
        fn headers_are_parsed_across_chunks(
            frames in proptest::collection::vec((0..12_u8, any::<u8>(), 0..1_u32 << 31, 0..40_usize), 0..20),
            cuts in proptest::collection::vec(1..30_usize, 1..20),
        ) {
            let heads: Vec<FrameHeader> =
                frames.iter().map(|(kind, flags, stream, _)| FrameHeader { kind: *kind, flags: *flags, stream: *stream }).collect();
            let bytes: Vec<u8> =
                heads.iter().zip(&frames).flat_map(|(head, (.., payload))| frame(*head, *payload)).collect();
            let mut found = Vec::new();
            let mut reader = FrameScanner::default();
            let mut rest = &bytes[..];
            for cut in cuts.iter().cycle() {
                if rest.is_empty() { break; }
                let (piece, left) = rest.split_at((*cut).min(rest.len()));
                reader.feed(piece, |head| found.push(head));
                rest = left;
            }
            prop_assert_eq!(found, heads);
            prop_assert!(reader.at_boundary());
        }
    }
}
