//! Playbooks and templates that are compiled into the program.

/// Embedded files as pairs of path and content. A file on disk with the same path overrides one.
pub type Files = &'static [(&'static str, &'static str)];

/// Embeds files of the calling crate as [`Files`]. The paths are relative to its manifest.
#[macro_export]
macro_rules! embed {
    ($($path:literal),* $(,)?) => {
        &[$(($path, include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/", $path)))),*]
    };
}

/// Concatenates the playbooks and the templates of one group at compile time.
macro_rules! group {
    ($name:ident) => {
        &{
            const PLAYBOOKS: Files = k3sup_rs_playbooks::$name;
            const TEMPLATES: Files = k3sup_rs_templates::$name;
            let mut files = [("", ""); PLAYBOOKS.len() + TEMPLATES.len()];
            let (playbooks, templates) = files.split_at_mut(PLAYBOOKS.len());
            playbooks.copy_from_slice(PLAYBOOKS);
            templates.copy_from_slice(TEMPLATES);
            files
        }
    };
}

/// The files of the built-in node.
pub static BUILT_IN_FILES: Files = group!(BUILT_IN);

/// The files of K3s.
pub static K3S_FILES: Files = group!(K3S);

/// The files that both distributions use: load balancers, firewalls, workloads and maintenance.
pub static SHARED_FILES: Files = group!(SHARED);
