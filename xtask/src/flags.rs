//! The command line.

#![allow(unreachable_pub, reason = "xflags generates public types")]

use std::ffi::OsString;
use std::path::PathBuf;

xflags::xflags! {
    /// Development tasks of k3sup-rs.
    cmd xtask {
        /// Run rustfmt and Clippy.
        cmd check {}

        /// Check the workflows with actionlint, the install script with ShellCheck, and Python files with Ruff.
        cmd lint {}

        /// Build the manual in target/book, and check its internal links.
        cmd book {}

        /// Install the test tools and run all tests. Needs root.
        cmd test {
            /// Run the randomised tests much longer, and the tests with `soak_` in their name.
            optional --soak
        }

        /// Upgrade a cluster of the last release, and open its backups. Needs root.
        cmd test-upgrade {}

        /// Run random sequences of faults and operations on a cluster, and check it after each step.
        cmd chaos {
            /// One of lab (the default), hosts, pods and k3s. All but the first need root.
            optional --on kind: String
            /// The K3s binary for `--on k3s`, as for `cargo xtask k3s`.
            optional --k3s binary: PathBuf
            /// 3 (the default) or 1. There is always one agent.
            optional --servers count: String
            /// The steps of each job. Default: 100, or no limit with --hours.
            optional --steps count: String
            /// Start no further step after this time, such as 0.5.
            optional --hours hours: String
            /// The seed of the first job. Default: a random one.
            optional --seed number: String
            /// The number of clusters to run in parallel, with consecutive seeds.
            optional --jobs count: String
            /// Use only these faults and operations, separated by commas.
            optional --only kinds: String
            /// Leave these out.
            optional --skip kinds: String
            /// Run these steps, as a failure prints them.
            optional --replay steps: String
            /// Inject each kind of fault once instead.
            optional --table
            /// The program to test. Default: the debug build.
            optional --program path: PathBuf
            /// How long to wait for an expected state. Default: 300.
            optional --timeout seconds: String
        }

        /// Run the tests that need a real K3s. Needs root.
        cmd k3s {
            /// The release to test. Its install.sh and air-gap images must be beside it.
            required binary: PathBuf
            /// The same for a release of the previous minor version, to upgrade from.
            required --older binary: PathBuf
            /// Also adopt a cluster that this checkout of k3s-ansible has made.
            optional --k3s-ansible dir: PathBuf
            /// Run only the tests whose names contain this, such as k3s_with_split_roles.
            optional --only name: String
            /// The program to test. Default: the result of `cargo xtask install`.
            optional --program path: PathBuf
        }

        /// Run the tests that need a virtual machine. Needs root.
        cmd vm {
            /// Also test the containerd 2 whose programs are in this directory.
            optional --containerd dir: PathBuf
            /// Test this K3s binary instead of the built-in node. It has its release's files beside it.
            optional --k3s binary: PathBuf
            /// Run only the tests whose names start with this, such as manual_pods or clock.
            optional --only name: String
            /// The program to test. Default: the result of `cargo xtask install`.
            optional --program path: PathBuf
        }

        /// Run the pipeline of `.ci/run`. Needs root.
        cmd ci {}

        /// Lint the doc comments.
        cmd doc {}

        /// Check the dependencies' licences, sources and bans with cargo-deny.
        cmd deny {}

        /// Install test tools and print their locations.
        cmd tools {
            /// Default: all. One of etcd-tools, s3, ssh-tools, trouble-tools, balancers, clients,
            /// patroni, ansible, hosts, etcd-client, kubernetes, kubernetes-hosts, helm, restic, sops,
            /// postgresql, last-release, linters. Only by name: system-hosts, ansible-bench, etcd-bench.
            repeated name: String
        }

        /// Build a root file system for test hosts with more packages, and print its path.
        cmd host-image {
            /// The directory in target/, such as k3s-hosts.
            required name: String
            /// Additional Debian packages.
            repeated package: String
        }

        /// Install an optimised build into target/installed, and print its path.
        cmd install {}

        /// Build, check and package the static binaries in target/dist.
        cmd dist {
            /// As `uname -m` prints it. Default: x86_64 and aarch64.
            repeated arch: String
            /// Skip link-time optimisation and most compression.
            optional --quick
            /// Copy the programs into this directory, and build no packages.
            optional --bin-dir dir: PathBuf
        }

        /// Check a tag against the version in Cargo.toml, and build its release in target/dist.
        cmd release {
            /// The tag, such as v1.2.3.
            required tag: String
            /// Where the files will be published. The install script downloads from there.
            required --url url: String
        }

        /// Start the binaries of target/dist in an empty root directory, and time them.
        cmd dist-check {
            /// Default: x86_64 and aarch64.
            repeated arch: String
        }

        /// Package the binaries of target/dist again.
        cmd package {
            /// Default: x86_64 and aarch64.
            repeated arch: String
            /// Skip most compression.
            optional --quick
        }

        /// Install each package of target/dist and start a lab with it. Needs root.
        cmd try-packages {
            /// Also try the result of `cargo xtask install`.
            optional --cargo-install
        }

        /// Download a K3s release, and run up, a snapshot, a restore and reset with it.
        cmd try-k3s {
            /// A release such as v1.36.3+k3s1, or a channel such as v1.36 or stable.
            required release: String
            /// A disposable machine without K3s, as [USER@]ADDRESS[:PORT].
            required --host host: String
            /// The program to test. Default: the result of `cargo xtask install`.
            optional --program path: PathBuf
            /// Passed to each command, such as k3s_artifact_url=URL. Paths must be absolute.
            repeated -e, --extra-vars vars: String
        }

        /// Check that the archives for crates.io contain every compiled file.
        cmd crates {}

        /// Generate the schemas with which snapshots of Kubernetes are decoded.
        cmd schemas {
            /// The absolute path of a clone of github.com/kubernetes/api.
            required api: PathBuf
            /// The same for github.com/kubernetes/apimachinery.
            required apimachinery: PathBuf
        }

        /// Run cargo-zigbuild for another target.
        cmd cross {
            /// A target triple, such as aarch64-apple-darwin.
            required target: String
            /// The subcommand, such as check. Put `--` before flags.
            repeated args: OsString
        }
    }
}
