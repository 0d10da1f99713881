//! The `assemble` module: concatenates the fragments in a directory into one file, in name order.

use bytes::Bytes;
use k3sup_rs_cluster::protocol::{Read, ReadResult};
use serde::Deserialize;

use super::content::{self, DesiredContent, DesiredFile, parse_validate_command};
use super::edit::file_read;
use super::paths::file_name;
use crate::modules::args::{Attributes, file_keys};
use crate::modules::types::{
    HostState, LocalContent, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
    unexpected_response,
};
use crate::pattern::{Pattern, RegexFlags};

pub(crate) static ASSEMBLE: ModuleSpec = module_spec(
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
    no_reads,
    plan,
);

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
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let regexp = args.regexp.as_ref().map(|text| Pattern::new(text, RegexFlags::default()));
    let regexp = regexp.transpose().map_err(PlanError::Failed)?;
    let is_fragment = |name: &str| -> Result<bool, PlanError> {
        let name_matches = regexp.as_ref().map_or(Ok(true), |regexp| regexp.matches(name));
        let hidden = args.ignore_hidden && name.starts_with('.');
        Ok(name_matches.map_err(PlanError::Failed)? && !hidden)
    };
    let mut fragments: Vec<Bytes> = Vec::new();
    if let Some(tree) = &input.tree {
        for file in tree.files.iter().filter(|file| !file.path.contains('/')) {
            if is_fragment(&file.path)? {
                match &file.content {
                    LocalContent::Short(bytes) => fragments.push(bytes.clone()),
                    LocalContent::Long(_) => {
                        let reason =
                            format!("the fragment {} is too large to load into memory", file.path);
                        return Err(PlanError::Failed(reason));
                    }
                }
            }
        }
    } else {
        let src = host_state.expand_path(input, &args.src)?;
        let names = match host_state.get(&Read::Directory { path: src.clone() })? {
            ReadResult::Names(Some(names)) => names,
            ReadResult::Names(None) => {
                return Err(PlanError::failed(format!("the directory {src} does not exist")));
            }
            other => return Err(unexpected_response(other)),
        };
        let mut files = Vec::new();
        for name in names {
            if is_fragment(name)? {
                files.push(format!("{}/{name}", src.trim_end_matches('/')));
            }
        }
        host_state.require_reads(files.iter().map(|path| file_read(path)))?;
        for path in &files {
            // Subdirectories are skipped.
            if let Some(ReadResult::File(Some(bytes))) = host_state.peek(&file_read(path)) {
                fragments.push(bytes.clone());
            }
        }
    }
    let delimiter = args.delimiter.as_ref().map(|text| text.replace("\\n", "\n"));
    let dest = host_state.expand_path(input, &args.dest)?;
    let desired = DesiredFile {
        path: dest.clone(),
        content: DesiredContent::Bytes(join_fragments(&fragments, delimiter.as_deref())),
        attributes: Attributes::from_input(input)?,
        mode_new: 0o644,
        backup: args.backup,
        force: true,
        validate: parse_validate_command(args.validate.as_deref())?,
    };
    let mut plan = content::plan(input, host_state, desired)?;
    plan.set_result("src", file_name(&args.src));
    Ok(plan)
}

/// Concatenates the fragments, each starting on a new line, with the optional delimiter between
/// them.
fn join_fragments(fragments: &[Bytes], delimiter: Option<&str>) -> Bytes {
    let mut content = Vec::new();
    for part in fragments {
        if !content.is_empty() && !content.ends_with(b"\n") {
            content.push(b'\n');
        }
        if let Some(delimiter) = delimiter.filter(|_| !content.is_empty()) {
            content.extend_from_slice(delimiter.as_bytes());
            if !delimiter.ends_with('\n') {
                content.push(b'\n');
            }
        }
        content.extend_from_slice(part);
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
