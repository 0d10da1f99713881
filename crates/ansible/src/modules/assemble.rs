//! The `assemble` module: concatenates the fragments in a directory into one file, in name order.

use bytes::Bytes;
use k3sup_rs_cluster::protocol::{Observed, Read};
use serde::Deserialize;

use super::args::{Attributes, file_keys};
use super::content::{self, Content, Wanted, validator};
use super::edit::file_read;
use super::paths::file_name;
use super::types::{
    Input, LocalContent, ModulePlan, PlanError, Spec, World, nothing_to_see, odd, plain,
};
use crate::pattern::{Flags, Pattern};

pub(super) static ASSEMBLE: Spec = plain(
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
    nothing_to_see,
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

fn plan(input: &Input, world: &World) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let regexp = args.regexp.as_ref().map(|text| Pattern::new(text, Flags::default()));
    let regexp = regexp.transpose().map_err(PlanError::Failed)?;
    let is_part = |name: &str| -> Result<bool, PlanError> {
        let named = regexp.as_ref().map_or(Ok(true), |regexp| regexp.matches(name));
        let hidden = args.ignore_hidden && name.starts_with('.');
        Ok(named.map_err(PlanError::Failed)? && !hidden)
    };
    let mut parts: Vec<Bytes> = Vec::new();
    if let Some(tree) = &input.tree {
        for file in tree.files.iter().filter(|file| !file.path.contains('/')) {
            if is_part(&file.path)? {
                match &file.content {
                    LocalContent::Short(bytes) => parts.push(bytes.clone()),
                    LocalContent::Long(_) => {
                        let why = format!("the fragment {} is too large", file.path);
                        return Err(PlanError::Failed(why));
                    }
                }
            }
        }
    } else {
        let src = world.place(input, &args.src)?;
        let names = match world.get(&Read::Directory { path: src.clone() })? {
            Observed::Names(Some(names)) => names,
            Observed::Names(None) => {
                return Err(PlanError::failed(format!("the directory {src} does not exist")));
            }
            other => return Err(odd(other)),
        };
        let mut files = Vec::new();
        for name in names {
            if is_part(name)? {
                files.push(format!("{}/{name}", src.trim_end_matches('/')));
            }
        }
        world.need(files.iter().map(|path| file_read(path)))?;
        for path in &files {
            // Subdirectories are skipped.
            if let Some(Observed::File(Some(bytes))) = world.peek(&file_read(path)) {
                parts.push(bytes.clone());
            }
        }
    }
    let delimiter = args.delimiter.as_ref().map(|text| text.replace("\\n", "\n"));
    let dest = world.place(input, &args.dest)?;
    let wanted = Wanted {
        path: dest.clone(),
        content: Content::Bytes(joined(&parts, delimiter.as_deref())),
        attributes: Attributes::of(input)?,
        mode_new: 0o644,
        backup: args.backup,
        force: true,
        validate: validator(args.validate.as_deref())?,
    };
    let mut plan = content::plan(input, world, wanted)?;
    plan.say("src", file_name(&args.src));
    Ok(plan)
}

/// Concatenates the fragments, each starting on a new line, with the optional delimiter between
/// them.
fn joined(parts: &[Bytes], delimiter: Option<&str>) -> Bytes {
    let mut whole = Vec::new();
    for part in parts {
        if !whole.is_empty() && !whole.ends_with(b"\n") {
            whole.push(b'\n');
        }
        if let Some(delimiter) = delimiter.filter(|_| !whole.is_empty()) {
            whole.extend_from_slice(delimiter.as_bytes());
            if !delimiter.ends_with('\n') {
                whole.push(b'\n');
            }
        }
        whole.extend_from_slice(part);
    }
    Bytes::from(whole)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_joined_with_what_is_between_them() {
        let parts = [Bytes::from_static(b"a"), Bytes::from_static(b"b\n")];
        assert_eq!(joined(&parts, None), "a\nb\n");
        assert_eq!(joined(&parts, Some("#--")), "a\n#--\nb\n");
    }
}
