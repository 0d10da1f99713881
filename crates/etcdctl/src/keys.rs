//! Key-value commands: `get`, `put`, `del` and `watch`.

use std::io::Read as _;

use bytes::Bytes;
use clap::ValueEnum;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_store::rpc::errors::ApiError;
use k3sup_rs_store::rpc::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use k3sup_rs_store::rpc::pb::etcdserverpb::watch_request::RequestUnion;
use k3sup_rs_store::rpc::pb::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    WatchCreateRequest, WatchRequest,
};
use tokio_stream::wrappers::ReceiverStream;

use super::connection::Connection;
use super::printer::ResponsePrinter;
use super::responses::event_type_name;
use super::{parse_hex_id, status_to_failure};
use crate::output;

/// A key or key range.
#[derive(Debug, clap::Args)]
pub(super) struct Keys {
    /// The key, or the start of the range
    key: String,

    /// End of the range (exclusive)
    range_end: Option<String>,

    /// Select all keys that have the key as a prefix
    #[arg(long, conflicts_with_all = ["range_end", "from_key"])]
    prefix: bool,

    /// Select all keys greater than or equal to the key
    #[arg(long, conflicts_with = "range_end")]
    from_key: bool,
}

impl Keys {
    /// Returns the key as given on the command line.
    pub(super) fn key(&self) -> &str {
        &self.key
    }

    /// Returns the `key` and `range_end` fields for an API request.
    pub(super) fn range(self) -> (Bytes, Bytes) {
        let zero = || Bytes::from_static(b"\0");
        let key = if self.key.is_empty() && (self.prefix || self.from_key) {
            return (zero(), zero());
        } else {
            self.key.into_bytes()
        };
        let end = if self.prefix {
            prefix_range_end(&key)
        } else if self.from_key {
            zero()
        } else {
            self.range_end.unwrap_or_default().into()
        };
        (key.into(), end)
    }
}

/// Returns the smallest key that sorts after every key starting with `prefix`.
pub(super) fn prefix_range_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end.into();
        }
    }
    Bytes::from_static(b"\0")
}

/// Arguments of `get`.
#[derive(Debug, clap::Args)]
pub(super) struct Get {
    #[command(flatten)]
    keys: Keys,

    /// Maximum number of keys to return
    #[arg(long, default_value_t = 0, value_name = "N")]
    limit: i64,

    /// Read at this revision
    #[arg(long, default_value_t = 0, value_name = "N")]
    rev: i64,

    /// Print keys only
    #[arg(long)]
    keys_only: bool,

    /// Print only the number of keys
    #[arg(long)]
    count_only: bool,

    /// Print values only
    #[arg(long)]
    print_value_only: bool,

    /// Read consistency: linearizable (l), or serializable (s), which the member serves locally
    #[arg(long, default_value = "l", value_parser = ["l", "s"], value_name = "l|s")]
    consistency: String,

    /// Sort order
    #[arg(long, value_enum, ignore_case = true, value_name = "ORDER")]
    order: Option<Order>,

    /// Field to sort by
    #[arg(long, value_enum, ignore_case = true, value_name = "FIELD")]
    sort_by: Option<Field>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Order {
    Ascend,
    Descend,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Field {
    Create,
    Key,
    Modify,
    Value,
    Version,
}

impl Get {
    /// Builds the range request.
    pub(super) fn request(self) -> RangeRequest {
        let (key, range_end) = self.keys.range();
        let target = match self.sort_by {
            None | Some(Field::Key) => SortTarget::Key,
            Some(Field::Create) => SortTarget::Create,
            Some(Field::Modify) => SortTarget::Mod,
            Some(Field::Value) => SortTarget::Value,
            Some(Field::Version) => SortTarget::Version,
        };
        let order = match self.order {
            None => SortOrder::None,
            Some(Order::Ascend) => SortOrder::Ascend,
            Some(Order::Descend) => SortOrder::Descend,
        };
        RangeRequest {
            key,
            range_end,
            limit: self.limit,
            revision: self.rev,
            sort_order: order.into(),
            sort_target: target.into(),
            serializable: self.consistency == "s",
            keys_only: self.keys_only,
            count_only: self.count_only,
            ..RangeRequest::default()
        }
    }
}

pub(super) async fn get(
    connection: &Connection,
    printer: ResponsePrinter,
    args: Get,
) -> Result<(), Failure> {
    let (count_only, print_value_only) = (args.count_only, args.print_value_only);
    let request = args.request();
    let mut client = connection.client()?;
    let response = connection.request(client.kv.range(request)).await?;
    if printer.print_structured(&response)? {
        return Ok(());
    }
    if count_only {
        return printer.print_line(response.count.to_string().as_bytes());
    }
    if print_value_only {
        return response.kvs.iter().try_for_each(|pair| printer.print_line(&pair.value));
    }
    print_range(printer, &response)
}

/// Prints a range response in the simple format.
pub(super) fn print_range(
    printer: ResponsePrinter,
    response: &RangeResponse,
) -> Result<(), Failure> {
    response.kvs.iter().try_for_each(|pair| printer.print_pair(pair))
}

/// Arguments of `put`.
#[derive(Debug, clap::Args)]
pub(super) struct Put {
    /// The key
    key: String,

    /// The value; read from standard input if omitted
    #[arg(allow_hyphen_values = true)]
    value: Option<String>,

    /// ID of the lease to attach to the key, in hex
    #[arg(long, value_parser = parse_hex_id, value_name = "ID")]
    lease: Option<u64>,

    /// Print the previous key-value pair
    #[arg(long)]
    prev_kv: bool,

    /// Keep the key's current value
    #[arg(long, conflicts_with = "value")]
    ignore_value: bool,

    /// Keep the key's current lease
    #[arg(long, conflicts_with = "lease")]
    ignore_lease: bool,
}

impl Put {
    /// Builds the put request, calling `read` for the value if none was given.
    pub(super) fn request(
        self,
        read: impl FnOnce() -> Result<Bytes, Failure>,
    ) -> Result<PutRequest, Failure> {
        let value = match self.value {
            Some(value) => value.into(),
            None if self.ignore_value => Bytes::new(),
            None => read()?,
        };
        Ok(PutRequest {
            key: self.key.into(),
            value,
            lease: self.lease.unwrap_or(0).cast_signed(),
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        })
    }
}

/// Reads all of standard input.
fn read_stdin() -> Result<Bytes, Failure> {
    let mut bytes = Vec::new();
    std::io::stdin().lock().read_to_end(&mut bytes).map_err(|error| {
        Failure::new(ExitCode::BadInput, format!("cannot read standard input: {error}"))
    })?;
    Ok(bytes.into())
}

pub(super) async fn put(
    connection: &Connection,
    printer: ResponsePrinter,
    args: Put,
) -> Result<(), Failure> {
    let request = args.request(read_stdin)?;
    let mut client = connection.client()?;
    let response = connection.request(client.kv.put(request)).await?;
    if printer.print_structured(&response)? {
        return Ok(());
    }
    print_put(printer, &response)
}

/// Prints a put response in the simple format.
pub(super) fn print_put(printer: ResponsePrinter, response: &PutResponse) -> Result<(), Failure> {
    output::line("OK")?;
    response.prev_kv.iter().try_for_each(|previous| printer.print_pair(previous))
}

/// Arguments of `del`.
#[derive(Debug, clap::Args)]
pub(super) struct Del {
    #[command(flatten)]
    keys: Keys,

    /// Print the deleted key-value pairs
    #[arg(long)]
    prev_kv: bool,
}

impl Del {
    /// Builds the delete request.
    pub(super) fn request(self) -> DeleteRangeRequest {
        let (key, range_end) = self.keys.range();
        DeleteRangeRequest { key, range_end, prev_kv: self.prev_kv }
    }
}

pub(super) async fn del(
    connection: &Connection,
    printer: ResponsePrinter,
    args: Del,
) -> Result<(), Failure> {
    let mut client = connection.client()?;
    let response = connection.request(client.kv.delete_range(args.request())).await?;
    if printer.print_structured(&response)? {
        return Ok(());
    }
    print_deleted(printer, &response)
}

/// Prints a delete response in the simple format.
pub(super) fn print_deleted(
    printer: ResponsePrinter,
    response: &DeleteRangeResponse,
) -> Result<(), Failure> {
    output::line(&response.deleted.to_string())?;
    response.prev_kvs.iter().try_for_each(|previous| printer.print_pair(previous))
}

/// Arguments of `watch`.
#[derive(Debug, clap::Args)]
pub(super) struct Watch {
    #[command(flatten)]
    keys: Keys,

    /// Start watching at this revision
    #[arg(long, default_value_t = 0, value_name = "N")]
    rev: i64,

    /// Print the previous key-value pair with each event
    #[arg(long)]
    prev_kv: bool,
}

pub(super) async fn watch(
    connection: &Connection,
    printer: ResponsePrinter,
    args: Watch,
) -> Result<(), Failure> {
    let (key, range_end) = args.keys.range();
    let create = WatchCreateRequest {
        key,
        range_end,
        start_revision: args.rev,
        prev_kv: args.prev_kv,
        ..WatchCreateRequest::default()
    };
    let (requests, stream) = tokio::sync::mpsc::channel(1);
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let closed = |_| Failure::new(ExitCode::Error, "the watch stream was closed");
    requests.send(request).await.map_err(closed)?;
    let mut client = connection.client()?;
    let mut responses = connection.request(client.watch.watch(ReceiverStream::new(stream))).await?;
    while let Some(response) = responses.message().await.map_err(status_to_failure)? {
        if response.canceled {
            let reason = if response.compact_revision > 0 {
                ApiError::COMPACTED.text().to_owned()
            } else {
                response.cancel_reason
            };
            return Err(Failure::new(ExitCode::Error, format!("watch was canceled ({reason})")));
        }
        if response.events.is_empty() {
            continue;
        }
        if !printer.print_structured(&response)? {
            for event in &response.events {
                output::line(event_type_name(event))?;
                event
                    .prev_kv
                    .iter()
                    .chain(&event.kv)
                    .try_for_each(|pair| printer.print_pair(pair))?;
            }
        }
        output::stop_if_unread()?;
    }
    Ok(())
}
