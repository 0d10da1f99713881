//! The playbooks and templates that are compiled in.

use std::sync::LazyLock;

use super::{ALL, embedded_files, provisioner};
use k3sup_rs_runner::conventions::Conventions;
use k3sup_rs_runner::files::library::{BuiltIns, Library};

/// The files of all distributions.
pub static BUILT_INS: LazyLock<BuiltIns> = LazyLock::new(|| BuiltIns {
    files: embedded_files().copied().collect(),
    folder_of: |distribution| provisioner(distribution).playbook_folder(),
    conventions: Conventions {
        has_fixed_hosts: true,
        has_known_effects: true,
        is_self_contained: true,
        has_own_defaults: true,
        isolates_failures: true,
        reports_progress: true,
    },
});

/// Returns whether `library` runs the built-in playbooks or their overrides, and not the user's own.
pub(crate) fn runs_operations(library: &Library) -> bool {
    library.conventions == BUILT_INS.conventions
}

/// Returns the command that runs the playbook `name`: `up` for `site.yml`, `token rotate` for
/// `token-rotate.yml`, and `play mine.yml` for a user-defined playbook.
pub fn command_name(library: &Library, name: &str) -> String {
    match name.strip_suffix(".yml") {
        _ if library.is_inline(name) => name.to_owned(),
        _ if !runs_operations(library) || !is_built_in(name) => format!("play {name}"),
        Some("site") => "up".to_owned(),
        Some("verify-quorum") => "verify --quorum-loss".to_owned(),
        Some("verify-restore") => "verify".to_owned(),
        Some(command) if command.starts_with("certificate-rotate-ca-") => {
            "certificate rotate-ca".to_owned()
        }
        Some(command) => match command.strip_prefix("secrets-encrypt-") {
            Some(subcommand) => format!("secrets-encrypt {subcommand}"),
            None => command.replacen('-', " ", 1),
        },
        None => name.to_owned(),
    }
}

/// Returns whether any distribution has a playbook called `name`.
fn is_built_in(name: &str) -> bool {
    let library = Library::built_in(&BUILT_INS);
    ALL.into_iter().any(|provisioner| {
        let folder = provisioner.playbook_folder().map_or_default(|folder| format!("{folder}/"));
        library.playbook(&format!("{folder}{name}")).is_ok()
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use k3sup_rs_protocol::layout::Distribution;

    use super::*;

    #[test]
    fn a_file_on_disk_wins_and_the_origin_says_so() {
        let directory = tempfile::tempdir().unwrap();
        let library = Library::new(&BUILT_INS, None, directory.path());
        assert_eq!(library.playbook("site.yml").unwrap().origin, "built in");
        assert_eq!(command_name(&library, "site.yml"), "up");
        assert_eq!(command_name(&library.clone().user_defined(), "site.yml"), "play site.yml");
        assert_eq!(command_name(&library, "mine.yml"), "play mine.yml");
        let command = command_name(&library, "secrets-encrypt-rotate-keys.yml");
        assert_eq!(command, "secrets-encrypt rotate-keys");
        fs::create_dir(directory.path().join("playbooks")).unwrap();
        let path = directory.path().join("playbooks/site.yml");
        fs::write(&path, "[]").unwrap();
        let to_library_file = library.playbook("site.yml").unwrap();
        assert_eq!(
            (to_library_file.file.text.as_str(), to_library_file.origin),
            ("[]", path.display().to_string())
        );
        fs::write(&path, Library::built_in(&BUILT_INS).playbook("site.yml").unwrap().file.text)
            .unwrap();
        assert_eq!(library.playbook("site.yml").unwrap().origin, "built in", "the same text");
        assert!(library.playbook("../x").unwrap_err().contains("leaves"));
        std::os::unix::fs::symlink("/etc/passwd", directory.path().join("playbooks/p.yml"))
            .unwrap();
        assert!(library.playbook("p.yml").unwrap_err().contains("leads out"));
    }

    #[test]
    fn every_built_in_playbook_can_be_read() {
        let library = Library::built_in(&BUILT_INS);
        // The other files are task lists that playbooks import.
        let is_playbook = |(path, text): &&(&str, &str)| {
            path.starts_with("playbooks/")
                && text.lines().any(|line| {
                    ["- hosts:", "  hosts:", "- import_playbook:"]
                        .iter()
                        .any(|key| line.starts_with(key))
                })
        };
        assert!(embedded_files().filter(is_playbook).count() > 20);
        for (path, _) in embedded_files().filter(is_playbook) {
            let name = path.trim_start_matches("playbooks/");
            let to_library_file = library.playbook(name).unwrap();
            if let Err(findings) =
                k3sup_rs_ansible::playbook::parse(&to_library_file.file, &library)
            {
                panic!("{}", k3sup_rs_core::yaml::report(&findings));
            }
        }
    }

    #[test]
    fn playbooks_that_are_only_for_the_embedded_node_are_refused() {
        let library = Library::built_in(&BUILT_INS);
        let of = |name| library.playbook_for(Distribution::K3s, name);
        assert_eq!(of("site.yml").unwrap().file.name, "playbooks/k3s/site.yml");
        assert_eq!(of("reset.yml").unwrap().file.name, "playbooks/k3s/reset.yml");
        assert_eq!(of("remove-node.yml").unwrap().file.name, "playbooks/k3s/remove-node.yml");
        assert!(of("no-such.yml").is_err());
        let embedded = library.playbook_for(Distribution::Embedded, "site.yml").unwrap();
        assert_eq!(embedded.file.name, "playbooks/site.yml");

        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("site.yml"), "[]").unwrap();
        let own = Library::new(&BUILT_INS, Some(dir.path()), dir.path()).user_defined();
        let found = own.playbook_for(Distribution::K3s, "site.yml").unwrap();
        assert_eq!((found.file.text.as_str(), found.replaces), ("[]", false));
    }
}
