//! Selects objects by `KIND[/NAME]`, as kubectl does.

use std::fmt;
use std::str::FromStr;

use crate::{Kind, StoredObject};

/// kubectl's abbreviations of common resources.
const SHORT_NAMES: [(&str, &str); 21] = [
    ("cj", "cronjobs"),
    ("cm", "configmaps"),
    ("crd", "customresourcedefinitions"),
    ("crds", "customresourcedefinitions"),
    ("deploy", "deployments"),
    ("ds", "daemonsets"),
    ("ep", "endpoints"),
    ("hpa", "horizontalpodautoscalers"),
    ("ing", "ingresses"),
    ("netpol", "networkpolicies"),
    ("no", "nodes"),
    ("ns", "namespaces"),
    ("pdb", "poddisruptionbudgets"),
    ("po", "pods"),
    ("pv", "persistentvolumes"),
    ("pvc", "persistentvolumeclaims"),
    ("rs", "replicasets"),
    ("sa", "serviceaccounts"),
    ("sc", "storageclasses"),
    ("sts", "statefulsets"),
    ("svc", "services"),
];

/// A kind, optionally with a name. The kind may be singular, plural or abbreviated, in any case and
/// followed by `.GROUP`. `all` is every kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    kind: String,
    group: Option<String>,
    name: Option<String>,
}

impl Selector {
    /// Returns whether a name is given.
    pub fn has_name(&self) -> bool {
        self.name.is_some()
    }

    /// Returns whether a particular kind is given.
    pub(crate) fn has_kind(&self) -> bool {
        self.kind != "all"
    }

    pub(crate) fn matches(&self, object: &StoredObject) -> bool {
        self.name.as_ref().is_none_or(|name| *name == object.name)
            && self.matches_kind(&object.kind)
    }

    fn matches_kind(&self, kind: &Kind) -> bool {
        let is_named = !self.has_kind()
            || self.kind.eq_ignore_ascii_case(&kind.name)
            || self.kind == kind.plural
            || SHORT_NAMES.contains(&(&self.kind, &kind.plural));
        is_named && self.group.as_ref().is_none_or(|group| *group == kind.group)
    }
}

impl FromStr for Selector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, name) = text.split_once('/').map_or((text, None), |(a, b)| (a, Some(b)));
        if kind.is_empty() || name.is_some_and(|name| name.is_empty() || name.contains('/')) {
            return Err("expected KIND or KIND/NAME, such as deployment/web".to_owned());
        }
        let kind = kind.to_ascii_lowercase();
        let (kind, group) = kind.split_once('.').map_or((&*kind, None), |(a, b)| (a, Some(b)));
        Ok(Self {
            kind: kind.to_owned(),
            group: group.map(str::to_owned),
            name: name.map(str::to_owned),
        })
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.kind)?;
        self.group.iter().try_for_each(|group| write!(f, ".{group}"))?;
        self.name.iter().try_for_each(|name| write!(f, "/{name}"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{contents, object};

    #[test]
    fn kinds_are_named_as_in_kubectl() {
        let contents = contents(&[
            object("v1", "Service", "web", json!({})),
            object("serving.knative.dev/v1", "Service", "api", json!({})),
        ]);
        let count = |text: &str| contents.select(None, Some(&text.parse().unwrap())).len();
        assert_eq!(["Service", "services", "svc", "all"].map(count), [2; 4]);
        assert_eq!(["svc/web", "service.serving.knative.dev", "all/api"].map(count), [1; 3]);
        assert_eq!(["pods", "svc/Web", "service.apps"].map(count), [0; 3]);
        assert!(["", "/a", "a/", "a/b/c"].iter().all(|text| text.parse::<Selector>().is_err()));
    }
}
