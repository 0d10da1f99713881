//! Runs the install script against a local server with small stand-ins for the tarballs.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use xshell::{Cmd, Shell, TempDir, cmd};

use super::{link_required_programs, with_default_location};
use crate::dist::{ETCD_NAMES, file_server, write_checksums};

const SCRIPT: &str = include_str!("../../../../install.sh");

const TARBALL: &str = "k3sup-rs-1.0.0-x86_64-linux.tar.gz";

/// A server with release 1.0.0, and an `x86_64` machine with an empty home directory.
struct Fixture {
    sh: Shell,
    root: TempDir,
    url: String,
}

impl Fixture {
    fn new() -> Self {
        let sh = Shell::new().unwrap();
        let root = sh.create_temp_dir().unwrap();
        sh.change_dir(root.path());
        for dir in ["home", "tmp"] {
            sh.create_dir(dir).unwrap();
        }
        link_required_programs(&sh, &root.path().join("tools")).unwrap();
        sh.write_file("install.sh", SCRIPT).unwrap();
        let url = file_server::start(&root.path().join("release")).unwrap();
        let fixture = Self { sh, root, url };
        fixture.set_platform("Linux", "x86_64");
        fixture.publish("1.0.0", 0);
        fixture
    }

    fn path(&self, relative: &str) -> PathBuf {
        self.root.path().join(relative)
    }

    /// Writes a shell script from a child process. A file that this process had open for writing
    /// could be inherited by another test's child, and would then fail to start with `ETXTBSY`.
    fn write_program(&self, path: &str, body: &str) {
        let install = cmd!(self.sh, "install -D --mode 0755 /dev/stdin {path}");
        install.stdin(format!("#!/bin/sh\n{body}\n")).quiet().run().unwrap();
    }

    fn set_platform(&self, system: &str, machine: &str) {
        let body = format!("case $1 in -s) echo {system} ;; -m) echo {machine} ;; esac");
        self.sh.remove_path("tools/uname").unwrap();
        self.write_program("tools/uname", &body);
    }

    /// Replaces the release with one whose programs print their version and exit with `status`.
    fn publish(&self, version: &str, status: u8) {
        let sh = &self.sh;
        sh.remove_path("release").unwrap();
        sh.create_dir("release").unwrap();
        for (arch, other) in [("x86_64", "aarch64"), ("aarch64", "x86_64")] {
            let name = format!("k3sup-rs-{version}-{arch}-linux");
            let program = format!("echo {version} {arch}; exit {status}");
            self.write_program(&format!("{name}/bin/k3sup-rs"), &program);
            sh.write_file(format!("{name}/bin/k3sup-rs-executor"), version).unwrap();
            sh.write_file(format!("{name}/share/k3sup-rs/k3sup-rs-{other}"), version).unwrap();
            for link in ETCD_NAMES {
                symlink("k3sup-rs", self.path(&name).join("bin").join(link)).unwrap();
            }
            cmd!(sh, "tar -czf release/{name}.tar.gz {name}").quiet().run().unwrap();
        }
        write_checksums(sh, &self.path("release")).unwrap();
    }

    fn shell(&self) -> Cmd<'_> {
        let shell = cmd!(self.sh, "/bin/sh").quiet().ignore_status().env_clear();
        let variables = [("HOME", "home"), ("TMPDIR", "tmp"), ("PATH", "tools")];
        shell.envs(variables.map(|(name, dir)| (name, self.path(dir))))
    }

    /// Runs the script, and returns its stdout if it succeeds, or else its stderr.
    fn run(&self, args: &[&str]) -> Result<String, String> {
        let output = self.shell().arg("install.sh").args(args).output().unwrap();
        assert_eq!(self.files("tmp"), [""; 0], "temporary files were left behind");
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    fn install(&self) -> Result<String, String> {
        self.run(&["--from", &self.url])
    }

    /// Asserts that the script fails with `message` and a hint, and changes no file.
    #[track_caller]
    fn assert_refused(&self, message: &str) {
        let before = self.files("home");
        let error = self.install().unwrap_err();
        assert!(error.contains(message) && error.contains("\nhint: "), "{error}");
        assert_eq!(self.files("home"), before);
    }

    /// Returns the path and inode of each file below `dir`. A replaced file has a new inode.
    fn files(&self, dir: &str) -> Vec<String> {
        let listing = cmd!(self.sh, "find {dir} ! -type d -printf '%P %i\n'").read().unwrap();
        let mut files: Vec<_> = listing.lines().map(str::to_owned).collect();
        files.sort();
        files
    }

    /// Asserts that `prefix` holds exactly the files of the `x86_64` tarball of `version`.
    #[track_caller]
    fn assert_installed(&self, prefix: &str, version: &str) {
        let prefix = self.path(prefix);
        let diff = cmd!(self.sh, "diff -r --no-dereference k3sup-rs-{version}-x86_64-linux");
        diff.arg(&prefix).quiet().run().unwrap();
        let output = cmd!(self.sh, "{prefix}/bin/k3sup-rs").read().unwrap();
        assert_eq!(output, format!("{version} x86_64"));
    }
}

#[test]
fn installs_the_whole_tarball_under_the_home_directory() {
    let fixture = Fixture::new();
    let output = fixture.install().unwrap();
    fixture.assert_installed("home/.local", "1.0.0");
    let bin = fixture.path("home/.local/bin");
    assert!(output.contains(&format!("export PATH=\"{}:$PATH\"", bin.display())), "{output}");
}

#[test]
fn a_mac_gets_its_own_program_and_those_of_all_hosts() {
    let fixture = Fixture::new();
    let (sh, script) =
        (&fixture.sh, concat!(env!("CARGO_MANIFEST_DIR"), "/../.github/package-macos.sh"));
    fixture.write_program("program", "echo macos");
    cmd!(sh, "sh {script} release aarch64 program").quiet().run().unwrap();
    fixture.set_platform("Darwin", "arm64");
    sh.remove_path("tools/sha256sum").unwrap();
    symlink(cmd!(sh, "which shasum").read().unwrap(), fixture.path("tools/shasum")).unwrap();
    fixture.install().unwrap();
    let prefix = fixture.path("home/.local");
    assert_eq!(cmd!(sh, "{prefix}/bin/etcdctl").read().unwrap(), "macos");
    let host_program =
        |arch| sh.read_file(prefix.join(format!("share/k3sup-rs/k3sup-rs-{arch}"))).unwrap();
    assert!(host_program("aarch64").contains("echo 1.0.0 aarch64"));
    assert_eq!(host_program("x86_64"), "1.0.0");
}

#[test]
fn picks_the_tarball_of_the_machine() {
    let fixture = Fixture::new();
    fixture.set_platform("Linux", "aarch64");
    fixture.install().unwrap();
    let program = fixture.path("home/.local/bin/k3sup-rs");
    assert_eq!(fixture.sh.cmd(program).read().unwrap(), "1.0.0 aarch64");
}

#[test]
fn installs_from_a_directory_into_a_prefix_with_spaces() {
    let fixture = Fixture::new();
    fixture.run(&["--from=release/", "--prefix", "my own tools"]).unwrap();
    fixture.assert_installed("my own tools", "1.0.0");
}

#[test]
fn reinstalls_and_upgrades_without_writing_into_the_old_program() {
    let fixture = Fixture::new();
    fixture.install().unwrap();
    fixture.install().unwrap();
    fixture.assert_installed("home/.local", "1.0.0");

    // Like a running process, the link keeps the old program's inode.
    fs::hard_link(fixture.path("home/.local/bin/k3sup-rs"), fixture.path("running")).unwrap();
    fixture.publish("1.1.0", 0);
    fixture.install().unwrap();
    fixture.assert_installed("home/.local", "1.1.0");
    assert!(fixture.sh.read_file("running").unwrap().contains("1.0.0"));
}

#[test]
fn neither_replaces_nor_shadows_an_installed_etcd() {
    let fixture = Fixture::new();
    fixture.sh.write_file("home/.local/bin/etcd", "upstream").unwrap();
    fixture.write_program("tools/etcdctl", "");
    fixture.install().unwrap();
    assert_eq!(fixture.sh.read_file("home/.local/bin/etcd").unwrap(), "upstream");
    assert!(!fixture.path("home/.local/bin/etcdctl").exists());
    assert!(fixture.path("home/.local/bin/etcdutl").exists());
}

#[test]
fn refuses_a_wrong_checksum_before_unpacking() {
    let fixture = Fixture::new();
    // If tar ran first, the error would be about unpacking.
    fixture.sh.write_file(format!("release/{TARBALL}"), "damaged").unwrap();
    fixture.assert_refused(&format!("the checksum of {TARBALL} is"));
}

#[test]
fn refuses_a_missing_or_ambiguous_checksum_entry() {
    let fixture = Fixture::new();
    let checksums = fixture.sh.read_file("release/SHA256SUMS").unwrap();
    let others: Vec<_> = checksums.lines().filter(|line| !line.ends_with(TARBALL)).collect();
    fixture.sh.write_file("release/SHA256SUMS", others.join("\n")).unwrap();
    fixture.assert_refused("lists no tarball for x86_64");

    let two_versions = checksums.replace("1.0.0", "0.9.0") + &checksums;
    fixture.sh.write_file("release/SHA256SUMS", two_versions).unwrap();
    fixture.assert_refused("lists several tarballs for x86_64");
}

#[test]
fn names_the_file_that_the_server_lacks() {
    let fixture = Fixture::new();
    for file in [TARBALL, "SHA256SUMS"] {
        fixture.sh.remove_path(format!("release/{file}")).unwrap();
        fixture.assert_refused(&format!("cannot download {}/{file}", fixture.url));
    }
}

#[test]
fn refuses_an_unsupported_machine() {
    let fixture = Fixture::new();
    fixture.set_platform("Linux", "riscv64");
    fixture.assert_refused("lists no tarball for riscv64");
    fixture.set_platform("FreeBSD", "x86_64");
    fixture.assert_refused("built for Linux and macOS, and this is FreeBSD");
}

#[test]
fn a_failed_upgrade_keeps_the_installed_version() {
    let fixture = Fixture::new();
    fixture.install().unwrap();
    fixture.publish("1.1.0", 1);
    fixture.assert_refused("does not run on this machine");

    // A file in place of a directory also stops root, unlike a missing permission.
    fixture.publish("1.2.0", 0);
    fixture.sh.remove_path("home/.local/share/k3sup-rs").unwrap();
    fixture.sh.write_file("home/.local/share/k3sup-rs", "").unwrap();
    fixture.assert_refused("cannot write");
}

#[test]
fn has_no_default_location() {
    let fixture = Fixture::new();
    for args in [&[][..], &["--from"]] {
        let error = fixture.run(args).unwrap_err();
        assert!(error.contains("the release's location is not set"), "{error}");
    }
}

#[test]
fn a_truncated_script_does_nothing() {
    let fixture = Fixture::new();
    let pipe = |script: &str| {
        let shell = fixture.shell().args(["-s", "--", "--from", &fixture.url]);
        shell.stdin(script).output().unwrap()
    };
    // The functions are only called in the last lines.
    for (end, _) in SCRIPT.trim_end().rmatch_indices('\n').take(20) {
        assert!(pipe(&SCRIPT[..end]).stdout.is_empty(), "the first {end} bytes ran");
    }
    assert_eq!(fixture.files("home"), [""; 0]);
    assert!(pipe(SCRIPT).status.success());
    fixture.assert_installed("home/.local", "1.0.0");
}

#[test]
fn the_published_copy_downloads_from_its_release() {
    let fixture = Fixture::new();
    let published = with_default_location(SCRIPT, &fixture.url).unwrap();
    fixture.sh.write_file("install.sh", published).unwrap();
    fixture.run(&[]).unwrap();
    fixture.assert_installed("home/.local", "1.0.0");

    for url in ["", "target/dist", &format!("{}/it's", fixture.url)] {
        assert!(with_default_location(SCRIPT, url).is_err(), "{url}");
    }
}
