//! Reads the objects in a file of YAML documents. Performs no I/O.

use k3sup_rs_core::yaml::{self, Node, SourceDiagnostic, SourcePosition};
use k3sup_rs_protocol::{ApiBody, Manifest};
use serde_json::Value as Json;

use super::in_order;
use super::normalizing::{normalize, remove_nulls};
use crate::discovery::ObjectName;

/// Returns the objects in `text`, the content of `file`. `is_secret` says whether it was rendered
/// from a secret.
///
/// # Errors
/// Returns every document that is not valid YAML or not an object with a kind and a name.
pub fn parse(
    file: &str,
    text: &str,
    is_secret: bool,
) -> Result<Vec<Manifest>, Vec<SourceDiagnostic>> {
    let roots = documents(text).into_iter().map(|(lines_before, document)| {
        (lines_before, yaml::parse(file, document).map(yaml::Document::into_root))
    });
    to_manifests(file, roots, is_secret, normalize)
}

/// Like [`parse`], which reads YAML as Ansible does, but reads YAML and JSON as `kubectl apply` does.
/// Also returns warnings about keys that are not stored as they were written.
///
/// # Errors
/// As for [`parse`].
pub fn parse_as_kubectl(
    file: &str,
    text: &str,
    is_secret: bool,
) -> Result<(Vec<Manifest>, Vec<SourceDiagnostic>), Vec<SourceDiagnostic>> {
    let read = |documents: Vec<(usize, &str)>| {
        let mut warnings = Vec::new();
        let roots = documents.into_iter().map(|(lines_before, document)| {
            // kubectl ends the last line, which matters in a block scalar.
            let document = format!("{}\n", document.trim_suffix('\n'));
            let root = yaml::parse_as_kubectl(file, &document).map(|(root, found)| {
                warnings.extend(found.into_iter().map(|warning| shifted(warning, lines_before)));
                root
            });
            (lines_before, root)
        });
        let manifests = to_manifests(file, roots, is_secret, |object| {
            remove_nulls(object);
            normalize(object);
        });
        manifests.map(|manifests| (manifests, warnings))
    };
    read(documents(text)).or_else(|errors| {
        // YAML lacks JSON's sequences of objects.
        let values = json_values(text).unwrap_or_default();
        let result = read(values.iter().map(|(line, value)| (*line, value.as_str())).collect());
        result.ok().filter(|_| !values.is_empty()).ok_or(errors)
    })
}

/// Returns the values in a stream of JSON, each with the number of lines before it.
fn json_values(text: &str) -> Option<Vec<(usize, String)>> {
    let mut stream = serde_json::Deserializer::from_str(text).into_iter::<Json>();
    let mut values = Vec::new();
    loop {
        let start = text.len() - text.get(stream.byte_offset()..)?.trim_start().len();
        let Some(value) = stream.next() else { return Some(values) };
        values.push((text.get(..start)?.matches('\n').count(), value.ok()?.to_string()));
    }
}

/// Puts the object into `namespace` if it names none, as `kubectl apply --namespace` does.
pub fn set_default_namespace(manifest: &mut Manifest, namespace: &str) {
    // Discovery finds the other cluster-scoped kinds, once there is a cluster to ask.
    let cluster_scoped =
        ["ClusterRole", "ClusterRoleBinding", "CustomResourceDefinition", "Namespace"];
    let mut object: Json = serde_json::from_str(&manifest.object.0).unwrap_or_default();
    let name = ObjectName::of(&object);
    if name.namespace.is_empty()
        && !cluster_scoped.contains(&name.kind.as_str())
        && let Some(Json::Object(metadata)) = object.get_mut("metadata")
    {
        metadata.insert("namespace".to_owned(), namespace.into());
        manifest.object = ApiBody(object.to_string());
    }
}

/// Returns the objects in the parsed documents `roots`, each changed by `edit`.
fn to_manifests(
    file: &str,
    roots: impl Iterator<Item = (usize, Result<Node, Vec<SourceDiagnostic>>)>,
    is_secret: bool,
    edit: fn(&mut Json),
) -> Result<Vec<Manifest>, Vec<SourceDiagnostic>> {
    let (mut manifests, mut errors) = (Vec::new(), Vec::new());
    for (lines_before, root) in roots {
        let root = match root {
            Ok(root) => root,
            Err(found) => {
                errors.extend(found.into_iter().map(|error| shifted(error, lines_before)));
                continue;
            }
        };
        for node in objects(&root) {
            let SourcePosition { line, column, .. } = node.mark;
            let origin = format!("{file}:{}:{column}", line + lines_before);
            match to_object(node) {
                Ok(mut object) => {
                    edit(&mut object);
                    manifests.push(Manifest {
                        origin,
                        object: ApiBody(object.to_string()),
                        is_secret,
                    });
                }
                Err(error) => errors.push(shifted(error, lines_before)),
            }
        }
    }
    if errors.is_empty() { Ok(manifests) } else { Err(errors) }
}

/// Refuses two definitions of one object, of which each run would apply first one and then the other.
pub fn check_unique(manifests: &[Manifest]) -> Result<(), String> {
    let desired = in_order(manifests);
    for (index, second) in desired.iter().enumerate() {
        if let Some(first) =
            desired.iter().take(index).find(|first| first.name.is_same(&second.name))
        {
            let (origin, earlier) = (&second.manifest.origin, &first.manifest.origin);
            return Err(format!("{origin}: {} is already defined at {earlier}", second.name));
        }
    }
    Ok(())
}

fn shifted(error: SourceDiagnostic, lines: usize) -> SourceDiagnostic {
    SourceDiagnostic { line: error.line + lines, ..error }
}

/// Splits `text` before each `---` line, and returns the parts with the number of lines before each.
fn documents(text: &str) -> Vec<(usize, &str)> {
    let (mut documents, mut start, mut offset) = (Vec::new(), (0, 0), 0);
    for (number, line) in text.split_inclusive('\n').enumerate() {
        if line
            .strip_prefix("---")
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(char::is_whitespace))
        {
            documents.extend(text.get(start.1..offset).map(|part| (start.0, part)));
            start = (number, offset);
        }
        offset += line.len();
    }
    documents.extend(text.get(start.1..).map(|part| (start.0, part)));
    documents
}

/// Returns the objects of a document, which may be empty or a list such as `kubectl get` prints.
fn objects(root: &Node) -> Vec<&Node> {
    let is_list =
        root.get("kind").and_then(Node::as_str).is_some_and(|kind| kind.ends_with("List"));
    match root.get("items").and_then(Node::as_seq) {
        Some(items) if is_list => items.iter().flat_map(objects).collect(),
        _ if root.is_null() => Vec::new(),
        _ => vec![root],
    }
}

fn to_object(node: &Node) -> Result<Json, SourceDiagnostic> {
    node.expect_map("a Kubernetes object")?;
    let metadata = node.get("metadata");
    let name = metadata.and_then(|metadata| metadata.get("name"));
    for (field, value) in [
        ("apiVersion", node.get("apiVersion")),
        ("kind", node.get("kind")),
        ("metadata.name", name),
    ] {
        match value {
            Some(value) if value.as_str().is_some_and(|text| !text.is_empty()) => {}
            Some(value) => {
                return Err(
                    value.finding(format!("`{field}` must be text, found {}", value.kind()))
                );
            }
            None => return Err(node.finding(format!("the object has no `{field}`"))),
        }
    }
    for field in ["labels", "annotations"] {
        require_text_values(metadata.and_then(|metadata| metadata.get(field)), field)?;
    }
    if node.get("kind").and_then(Node::as_str) == Some("Secret") {
        require_text_values(node.get("stringData"), "stringData")?;
    }
    Ok(node.to_json())
}

fn require_text_values(mapping: Option<&Node>, field: &str) -> Result<(), SourceDiagnostic> {
    let mut values =
        mapping.and_then(Node::as_map).unwrap_or_default().iter().map(|entry| &entry.value);
    match values.find(|value| value.as_str().is_none() && !value.is_null()) {
        Some(value) => Err(value
            .finding(format!("the values of `{field}` must be text, found {}", value.kind()))
            .hint("put it in quotes")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "# The shop.\n---\napiVersion: v1\nkind: Secret\nmetadata: {name: db}\nstringData:\n  \
        text: |\n    a\n    ---\n--- # empty\n---\nkind: List\nitems:\n- {apiVersion: v1, kind: Namespace, metadata: {name: shop}}\n";

    #[test]
    fn documents_and_lists_become_objects_with_their_positions() {
        for text in [FILE.to_owned(), FILE.replace('\n', "\r\n")] {
            let manifests = parse("shop.yaml", &text, false).unwrap();
            let origins: Vec<&str> =
                manifests.iter().map(|manifest| manifest.origin.as_str()).collect();
            assert_eq!(origins, ["shop.yaml:3:1", "shop.yaml:14:3"]);
            assert!(manifests[0].object.0.ends_with(r#""data":{"text":"YQotLS0K"}}"#));
        }
    }

    #[test]
    fn all_errors_are_reported_with_their_lines() {
        let text = "kind: Pod\n---\na: [\n---\napiVersion: v1\nkind: Pod\nmetadata:\n  name: a\n  labels: {tier: 1}\n";
        let report = yaml::report(&parse("bad.yaml", text, false).unwrap_err());
        for expected in [
            "bad.yaml:1:1: the object has no `apiVersion`",
            "bad.yaml:9:18: the values of `labels`",
        ] {
            assert!(report.contains(expected), "{report}");
        }
    }

    #[test]
    fn an_object_may_be_defined_only_once() {
        let map = |namespace: &str| {
            format!(
                "---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: a, namespace: '{namespace}'}}}}\n"
            )
        };
        let check = |text: String| check_unique(&parse("a.yaml", &text, false).unwrap());
        assert_eq!(check(map("one") + &map("two")), Ok(()));
        assert_eq!(
            check(map("") + &map("default")).unwrap_err(),
            "a.yaml:4:1: ConfigMap default/a is already defined at a.yaml:2:1"
        );
    }
}
