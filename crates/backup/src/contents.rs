//! An index of the Kubernetes objects in a store.
//!
//! The API server stores an object under `/registry/COLLECTION/[NAMESPACE/]NAME`, so indexing decodes
//! only one object per collection, to learn its kind.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_core::secret::MASK;
use k3sup_rs_kube::manifests::mask_secret;
use serde::Serialize;
use serde_json::Value as Json;

use crate::protobuf::{self, Envelope, UNKNOWN_FIELD};
use crate::{Keyring, Selector, encryption, json, schema};

/// A key of a store with its value.
pub type Pair = (Bytes, Bytes);

const REGISTRY: &str = "/registry/";

/// The collections in which API servers keep their own state. The API does not serve them.
pub(crate) const INTERNAL_COLLECTIONS: [&str; 3] = ["masterleases", "peerserverleases", "ranges"];

/// The built-in groups whose keys have the same layout as those of custom resources.
const EXTENSION_GROUPS: [&str; 2] = ["apiextensions.k8s.io", "apiregistration.k8s.io"];

/// The annotations in which K3s and kapp keep a copy of the object that they applied.
const COPY_ANNOTATIONS: [&str; 2] = ["objectset.rio.cattle.io/applied", "kapp.k14s.io/original"];

/// The kind of the objects in a collection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Kind {
    /// The kind's name. If no object of the collection can be decrypted, it is the plural.
    #[serde(rename = "kind")]
    pub name: String,
    /// The API group, which is empty for the core group.
    pub group: String,
    /// The name of the resource, such as `deployments`.
    #[serde(skip)]
    pub(crate) plural: String,
    /// Whether a `CustomResourceDefinition` defines it.
    #[serde(skip)]
    pub(crate) is_custom: bool,
}

impl Kind {
    /// Returns whether this is the built-in kind `name`.
    pub fn is(&self, name: &str) -> bool {
        !self.is_custom && self.name == name
    }

    /// Returns whether objects of this kind change or expire all the time.
    pub fn is_ephemeral(&self) -> bool {
        self.is("Event") || self.is("Lease") || self.is("LeaseCandidate")
    }

    /// Returns the kind of a collection, or `None` if its values are not Kubernetes objects.
    fn of_collection(collection: &str, pairs: &[Pair], keyring: &Keyring) -> Option<Self> {
        let custom = collection.split_once('/').filter(|(group, _)| group.contains('.'));
        let decoded =
            pairs.iter().find_map(|(key, value)| type_of(&keyring.open(key, value).ok()?));
        let (group, name) = match (decoded, custom) {
            (Some((api_version, name)), _) => {
                (api_version.split_once('/').map_or("", |(group, _)| group).to_owned(), name)
            }
            _ if !pairs.iter().any(|(_, value)| is_encrypted_or_binary(value)) => return None,
            (None, Some((group, plural))) => (group.to_owned(), plural.to_owned()),
            (None, None) if collection == "secrets" => (String::new(), "Secret".to_owned()),
            (None, None) => (String::new(), collection.to_owned()),
        };
        let plural = match (custom, collection) {
            (Some((_, plural)), _) => plural,
            (_, "minions") => "nodes",
            (_, "controllers") => "replicationcontrollers",
            (_, "ingress") => "ingresses",
            (_, "services/specs") => "services",
            (_, "services/endpoints") => "endpoints",
            (_, plural) => plural,
        };
        let is_custom = custom.is_some_and(|(group, _)| !EXTENSION_GROUPS.contains(&group));
        Some(Self { name, group, plural: plural.to_owned(), is_custom })
    }
}

impl fmt::Display for Kind {
    /// Adds the group to a custom kind, whose name need not be unique.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_custom {
            write!(f, "{}.{}", self.name, self.group)
        } else {
            f.write_str(&self.name)
        }
    }
}

/// Returns whether `value` starts like an object in protobuf or JSON.
pub(crate) fn is_encoded_object(value: &[u8]) -> bool {
    value.starts_with(protobuf::MAGIC) || value.starts_with(b"{\"")
}

/// Returns whether `value` is certainly an object, even though its type cannot be read.
fn is_encrypted_or_binary(value: &[u8]) -> bool {
    const CBOR_MAGIC: &[u8] = b"\xd9\xd9\xf7";
    [encryption::MAGIC, protobuf::MAGIC, CBOR_MAGIC].iter().any(|magic| value.starts_with(magic))
}

/// Returns the API version and the kind of an encoded object.
fn type_of(value: &[u8]) -> Option<(String, String)> {
    if let Some(bytes) = value.strip_prefix(protobuf::MAGIC) {
        return Envelope::parse(bytes).ok().map(|envelope| (envelope.api_version, envelope.kind));
    }
    let object: Json = serde_json::from_slice(value).ok()?;
    let text = |key: &str| Some(object.get(key)?.as_str()?.to_owned());
    text("apiVersion").zip(text("kind"))
}

/// Splits the key of an object into its collection, namespace and name.
fn parse_key(key: &[u8]) -> Option<(&str, &str, &str)> {
    let path = std::str::from_utf8(key).ok()?.strip_prefix(REGISTRY)?;
    let (first, mut rest) = path.split_once('/')?;
    if first.contains('.') || first == "services" {
        rest = rest.split_once('/')?.1;
    }
    let collection = path.strip_suffix(rest)?.strip_suffix('/')?;
    let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
    (!INTERNAL_COLLECTIONS.contains(&first)).then_some((collection, namespace, name))
}

/// An object that is not decoded yet.
#[derive(Clone, Serialize)]
pub struct StoredObject {
    /// Its kind.
    #[serde(flatten)]
    pub kind: Arc<Kind>,
    /// Its namespace; empty for a cluster-scoped object.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The size of its key and value.
    pub bytes: u64,
    #[serde(skip)]
    pub(crate) key: Bytes,
    #[serde(skip)]
    pub(crate) value: Bytes,
}

impl StoredObject {
    /// Returns whether the object is in `namespace`, or is that Namespace itself.
    pub fn belongs_to(&self, namespace: &str) -> bool {
        self.namespace == namespace || (self.kind.is("Namespace") && self.name == namespace)
    }
}

impl fmt::Display for StoredObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace.as_str() {
            "" => write!(f, "{} {}", self.kind, self.name),
            namespace => write!(f, "{} {namespace}/{}", self.kind, self.name),
        }
    }
}

impl fmt::Debug for StoredObject {
    /// Leaves out the value, which may be a Secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// An object as the API would serve it in its stored version, without a `resourceVersion`.
pub struct DecodedObject {
    /// The object.
    pub json: Json,
    /// The paths of the fields that the schemas lack. [`Self::json`] has their encoded values.
    pub unknown_fields: Vec<String>,
}

impl DecodedObject {
    /// Masks the values of a Secret. Those that differ from `earlier` are marked as changed.
    pub fn mask(&mut self, earlier: Option<&Self>) {
        mask_secret(&mut self.json, earlier.map(|earlier| &earlier.json));
        if json::text(&self.json, "/kind") == "Secret" {
            for key in COPY_ANNOTATIONS {
                if json::entry(&self.json, "/metadata/annotations", key).is_some() {
                    json::set(&mut self.json, "/metadata/annotations", key, MASK);
                }
            }
            let fields = self.json.as_object_mut().into_iter().flatten();
            for (_, value) in fields.filter(|(key, _)| key.starts_with(UNKNOWN_FIELD)) {
                *value = MASK.into();
            }
        }
    }
}

/// The keys of a store at one revision.
pub struct Contents {
    /// The objects, in the order of their keys.
    objects: Vec<StoredObject>,
    /// All other keys, in order.
    pub(crate) other_pairs: Vec<Pair>,
    keyring: Keyring,
}

impl Contents {
    /// Indexes the `pairs` of a store.
    pub fn new(mut pairs: Vec<Pair>, keyring: Keyring) -> Self {
        fn collection(pair: &Pair) -> Option<&str> {
            parse_key(&pair.0).map(|(collection, ..)| collection)
        }
        pairs.sort_by(|one, other| one.0.cmp(&other.0));
        let (mut objects, mut other_pairs) = (Vec::new(), Vec::new());
        for pairs in pairs.chunk_by(|one, other| collection(one) == collection(other)) {
            let name = pairs.first().and_then(collection);
            let Some(kind) = name.and_then(|name| Kind::of_collection(name, pairs, &keyring))
            else {
                other_pairs.extend_from_slice(pairs);
                continue;
            };
            let kind = Arc::new(kind);
            objects.extend(pairs.iter().filter_map(|(key, value)| {
                let (_, namespace, name) = parse_key(key)?;
                Some(StoredObject {
                    kind: Arc::clone(&kind),
                    namespace: namespace.to_owned(),
                    name: name.to_owned(),
                    bytes: (key.len() + value.len()) as u64,
                    key: key.clone(),
                    value: value.clone(),
                })
            }));
        }
        Self { objects, other_pairs, keyring }
    }

    /// Returns all objects, grouped by kind and then by namespace.
    pub fn objects(&self) -> &[StoredObject] {
        &self.objects
    }

    /// Returns the keys that decrypt the objects.
    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// Returns the objects in `namespace` that match `selector`. `None` does not restrict.
    pub fn select(
        &self,
        namespace: Option<&str>,
        selector: Option<&Selector>,
    ) -> Vec<&StoredObject> {
        let objects = self.objects.iter();
        objects
            .filter(|object| namespace.is_none_or(|namespace| object.belongs_to(namespace)))
            .filter(|object| selector.is_none_or(|selector| selector.matches(object)))
            .collect()
    }

    /// Returns the object of a built-in kind that is stored under `/registry/PATH`.
    pub(crate) fn find(&self, path: &str) -> Option<&StoredObject> {
        let key = format!("{REGISTRY}{path}");
        let position = self.objects.binary_search_by(|it| it.key.as_ref().cmp(key.as_bytes()));
        self.objects.get(position.ok()?)
    }

    /// Decrypts and decodes an object. The error is a reason that does not name the object.
    pub fn decode(&self, object: &StoredObject) -> Result<DecodedObject, String> {
        self.decode_value(&object.key, &object.value)
    }

    fn decode_value(&self, key: &[u8], value: &[u8]) -> Result<DecodedObject, String> {
        let value = self.keyring.open(key, value)?;
        let (json, unknown_fields) = if let Some(bytes) = value.strip_prefix(protobuf::MAGIC) {
            Envelope::parse(bytes)?.decode()?
        } else {
            let json = serde_json::from_slice(&value).ok().filter(Json::is_object);
            (json.ok_or("it is neither protobuf nor JSON")?, Vec::new())
        };
        Ok(DecodedObject { json, unknown_fields })
    }

    /// Returns whether `object` is of a built-in kind or version that is newer than the schemas.
    pub fn lacks_schema(&self, object: &StoredObject) -> bool {
        let value = self.keyring.open(&object.key, &object.value).unwrap_or_default();
        value.starts_with(protobuf::MAGIC)
            && type_of(&value)
                .is_some_and(|(version, kind)| schema::find(&version, &kind).is_none())
    }

    /// Returns the UID of `kube-system`, which identifies a cluster.
    pub(crate) fn cluster_uid(&self) -> Option<String> {
        let namespace = self.decode(self.find("namespaces/kube-system")?).ok()?;
        Some(json::text(&namespace.json, "/metadata/uid").to_owned())
    }

    /// Returns the newest version that a Node reports.
    pub fn kubelet_version(&self) -> Option<Version> {
        let nodes = self.objects.iter().filter(|object| object.kind.is("Node"));
        nodes
            .filter_map(|node| self.decode(node).ok())
            .filter_map(|it| {
                Version::parse(json::text(&it.json, "/status/nodeInfo/kubeletVersion"))
            })
            .max()
    }

    /// Returns the address ranges of Services, separated by commas.
    pub fn service_cidr(&self) -> Option<String> {
        if let Some(object) = self.find("servicecidrs/kubernetes") {
            let object = self.decode(object).ok()?.json;
            let ranges = json::items(&object, "/spec/cidrs").iter().filter_map(Json::as_str);
            return Some(ranges.collect::<Vec<_>>().join(","));
        }
        let (key, value) =
            self.other_pairs.iter().find(|(key, _)| key == "/registry/ranges/serviceips")?;
        let allocation = self.decode_value(key, value).ok()?.json;
        Some(json::text(&allocation, "/range").to_owned()).filter(|range| !range.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{object, pair};

    #[test]
    fn keys_are_sorted_into_kinds_and_other_keys() {
        let pairs = vec![
            pair(&object("example.com/v1", "Widget", "w", json!({}))),
            pair(&object("v1", "Service", "web", json!({}))),
            ("/registry/secrets/shop/db".into(), "k8s:enc:aescbc:v1:old:0123".into()),
            ("/registry/masterleases/10.0.0.1".into(), "k8s\0".into()),
            ("/registry/mine/a".into(), "text".into()),
            ("/app/setting".into(), "1".into()),
        ];
        let contents = Contents::new(pairs, Keyring::default());
        let names: Vec<_> = contents.objects().iter().map(ToString::to_string).collect();
        assert_eq!(names, ["Widget.example.com shop/w", "Secret shop/db", "Service shop/web"]);
        assert_eq!(contents.other_pairs.len(), 3);
        let reason = contents.decode(&contents.objects()[1]).err().unwrap();
        assert!(reason.contains("aescbc key `old`"), "{reason}");
    }
}
