//! Builds request bodies for `uri`: raw text, JSON, URL-encoded forms and multipart forms.

use std::fmt::Write as _;

use base64::Engine as _;
use bytes::{BufMut as _, Bytes, BytesMut};
use k3sup_rs_protocol::ReadResult;
use k3sup_rs_template::{json_text, plain_text};
use serde::Deserialize;
use serde_json::Value as Json;
use sha2::{Digest as _, Sha256};

use crate::modules::files::edit::file_read;
use crate::modules::files::paths::file_name;
use crate::modules::types::{HostState, LocalContent, ModuleInput, PlanError, unexpected_response};

/// The length of a base64 line in a MIME message (RFC 2045).
const BASE64_LINE_LENGTH: usize = 76;

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum BodyFormat {
    #[default]
    Raw,
    Json,
    FormUrlencoded,
    FormMultipart,
}

/// A request body and its content type.
pub(crate) struct UriRequestBody {
    pub(crate) bytes: Bytes,
    pub(crate) content_type: Option<String>,
}

/// Encodes `body` in `format`.
pub(crate) fn body(
    input: &ModuleInput,
    host_state: &HostState,
    body: &Json,
    format: BodyFormat,
) -> Result<UriRequestBody, PlanError> {
    let (text, content_type) = match (body, format) {
        (_, BodyFormat::FormMultipart) => return encode_multipart(input, host_state, body),
        (_, BodyFormat::Raw) => (plain_text(body), None),
        (Json::String(text), BodyFormat::Json) => (text.clone(), Some("application/json")),
        (body, BodyFormat::Json) => (json_text(body), Some("application/json")),
        (body, BodyFormat::FormUrlencoded) => {
            let text =
                body.as_str().map_or_else(|| encode_form(body), |text| Ok(text.to_owned()))?;
            (text, Some("application/x-www-form-urlencoded"))
        }
    };
    Ok(UriRequestBody { bytes: Bytes::from(text), content_type: content_type.map(str::to_owned) })
}

/// Encodes names and values as a URL-encoded form.
fn encode_form(body: &Json) -> Result<String, PlanError> {
    let invalid_body = || PlanError::failed("`body` must be a mapping or a list of pairs");
    let pairs: Vec<(&str, &Json)> = match body {
        Json::Object(map) => map.iter().map(|(name, value)| (name.as_str(), value)).collect(),
        Json::Array(items) => {
            let pairs = items.iter().map(|item| item.get(0)?.as_str().zip(item.get(1)));
            pairs.collect::<Option<_>>().ok_or_else(invalid_body)?
        }
        _ => return Err(invalid_body()),
    };
    let mut encoded_pairs = Vec::new();
    for (name, value) in pairs {
        let values = match value {
            Json::Array(values) => values.iter().collect(),
            Json::Null => Vec::new(),
            single => vec![single],
        };
        let encode_pair =
            |value| format!("{}={}", form_encode(name), form_encode(&plain_text(value)));
        encoded_pairs.extend(values.into_iter().map(encode_pair));
    }
    Ok(encoded_pairs.join("&"))
}

/// Form-encodes `text`: spaces as `+`, special characters as `%XX`.
fn form_encode(text: &str) -> String {
    let encode_byte = |byte: u8| match byte {
        b' ' => "+".to_owned(),
        byte if byte.is_ascii_alphanumeric() || b"_.-~".contains(&byte) => {
            char::from(byte).to_string()
        }
        byte => format!("%{byte:02X}"),
    };
    text.bytes().map(encode_byte).collect()
}

/// A multipart field that is a file or has a MIME type.
#[derive(Deserialize)]
struct MultipartField {
    filename: Option<String>,
    content: Option<String>,
    mime_type: Option<String>,
    multipart_encoding: Option<String>,
}

/// Encodes a multipart form, with its fields sorted by name (RFC 7578).
fn encode_multipart(
    input: &ModuleInput,
    host_state: &HostState,
    body: &Json,
) -> Result<UriRequestBody, PlanError> {
    let Json::Object(fields) = body else {
        return Err(PlanError::failed("`body` must be a mapping for `form-multipart`"));
    };
    let mut parts = Vec::new();
    let mut sorted: Vec<(&String, &Json)> = fields.iter().collect();
    sorted.sort_by_key(|(name, _)| *name);
    for (name, value) in sorted {
        parts.push(part(input, host_state, name, value)?);
    }
    // The boundary must not occur in any part.
    let boundary = parts.iter().fold(Sha256::new(), Sha256::chain_update);
    let boundary = format!("=={}==", hex::encode(boundary.finalize()));
    let mut bytes = BytesMut::new();
    for part in parts {
        bytes.put(format!("--{boundary}\r\n").as_bytes());
        bytes.put(part);
        bytes.put(&b"\r\n"[..]);
    }
    bytes.put(format!("--{boundary}--\r\n").as_bytes());
    let content_type = format!("multipart/form-data; boundary=\"{boundary}\"");
    Ok(UriRequestBody { bytes: bytes.freeze(), content_type: Some(content_type) })
}

/// Encodes one field with its headers.
fn part(
    input: &ModuleInput,
    host_state: &HostState,
    name: &str,
    value: &Json,
) -> Result<Bytes, PlanError> {
    let field_error =
        |reason: String| PlanError::failed(format!("the field `{name}` of `body`: {reason}"));
    let field = match value {
        Json::Object(_) => {
            MultipartField::deserialize(value).map_err(|error| field_error(error.to_string()))?
        }
        Json::String(text) => MultipartField {
            filename: None,
            content: Some(text.clone()),
            mime_type: Some("text/plain".to_owned()),
            multipart_encoding: None,
        },
        _ => return Err(field_error("must be a string or a mapping".to_owned())),
    };
    let guess = || {
        let content_type = mime_guess::from_path(field.filename.as_deref().unwrap_or_default());
        content_type.first_or_octet_stream().to_string()
    };
    let content_type = field.mime_type.clone().unwrap_or_else(guess);
    let mut headers = String::new();
    let content = match (field.content.filter(|text| !text.is_empty()), &field.filename) {
        (Some(text), _) => Bytes::from(text),
        (None, None) => return Err(field_error("needs `filename` or `content`".to_owned())),
        (None, Some(file)) => {
            let bytes = read_file_content(input, host_state, file)?;
            match field.multipart_encoding.as_deref().unwrap_or("base64") {
                "base64" => {
                    headers.push_str("Content-Transfer-Encoding: base64\r\n");
                    Bytes::from(lines(&bytes))
                }
                "7or8bit" => {
                    let bits = if bytes.is_ascii() { "7bit" } else { "8bit" };
                    // Writing to a `String` cannot fail.
                    let _ = write!(headers, "Content-Transfer-Encoding: {bits}\r\n");
                    bytes
                }
                other => return Err(field_error(format!("unknown `multipart_encoding` {other}"))),
            }
        }
    };
    let _ = write!(
        headers,
        "Content-Type: {content_type}\r\nContent-Disposition: form-data; name=\"{}\"",
        escape_header_value(name)
    );
    if let Some(file) = &field.filename {
        let _ = write!(headers, "; filename=\"{}\"", escape_header_value(file_name(file)));
    }
    headers.push_str("\r\n\r\n");
    Ok([Bytes::from(headers), content].concat().into())
}

/// Returns the content of `file`, from the control node or the host.
///
/// `input.tree` holds the task's files from the control node, and a `Short` one is in memory. Any
/// other file is read from the host.
fn read_file_content(
    input: &ModuleInput,
    host_state: &HostState,
    file: &str,
) -> Result<Bytes, PlanError> {
    let local_file =
        input.tree.iter().flat_map(|tree| &tree.files).find(|local_file| local_file.path == file);
    if let Some(LocalContent::Short(bytes)) = local_file.map(|local_file| &local_file.content) {
        return Ok(bytes.clone());
    }
    match host_state.get(&file_read(&host_state.expand_path(input, file)?))? {
        ReadResult::File(Some(bytes)) => Ok(bytes.clone()),
        ReadResult::File(None) => Err(PlanError::failed(format!("{file} does not exist"))),
        other => Err(unexpected_response(other)),
    }
}

/// Encodes `bytes` as line-wrapped base64.
fn lines(bytes: &[u8]) -> String {
    let text = base64::engine::general_purpose::STANDARD.encode(bytes);
    let mut lines = String::with_capacity(text.len() + text.len() / BASE64_LINE_LENGTH * 2);
    for (index, letter) in text.chars().enumerate() {
        if index > 0 && index % BASE64_LINE_LENGTH == 0 {
            lines.push_str("\r\n");
        }
        lines.push(letter);
    }
    lines.push_str("\r\n");
    lines
}

fn escape_header_value(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace(['\r', '\n'], " ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn sent(value: &Json, format: BodyFormat) -> Result<String, PlanError> {
        let tree = crate::modules::types::LocalTree {
            files: vec![crate::modules::types::TreeFile {
                path: "files/logo.png".to_owned(),
                mode: 0o644,
                content: LocalContent::Short(Bytes::from_static(b"\x89PNG")),
            }],
            ..Default::default()
        };
        let input = ModuleInput { tree: Some(tree), ..ModuleInput::default() };
        let body = body(&input, &HostState::default(), value, format)?;
        let text = String::from_utf8(body.bytes.to_vec()).unwrap();
        Ok(format!("{}|{text}", body.content_type.unwrap_or_default()))
    }

    #[test]
    fn each_format_writes_values_as_ansible_does() {
        let value = json!({ "a b": [1, true], "c": "ü&", "d": null });
        let encode_form = "application/x-www-form-urlencoded|a+b=1&a+b=True&c=%C3%BC%26";
        assert_eq!(sent(&value, BodyFormat::FormUrlencoded).unwrap(), encode_form);
        let pairs = json!([["a b", [1, true]], ["c", "ü&"]]);
        assert_eq!(sent(&pairs, BodyFormat::FormUrlencoded).unwrap(), encode_form);
        let json = r#"application/json|{"a b": [1, true], "c": "\u00fc&", "d": null}"#;
        assert_eq!(sent(&value, BodyFormat::Json).unwrap(), json);
        assert!(sent(&json!(3), BodyFormat::FormUrlencoded).is_err());
    }

    #[test]
    fn multipart_forms_encode_files_and_strings() {
        let value = json!({ "logo": { "filename": "files/logo.png" }, "by": "web",
            "note": { "content": "hi", "filename": "n.txt" } });
        let text = sent(&value, BodyFormat::FormMultipart).unwrap();
        let (content_type, text) = text.split_once('|').unwrap();
        let boundary = content_type.split('"').nth(1).unwrap();
        let parts: Vec<&str> = text.split(&format!("--{boundary}")).collect();
        assert_eq!(
            parts,
            [
                "",
                "\r\nContent-Type: text/plain\r\nContent-Disposition: form-data; name=\"by\"\r\n\r\nweb\r\n",
                "\r\nContent-Transfer-Encoding: base64\r\nContent-Type: image/png\r\n\
                 Content-Disposition: form-data; name=\"logo\"; filename=\"logo.png\"\r\n\r\niVBORw==\r\n\r\n",
                "\r\nContent-Type: text/plain\r\nContent-Disposition: form-data; name=\"note\"; \
                 filename=\"n.txt\"\r\n\r\nhi\r\n",
                "--\r\n",
            ]
        );
        assert!(sent(&json!({ "x": {} }), BodyFormat::FormMultipart).is_err());
    }
}
