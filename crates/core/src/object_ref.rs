//! The identity of a Kubernetes object.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Names one object of a cluster, whatever the version of its API.
///
/// Messages, JSON and the records in a cluster have it as `Kind namespace/name`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct ObjectRef {
    /// The kind, such as `Deployment`.
    pub kind: String,
    /// The namespace; empty for an object of the whole cluster.
    pub namespace: String,
    /// The name.
    pub name: String,
}

impl ObjectRef {
    /// Names an object.
    pub fn new(kind: &str, namespace: &str, name: &str) -> Self {
        Self { kind: kind.to_owned(), namespace: namespace.to_owned(), name: name.to_owned() }
    }

    /// Returns whether this is the object with these parts.
    pub fn is(&self, kind: &str, namespace: &str, name: &str) -> bool {
        self.name == name && self.namespace == namespace && self.kind == kind
    }

    /// Returns `namespace/name`, or the name of an object of the whole cluster.
    pub fn path(&self) -> String {
        match self.namespace.as_str() {
            "" => self.name.clone(),
            namespace => format!("{namespace}/{}", self.name),
        }
    }
}

impl fmt::Display for ObjectRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.path())
    }
}

/// Reads the stored form. The kind may have several words, as `Helm release` does.
impl From<&str> for ObjectRef {
    fn from(text: &str) -> Self {
        let (kind, path) = text.rsplit_once(' ').unwrap_or(("", text));
        let (namespace, name) = path.split_once('/').unwrap_or(("", path));
        Self::new(kind, namespace, name)
    }
}

impl From<String> for ObjectRef {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

impl From<ObjectRef> for String {
    fn from(object: ObjectRef) -> Self {
        object.to_string()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_stored_form_is_text() {
        for (text, object) in [
            ("Deployment shop/web", ObjectRef::new("Deployment", "shop", "web")),
            ("Helm release shop/db", ObjectRef::new("Helm release", "shop", "db")),
            ("Node a", ObjectRef::new("Node", "", "a")),
        ] {
            assert_eq!(json!(object), text);
            assert_eq!(ObjectRef::deserialize(json!(text)).unwrap(), object);
        }
    }
}
