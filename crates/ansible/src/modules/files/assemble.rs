//! The `assemble` module: concatenates the fragments in a directory into one file, in name order.

use bytes::Bytes;
use k3sup_rs_protocol::{PathKind, Read, ReadResult};
use k3sup_rs_template::pattern::{Pattern, RegexFlags};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::content::{self, DesiredContent, DesiredFile, parse_validate_command};
use super::edit::file_read;
use super::paths::{READ, observe_path, trim_trailing_slashes};
use super::results::{conclude_path, diff_field};
use super::walk::Walk;
use crate::modules::args::{Attributes, file_keys, flag, text};
use crate::modules::types::{
    HostState, LocalContent, LocalTree, ModuleInput, ModulePlan, ModuleSpec, PlanError,
    module_spec, path_read,
};

/// The options for listing the fragments on the host.
const FRAGMENTS: Walk = Walk { depth: 1, follow: true, hash: false };

pub(crate) static ASSEMBLE: ModuleSpec = ModuleSpec {
    conclude: conclude_path,
    ..module_spec(
        "assemble",
        file_keys![
            "src",
            "dest",
            "delimiter",
            "backup",
            "remote_src",
            "regexp",
            "ignore_hidden",
            "validate",
            "decrypt"
        ],
        &["src", "dest"],
        observe,
        plan,
    )
};

#[derive(Deserialize)]
struct Args {
    src: String,
    dest: String,
    delimiter: Option<String>,
    #[serde(default)]
    backup: bool,
    regexp: Option<String>,
    #[serde(default)]
    ignore_hidden: bool,
    validate: Option<String>,
    remote_src: Option<bool>,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let src = text(args, &["src"]).filter(|_| flag(args, "remote_src") != Some(false));
    let mut reads = observe_path(src, |src| vec![FRAGMENTS.read(trim_trailing_slashes(src))]);
    reads.extend(observe_path(text(args, &["dest"]), |dest| vec![path_read(dest, true)]));
    reads
}

/// Decides by its name whether a file is a fragment.
type FragmentFilter<'a> = &'a dyn Fn(&str) -> Result<bool, PlanError>;

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let regexp = args.regexp.as_ref().map(|text| Pattern::new(text, RegexFlags::default()));
    let regexp = regexp.transpose().map_err(PlanError::Failed)?;
    let is_fragment = |name: &str| -> Result<bool, PlanError> {
        let name_matches = regexp.as_ref().map_or(Ok(true), |regexp| regexp.matches(name));
        let hidden = args.ignore_hidden && name.starts_with('.');
        Ok(name_matches.map_err(PlanError::Failed)? && !hidden)
    };
    let mut delimiter = args.delimiter.as_deref().filter(|text| !text.is_empty()).map(unescape);
    let fragments = match (&input.tree, args.remote_src) {
        (Some(tree), _) => {
            // With local fragments, Ansible adds a newline even to a delimiter that has one.
            delimiter = delimiter.map(|delimiter| delimiter + "\n");
            local_fragments(tree, &is_fragment)?
        }
        (None, Some(false)) => {
            return Err(PlanError::failed(format!("Source ({}) is not a directory", args.src)));
        }
        (None, _) => {
            remote_fragments(host_state, &host_state.expand_path(input, &args.src)?, &is_fragment)?
        }
    };
    let bytes = join_fragments(&fragments, delimiter.as_deref());
    let content = DesiredContent::from_bytes(bytes, input.is_secret("content"));
    let md5sum = content.md5(host_state)?;
    let dest = host_state.expand_path(input, &args.dest)?;
    let desired = DesiredFile {
        path: dest.clone(),
        content,
        attributes: Attributes::from_input(input, host_state)?,
        mode_new: 0o644,
        backup: args.backup,
        force: true,
        validate: parse_validate_command(args.validate.as_deref())?,
    };
    let mut plan = content::plan(input, host_state, desired)?;
    plan.result.extend(plan.diffs.first().map(|diff| ("diff".to_owned(), diff_field(diff))));
    plan.set_result("src", args.src);
    plan.set_result("md5sum", md5sum);
    plan.set_result("msg", "OK");
    plan.report_path(input, host_state, &dest);
    Ok(plan)
}

fn local_fragments(
    tree: &LocalTree,
    is_fragment: FragmentFilter<'_>,
) -> Result<Vec<Bytes>, PlanError> {
    let mut fragments = Vec::new();
    for file in tree.files.iter().filter(|file| !file.path.contains('/')) {
        match &file.content {
            _ if !is_fragment(&file.path)? => {}
            LocalContent::Short(bytes) => fragments.push(bytes.clone()),
            LocalContent::Long(_) => {
                let reason = format!("the fragment {} is too large to load into memory", file.path);
                return Err(PlanError::Failed(reason));
            }
        }
    }
    Ok(fragments)
}

fn remote_fragments(
    host_state: &HostState,
    src: &str,
    is_fragment: FragmentFilter<'_>,
) -> Result<Vec<Bytes>, PlanError> {
    let entries = FRAGMENTS.entries(host_state, trim_trailing_slashes(src))?;
    let problem = match entries.first().map(|root| root.facts) {
        None => Some("does not exist"),
        Some(root) if root.kind != PathKind::Directory => Some("is not a directory"),
        Some(root) if root.inode.allowed & READ == 0 => Some("is not readable"),
        Some(_) => None,
    };
    if let Some(problem) = problem {
        return Err(PlanError::failed(format!("Source ({src}) {problem}")));
    }
    let mut reads = Vec::new();
    for entry in &entries {
        let (path, facts) = entry.resolved();
        if facts.kind == PathKind::File && is_fragment(&entry.name)? {
            reads.push(file_read(path));
        }
    }
    host_state.require_reads(reads.iter().cloned())?;
    let mut fragments = Vec::new();
    for read in &reads {
        if let ReadResult::File(Some(bytes)) = host_state.get(read)? {
            fragments.push(bytes.clone());
        }
    }
    Ok(fragments)
}

/// Decodes the escapes `\n`, `\r`, `\t` and `\\` of a delimiter.
fn unescape(text: &str) -> String {
    let decode = |part: &str| part.replace("\\n", "\n").replace("\\r", "\r").replace("\\t", "\t");
    text.split("\\\\").map(decode).collect::<Vec<_>>().join("\\")
}

/// Concatenates the fragments, each starting on a new line, with the optional delimiter between
/// them.
fn join_fragments(fragments: &[Bytes], delimiter: Option<&str>) -> Bytes {
    let mut content = Vec::new();
    let mut previous: Option<&Bytes> = None;
    for fragment in fragments {
        if previous.is_some_and(|previous| !previous.ends_with(b"\n")) {
            content.push(b'\n');
        }
        if let Some(delimiter) = delimiter.filter(|_| previous.is_some()) {
            content.extend_from_slice(delimiter.as_bytes());
            if !delimiter.ends_with('\n') {
                content.push(b'\n');
            }
        }
        content.extend_from_slice(fragment);
        previous = Some(fragment);
    }
    Bytes::from(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragments_are_joined_with_the_delimiter() {
        let fragments = [Bytes::from_static(b"a"), Bytes::from_static(b"b\n")];
        assert_eq!(join_fragments(&fragments, None), "a\nb\n");
        assert_eq!(join_fragments(&fragments, Some("#--")), "a\n#--\nb\n");
    }
}
