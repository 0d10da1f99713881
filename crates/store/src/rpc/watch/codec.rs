//! Encodes watch responses. The leading fields are encoded normally, followed by the events, each
//! of which is encoded only once for all its watchers.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic_prost::ProstDecoder;

use crate::rpc::convert;
use crate::rpc::pb::etcdserverpb::{WatchRequest, WatchResponse};
use crate::store::types::Event;
use crate::store::watch::SharedEvent;

/// The field number of `WatchResponse.events`.
const EVENTS_FIELD: u32 = 11;

/// A watch response whose events are in wire form.
#[derive(Debug, Default)]
pub(crate) struct EncodedWatchResponse {
    /// All fields except the events.
    pub(crate) head: WatchResponse,
    /// The events, each with the field's tag and length in front.
    pub(crate) events: Vec<Bytes>,
}

impl From<WatchResponse> for EncodedWatchResponse {
    fn from(head: WatchResponse) -> Self {
        Self { head, events: Vec::new() }
    }
}

impl EncodedWatchResponse {
    /// Converts the response into an ordinary message.
    pub(crate) fn into_message(self) -> Result<WatchResponse, Status> {
        let mut message = self.head;
        for event in self.events {
            message.merge(event).map_err(|error| Status::internal(error.to_string()))?;
        }
        Ok(message)
    }

    /// Returns the encoded size in bytes.
    pub(crate) fn encoded_len(&self) -> usize {
        self.head.encoded_len() + self.events.iter().map(Bytes::len).sum::<usize>()
    }
}

/// Encodes an event for a response, with or without the previous key-value pair.
pub(crate) fn encode(event: &Arc<SharedEvent>, prev_kv: bool) -> Bytes {
    event.encoded(prev_kv, |event, prev_kv| {
        let prev_kv = event.prev_kv.as_ref().filter(|_| prev_kv).cloned();
        let event = Event { kind: event.kind, kv: event.kv.clone(), prev_kv };
        let event = convert::event(event);
        let mut buffer = BytesMut::with_capacity(message::encoded_len(EVENTS_FIELD, &event));
        message::encode(EVENTS_FIELD, &event, &mut buffer);
        buffer.freeze()
    })
}

/// A prost codec with a custom encoder for responses.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WatchCodec;

impl Codec for WatchCodec {
    type Encode = EncodedWatchResponse;
    type Decode = WatchRequest;
    type Encoder = Self;
    type Decoder = ProstDecoder<WatchRequest>;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(BufferSettings::default())
    }
}

impl Encoder for WatchCodec {
    type Item = EncodedWatchResponse;
    type Error = Status;

    fn encode(
        &mut self,
        response: EncodedWatchResponse,
        buffer: &mut EncodeBuf<'_>,
    ) -> Result<(), Status> {
        buffer.reserve(response.encoded_len());
        let to_status = |error: prost::EncodeError| Status::internal(error.to_string());
        response.head.encode(buffer).map_err(to_status)?;
        for event in &response.events {
            buffer.put_slice(event);
        }
        Ok(())
    }
}
