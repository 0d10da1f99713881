//! Builds stored objects for unit tests.

use serde_json::{Value as Json, json};

use crate::{Contents, Keyring, Pair, protobuf};

/// Returns an object with the top-level `fields`, in the namespace `shop` if its kind has one.
pub(crate) fn object(api_version: &str, kind: &str, name: &str, mut fields: Json) -> Json {
    fields["apiVersion"] = json!(api_version);
    fields["kind"] = json!(kind);
    fields["metadata"]["name"] = json!(name);
    if !matches!(kind, "Namespace" | "PersistentVolume") {
        fields["metadata"]["namespace"] = json!("shop");
    }
    fields
}

/// Returns `object` as JSON, under the key that an API server would use.
pub(crate) fn pair(object: &Json) -> Pair {
    let name = k3sup_rs_kube::discovery::ObjectName::of(object);
    let plural = format!("{}s", name.kind.to_lowercase().trim_end_matches('s'));
    let collection = match name.group() {
        group if group.contains('.') && !group.ends_with(".k8s.io") => format!("{group}/{plural}"),
        _ if plural == "services" => "services/specs".to_owned(),
        _ => plural,
    };
    let key = format!("/registry/{collection}/{}/{}", name.namespace, name.name).replace("//", "/");
    (key.into(), object.to_string().into())
}

pub(crate) fn contents(objects: &[Json]) -> Contents {
    Contents::new(objects.iter().map(pair).collect(), Keyring::default())
}

/// Encodes a protobuf field of fewer than 128 bytes.
pub(crate) fn field(number: u16, content: &[u8]) -> Vec<u8> {
    let key = (number << 3) | 2;
    let header = [(key & 0x7f) | 0x80, key >> 7, u16::try_from(content.len()).unwrap()];
    [&header.map(|byte| u8::try_from(byte).unwrap()), content].concat()
}

/// Wraps the `message` of a kind in the core group as the API server does.
pub(crate) fn protobuf_object(kind: &str, message: &[u8]) -> Vec<u8> {
    let type_meta = [field(1, b"v1"), field(2, kind.as_bytes())].concat();
    [protobuf::MAGIC, &field(1, &type_meta), &field(2, message)].concat()
}
