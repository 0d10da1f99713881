//! Prints responses in the simple, human-readable format or in a structured format.

use std::fmt::{Display, Write as _};

use clap::ValueEnum;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_store::rpc::pb::etcdserverpb::ResponseHeader;
use k3sup_rs_store::rpc::pb::mvccpb::KeyValue;
use serde_json::Value as Json;

use super::go;
use crate::{output, table};

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum EtcdctlFormat {
    /// etcdctl's default format
    Simple,
    /// One line per field
    Fields,
    /// Single-line JSON
    Json,
    /// The binary protobuf message
    Protobuf,
    /// A table, for commands that support it
    Table,
}

/// A table's header and rows.
pub(super) type Table = (Vec<&'static str>, Vec<Vec<String>>);

/// A response that can be printed in the structured formats.
pub(super) trait PrintableResponse {
    /// Returns the response in etcdctl's JSON format.
    fn json(&self) -> Json;

    /// Writes the response's fields, one per line.
    fn fields(&self, fields: &mut Fields);

    /// Returns the encoded protobuf message, or `None` if the response is not an API message.
    fn message(&self) -> Option<Vec<u8>> {
        None
    }

    /// Returns the response as a table, or `None` if it has no table format.
    fn table(&self) -> Option<Table> {
        None
    }
}

/// Prints responses in the selected format.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResponsePrinter {
    pub(super) format: EtcdctlFormat,
    pub(super) hex: bool,
}

impl ResponsePrinter {
    /// Prints `response` unless the format is simple. Returns whether it was printed.
    pub(super) fn print_structured(
        self,
        response: &dyn PrintableResponse,
    ) -> Result<bool, Failure> {
        match self.format {
            EtcdctlFormat::Simple => return Ok(false),
            EtcdctlFormat::Json => output::line(&response.json().to_string())?,
            EtcdctlFormat::Fields => {
                let mut fields = Fields::default();
                response.fields(&mut fields);
                output::write_all(fields.text.as_bytes())?;
            }
            EtcdctlFormat::Protobuf => {
                let message = response.message().ok_or_else(|| unsupported_format(self.format))?;
                output::write_all(&message)?;
            }
            EtcdctlFormat::Table => {
                let (head, rows) =
                    response.table().ok_or_else(|| unsupported_format(self.format))?;
                table::boxed(&head, rows)?;
            }
        }
        Ok(true)
    }

    /// Prints `response`, or one line per table row in the simple format.
    pub(super) fn print_rows(self, response: &dyn PrintableResponse) -> Result<(), Failure> {
        if self.print_structured(response)? {
            return Ok(());
        }
        let (_, rows) = response.table().unwrap_or_default();
        rows.iter().try_for_each(|row| output::line(&row.join(", ")))
    }

    /// Prints `response`, or `text` in the simple format.
    pub(super) fn print_or_message(
        self,
        response: &dyn PrintableResponse,
        text: &str,
    ) -> Result<(), Failure> {
        if self.print_structured(response)? { Ok(()) } else { output::line(text) }
    }

    /// Prints `response`, or one line per name in the simple format.
    pub(super) fn print_names(
        self,
        response: &dyn PrintableResponse,
        names: &[String],
    ) -> Result<(), Failure> {
        if self.print_structured(response)? {
            return Ok(());
        }
        names.iter().try_for_each(|name| output::line(name))
    }

    /// Returns a key or value, hex-escaped if `--hex` is set.
    fn escape_bytes(self, bytes: &[u8]) -> Vec<u8> {
        if self.hex {
            let hex: Vec<String> = bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect();
            return hex.concat().into_bytes();
        }
        bytes.to_vec()
    }

    /// Prints a key or value on its own line.
    pub(super) fn print_line(self, bytes: &[u8]) -> Result<(), Failure> {
        output::write_all(&[self.escape_bytes(bytes), b"\n".to_vec()].concat())
    }

    /// Prints the key and the value on separate lines.
    pub(super) fn print_pair(self, pair: &KeyValue) -> Result<(), Failure> {
        self.print_line(&pair.key)?;
        self.print_line(&pair.value)
    }
}

/// Returns the error for a command that does not support `format`.
pub(super) fn unsupported_format(format: EtcdctlFormat) -> Failure {
    let name = format.to_possible_value().map(|value| value.get_name().to_owned());
    let name = name.unwrap_or_default();
    Failure::new(ExitCode::BadInput, format!("{name} not supported as output format"))
}

/// A buffer of `"Name" : value` lines. As in etcdctl 3.5, `--hex` does not affect them.
#[derive(Debug, Default)]
pub(super) struct Fields {
    text: String,
}

impl Fields {
    /// Writes an unquoted value.
    pub(super) fn plain(&mut self, name: &str, value: impl Display) {
        // Writing into a string does not fail.
        let _ = writeln!(self.text, "\"{name}\" : {value}");
    }

    /// Writes a value with Go quoting.
    pub(super) fn quoted(&mut self, name: &str, value: impl AsRef<[u8]>) {
        let value = go::quote(value.as_ref());
        self.plain(name, value);
    }

    /// Writes quoted values on one line.
    pub(super) fn list(&mut self, name: &str, values: &[String]) {
        // Writing into a string does not fail.
        let _ = write!(self.text, "\"{name}\" :");
        for value in values {
            let _ = write!(self.text, " {}", go::quote(value.as_bytes()));
        }
        self.end();
    }

    /// Writes the response header.
    pub(super) fn header(&mut self, header: Option<&ResponseHeader>) {
        let header = header.copied().unwrap_or_default();
        self.plain("ClusterID", header.cluster_id);
        self.plain("MemberID", header.member_id);
        self.plain("Revision", header.revision);
        self.plain("RaftTerm", header.raft_term);
    }

    /// Writes a key-value pair, prepending `prefix` to each field name.
    pub(super) fn pair(&mut self, prefix: &str, pair: &KeyValue) {
        self.quoted(&format!("{prefix}Key"), &pair.key);
        self.plain(&format!("{prefix}CreateRevision"), pair.create_revision);
        self.plain(&format!("{prefix}ModRevision"), pair.mod_revision);
        self.plain(&format!("{prefix}Version"), pair.version);
        self.quoted(&format!("{prefix}Value"), &pair.value);
        self.plain(&format!("{prefix}Lease"), pair.lease);
    }

    /// Writes the newline that ends a list item.
    pub(super) fn end(&mut self) {
        self.text.push('\n');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_format_is_rejected() {
        struct Bare;
        impl PrintableResponse for Bare {
            fn json(&self) -> Json {
                Json::Null
            }
            fn fields(&self, _: &mut Fields) {}
        }
        for (format, why) in
            [(EtcdctlFormat::Table, "table"), (EtcdctlFormat::Protobuf, "protobuf")]
        {
            let refused =
                ResponsePrinter { format, hex: false }.print_structured(&Bare).unwrap_err();
            assert_eq!(refused.code, ExitCode::BadInput);
            assert_eq!(refused.message, format!("{why} not supported as output format"));
        }
        assert!(
            !ResponsePrinter { format: EtcdctlFormat::Simple, hex: false }
                .print_structured(&Bare)
                .unwrap()
        );
    }
}
