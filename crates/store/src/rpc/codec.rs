//! A prost codec that sizes its buffers to the message. tonic's default buffers start at 8 KiB per
//! call and direction, and double until the message fits.

use std::marker::PhantomData;

use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic_prost::{ProstCodec, ProstDecoder};

/// The initial buffer size. Most requests and responses are smaller.
const BUFFER_BYTES: usize = 512;

/// The size at which encoded data is yielded even if more messages are ready (tonic's default).
const YIELD_BYTES: usize = 32 * 1024;

fn small_buffer_settings() -> BufferSettings {
    BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
}

/// A prost codec with small buffers.
pub(crate) struct SmallBufferCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for SmallBufferCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for SmallBufferCodec<T, U>
where
    T: Message + 'static,
    U: Message + Default + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ExactSizeEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> ExactSizeEncoder<T> {
        ExactSizeEncoder(PhantomData)
    }

    fn decoder(&mut self) -> ProstDecoder<U> {
        ProstCodec::<T, U>::raw_decoder(small_buffer_settings())
    }
}

/// An encoder that reserves exactly the size of each message.
pub(crate) struct ExactSizeEncoder<T>(PhantomData<T>);

impl<T: Message> Encoder for ExactSizeEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, item: T, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buf.reserve(item.encoded_len());
        item.encode(buf).map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffer_settings()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::TryStreamExt as _;
    use http_body_util::BodyExt as _;
    use tonic::codec::Streaming;

    use super::super::pb::etcdserverpb::{PutRequest, RangeResponse};
    use super::super::pb::mvccpb::KeyValue;
    use super::*;

    /// Encodes the messages as one stream and decodes them again.
    async fn round_trip<T>(messages: Vec<T>) -> Vec<T>
    where
        T: Message + Default + Clone + 'static,
    {
        let mut codec = SmallBufferCodec::<T, T>::default();
        let source = tokio_stream::iter(messages.into_iter().map(Ok));
        let sent = tonic::codec::EncodeBody::new_client(codec.encoder(), source, None, None);
        let bytes = sent.collect().await.unwrap().to_bytes();
        let body = http_body_util::Full::new(bytes);
        let streaming = Streaming::new_request(codec.decoder(), body, None, Some(usize::MAX));
        streaming.try_collect().await.unwrap()
    }

    #[tokio::test]
    async fn messages_of_every_size_arrive() {
        let put = |bytes: usize| PutRequest {
            key: Bytes::from_static(b"key"),
            value: vec![b'v'; bytes].into(),
            ..PutRequest::default()
        };
        let puts = [0, 1, 500, 507, 512, 8192, 32 * 1024, 3_000_000].map(put).to_vec();
        assert_eq!(round_trip(puts.clone()).await, puts);
        let kv = |number: usize| KeyValue {
            key: format!("key{number}").into(),
            value: vec![b'v'; 256].into(),
            ..KeyValue::default()
        };
        let range = RangeResponse { kvs: (0..500).map(kv).collect(), ..RangeResponse::default() };
        assert_eq!(round_trip(vec![range.clone()]).await, [range]);
    }
}
