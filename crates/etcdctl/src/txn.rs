//! The `txn` command, which reads comparisons and requests line by line.

use std::ffi::OsString;
use std::io::BufRead;
use std::os::unix::ffi::OsStringExt as _;

use clap::Parser;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_store::rpc::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use k3sup_rs_store::rpc::pb::etcdserverpb::request_op::Request;
use k3sup_rs_store::rpc::pb::etcdserverpb::response_op::Response;
use k3sup_rs_store::rpc::pb::etcdserverpb::{
    Compare, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use serde_json::{Value as Json, json};

use super::connection::Connection;
use super::printer::{Fields, PrintableResponse, ResponsePrinter};
use super::responses::{encoded, header, omit_empty};
use super::{go, keys};
use crate::output;

const GRAMMAR: &str = r#"The input has three parts, each ended by an empty line:
  comparisons        such as value("KEY") = "VALUE" or mod("KEY") > "0"
                     targets: create, mod, version, value; operators: =, !=, <, >
  success requests   get, put or del commands to run if all comparisons are true
  failure requests   get, put or del commands to run otherwise

Example:
  printf 'version("lock") = "0"\n\nput lock mine\n\nget lock\n\n' | k3sup-rs etcdctl txn"#;

/// Arguments of `txn`.
#[derive(Debug, clap::Args)]
#[command(after_help = GRAMMAR)]
pub(super) struct Txn {
    /// Prompt for each part of the transaction
    #[arg(long, short)]
    interactive: bool,
}

pub(super) async fn run(
    connection: &Connection,
    printer: ResponsePrinter,
    args: Txn,
) -> Result<(), Failure> {
    let request = args.read(&mut std::io::stdin().lock())?;
    let mut client = connection.client()?;
    let answer = connection.request(client.kv.txn(request)).await?;
    if printer.print_structured(&answer)? {
        return Ok(());
    }
    output::line(if answer.succeeded { "SUCCESS" } else { "FAILURE" })?;
    for ResponseOp { response } in &answer.responses {
        output::line("")?;
        match response {
            Some(Response::ResponseRange(answer)) => keys::print_range(printer, answer)?,
            Some(Response::ResponsePut(answer)) => keys::print_put(printer, answer)?,
            Some(Response::ResponseDeleteRange(answer)) => keys::print_deleted(printer, answer)?,
            // Never requested: the input syntax has no nested transactions.
            Some(Response::ResponseTxn(_)) | None => {}
        }
    }
    Ok(())
}

impl Txn {
    /// Reads the comparisons, success requests and failure requests.
    fn read(&self, input: &mut impl BufRead) -> Result<TxnRequest, Failure> {
        self.prompt("compares:")?;
        let compare = read_section(input, parse_comparison)?;
        self.prompt("success requests (get, put, del):")?;
        let success = read_section(input, parse_operation)?;
        self.prompt("failure requests (get, put, del):")?;
        let failure = read_section(input, parse_operation)?;
        Ok(TxnRequest { compare, success, failure })
    }

    fn prompt(&self, text: &str) -> Result<(), Failure> {
        if self.interactive { output::line(text) } else { Ok(()) }
    }
}

fn bad_input(reason: String) -> Failure {
    Failure::new(ExitCode::BadInput, reason)
}

/// Parses lines up to the next empty line.
fn read_section<T>(
    input: &mut impl BufRead,
    parse: fn(&str) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    let mut items = Vec::new();
    loop {
        let mut line = String::new();
        input
            .read_line(&mut line)
            .map_err(|error| bad_input(format!("cannot read standard input: {error}")))?;
        if !line.ends_with('\n') {
            return Err(bad_input("standard input ended within the transaction".to_owned()).hint(
                "end the comparisons, the success requests and the failure requests each \
                     with an empty line",
            ));
        }
        match line.trim() {
            "" => return Ok(items),
            line => items.push(parse(line)?),
        }
    }
}

/// Parses `TARGET("KEY") OPERATOR "VALUE"`.
fn parse_comparison(line: &str) -> Result<Compare, Failure> {
    let malformed = || {
        bad_input(format!("malformed comparison: {line}"))
            .hint(r#"expected the form value("KEY") = "VALUE", with spaces around the operator"#)
    };
    let (target, rest) = line.split_once('(').ok_or_else(malformed)?;
    let (key, rest) = go::parse_quoted(rest).ok_or_else(malformed)?;
    let rest = rest.strip_prefix(")").ok_or_else(malformed)?;
    let rest = rest.strip_prefix(char::is_whitespace).ok_or_else(malformed)?;
    let (operator, rest) =
        rest.trim_start().split_once(char::is_whitespace).ok_or_else(malformed)?;
    let (value, _) = go::parse_quoted(rest).ok_or_else(malformed)?;
    let result = match operator {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => return Err(malformed()),
    };
    let number = || {
        let text = std::str::from_utf8(&value).ok();
        let number = text.and_then(|text| text.parse().ok());
        number.ok_or_else(|| bad_input(format!("invalid txn compare request: {line}")))
    };
    let (target, union) = match target {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number()?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number()?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number()?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        _ => {
            return Err(bad_input(format!(
                "malformed comparison: {line} (unknown target {target})"
            )));
        }
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        target_union: Some(union),
        ..Compare::default()
    })
}

/// A request within a transaction.
#[derive(Debug, Parser)]
#[command(no_binary_name = true)]
enum Operation {
    Get(keys::Get),
    Put(keys::Put),
    Del(keys::Del),
}

/// Parses `get …`, `put …` or `del …`.
fn parse_operation(line: &str) -> Result<RequestOp, Failure> {
    let invalid = || bad_input(format!("invalid txn request: {line}"));
    let words = go::split_arguments(line).ok_or_else(invalid)?;
    let words = words.into_iter().map(OsString::from_vec);
    let request = match Operation::try_parse_from(words).map_err(|_| invalid())? {
        Operation::Get(get) => Request::RequestRange(get.request()),
        Operation::Put(put) => {
            let no_value = || Err(invalid().hint("put requires a value or --ignore-value"));
            Request::RequestPut(put.request(no_value)?)
        }
        Operation::Del(del) => Request::RequestDeleteRange(del.request()),
    };
    Ok(RequestOp { request: Some(request) })
}

impl PrintableResponse for TxnResponse {
    fn json(&self) -> Json {
        let op_to_json = |op_response: &ResponseOp| {
            let op_response = match &op_response.response {
                Some(Response::ResponseRange(op_response)) => {
                    json!({ "response_range": op_response.json() })
                }
                Some(Response::ResponsePut(op_response)) => {
                    json!({ "response_put": op_response.json() })
                }
                Some(Response::ResponseDeleteRange(op_response)) => {
                    json!({ "response_delete_range": op_response.json() })
                }
                Some(Response::ResponseTxn(op_response)) => {
                    json!({ "response_txn": op_response.json() })
                }
                None => Json::Null,
            };
            json!({ "Response": op_response })
        };
        let responses: Vec<_> = self.responses.iter().map(op_to_json).collect();
        let header = header(self.header.as_ref());
        omit_empty(json!({ "header": header, "succeeded": self.succeeded, "responses": responses }))
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        fields.plain("Succeeded", self.succeeded);
        for op_response in &self.responses {
            match &op_response.response {
                Some(Response::ResponseRange(op_response)) => op_response.fields(fields),
                Some(Response::ResponsePut(op_response)) => op_response.fields(fields),
                Some(Response::ResponseDeleteRange(op_response)) => op_response.fields(fields),
                Some(Response::ResponseTxn(op_response)) => op_response.fields(fields),
                None => {}
            }
        }
    }

    encoded!();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<TxnRequest, String> {
        let txn = Txn { interactive: false };
        txn.read(&mut text.as_bytes()).map_err(|failure| failure.message)
    }

    #[test]
    fn three_parts_are_read() {
        let text = "value(\"a b\") != \"x\"\nm(`a`) < \"-5\"\n\nput \"a b\" y --lease=1f\n\n\
                    get a --prefix\n  del a --from-key  \n\n";
        let TxnRequest { compare, success, failure } = read(text).unwrap();
        assert_eq!(compare.len(), 2);
        assert_eq!(compare[0].key, "a b");
        assert_eq!(compare[0].result(), CompareResult::NotEqual);
        assert_eq!(compare[0].target_union, Some(TargetUnion::Value("x".into())));
        assert_eq!(compare[1].result(), CompareResult::Less);
        assert_eq!(compare[1].target_union, Some(TargetUnion::ModRevision(-5)));
        let Some(Request::RequestPut(put)) = &success[0].request else { panic!("{success:?}") };
        assert_eq!((&*put.key, &*put.value, put.lease), (&b"a b"[..], &b"y"[..], 0x1f));
        assert_eq!(failure.len(), 2);
        assert_eq!(read("\n\n\n"), Ok(TxnRequest::default()));
    }

    #[test]
    fn invalid_transactions_are_reported() {
        for (text, expected) in [
            ("", "standard input ended within the transaction"),
            ("value(\"a\") = \"1\"\n\nput a b", "standard input ended within the transaction"),
            ("nonsense\n", "malformed comparison: nonsense"),
            ("value(a) = \"1\"\n", "malformed comparison: value(a) = \"1\""),
            ("value(\"a\")= \"1\"\n", "malformed comparison: value(\"a\")= \"1\""),
            ("value(\"a\") == \"1\"\n", "malformed comparison: value(\"a\") == \"1\""),
            ("mod(\"a\") = \"one\"\n", "invalid txn compare request: mod(\"a\") = \"one\""),
            ("is(\"a\") = \"1\"\n", "malformed comparison: is(\"a\") = \"1\" (unknown target is)"),
            ("\nput\n", "invalid txn request: put"),
            ("\nput a\n", "invalid txn request: put a"),
            ("\nget --help\n", "invalid txn request: get --help"),
            ("\nwatch a\n", "invalid txn request: watch a"),
        ] {
            assert_eq!(read(text).unwrap_err(), expected);
        }
    }
}
