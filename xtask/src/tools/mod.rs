//! Installs the external programs that the tests and the other tasks need.
//!
//! Debian packages go onto the system, and everything else into `target/`. Every installer is
//! idempotent, and returns at once if its tool is present.

mod apt;
mod cargo;
pub(crate) mod conda;
pub(crate) mod etcd;
mod etcd_client;
pub(crate) mod host_image;
pub(crate) mod kubernetes;
pub(crate) mod python;
mod release;
pub(crate) mod vm_image;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use xshell::{Shell, cmd};

pub(crate) use self::cargo::{cargo_deb, cargo_deny, cargo_nextest};
use crate::process::CmdExt;
use crate::workspace::target_dir;

/// Installs a tool and returns its location. Programs in `PATH` have none.
type Installer = fn(&Shell) -> Result<Option<PathBuf>>;

/// The tools of the full test suite.
const TEST_TOOLS: [(&str, Installer); 18] = [
    ("etcd-tools", |sh| etcd::install(sh).map(|clients| Some(clients.into()))),
    ("s3", |sh| s3_servers(sh).map(Some)),
    ("ssh-tools", |sh| ssh_tools(sh).map(|()| None)),
    ("trouble-tools", |sh| fault_injection_tools(sh).map(|()| None)),
    ("balancers", |sh| load_balancers(sh).map(|()| None)),
    ("clients", |sh| etcd_client_libraries(sh).map(Some)),
    ("postgresql", |sh| postgresql(sh).map(|()| None)),
    ("patroni", |sh| patroni(sh).map(Some)),
    ("ansible", |sh| ansible(sh).map(Some)),
    ("hosts", |sh| host_image::install_default(sh).map(Some)),
    ("etcd-client", |sh| etcd_client::install(sh).map(Some)),
    ("kubernetes", |sh| kubernetes::install(sh).map(Some)),
    ("kubernetes-hosts", |sh| kubernetes::install_hosts(sh).map(Some)),
    ("helm", |sh| kubernetes::install_helm(sh).map(Some)),
    ("restic", |sh| restic(sh).map(Some)),
    ("sops", |sh| sops(sh).map(Some)),
    ("last-release", |sh| release::install(sh).map(Some)),
    ("linters", |sh| {
        apt::provide(sh, &[("shellcheck", "shellcheck"), ("ruby", "ruby")]).map(|()| None)
    }),
];

/// The test tools that only tests in `.config/long-tests.txt` need.
const LONG_TEST_TOOLS: [&str; 3] = ["clients", "etcd-client", "patroni"];

/// The tools that only benchmarks and manual tests need.
const OPTIONAL_TOOLS: [(&str, Installer); 3] = [
    ("system-hosts", |sh| kubernetes::install_system_hosts(sh).map(Some)),
    ("ansible-bench", |sh| ansible_benchmark(sh).map(Some)),
    ("etcd-bench", |sh| etcd::install_newest(sh).map(Some)),
];

/// The release of Ansible that the tests and benchmarks compare with.
const ANSIBLE_CORE: &str = "ansible-core==2.19.15";

/// Returns the names of the test tools that CI needs before its first test.
pub(crate) fn for_ci() -> impl Iterator<Item = &'static str> {
    let names = TEST_TOOLS.into_iter().map(|(name, _)| name);
    names.filter(|name| !LONG_TEST_TOOLS.contains(name) && *name != "last-release")
}

/// Installs the named tools, or all test tools, and prints their locations.
pub(crate) fn install(sh: &Shell, names: &[String]) -> Result<()> {
    let all = || TEST_TOOLS.into_iter().chain(OPTIONAL_TOOLS);
    let find = |name: &String| {
        all().find(|(known, _)| known == name).with_context(|| {
            let known = all().map(|(known, _)| known).collect::<Vec<_>>().join(", ");
            format!("unknown tool `{name}`; the tools are {known}")
        })
    };
    let selected = match names {
        [] => TEST_TOOLS.to_vec(),
        _ => names.iter().map(find).collect::<Result<_>>()?,
    };
    for (name, installer) in selected {
        if let Some(location) = installer(sh).with_context(|| format!("cannot install {name}"))? {
            println!("{}", location.display());
        }
    }
    Ok(())
}

/// Installs cargo-zigbuild, Zig and `wheel`, and returns the directory of their programs.
pub(crate) fn packaging_tools(sh: &Shell) -> Result<PathBuf> {
    let requirements = ["cargo-zigbuild==0.24.0", "ziglang==0.17.0", "wheel==0.48.0"];
    python::venv(sh, &target_dir(sh, "dist-tools")?, &requirements)
}

/// Installs the programs of `cargo xtask lint` and `cargo xtask book`, and returns their directory.
///
/// They share one environment, because creating one takes longer than running them.
pub(crate) fn static_check_tools(sh: &Shell) -> Result<PathBuf> {
    let packages =
        ["actionlint=1.7.12", "shellcheck=0.11.0", "ruff=0.16.9", "mdbook=0.5.2", "lychee=0.23.0"];
    conda::provide(sh, &target_dir(sh, "check-tools")?, &packages)
}

/// Installs moto and, if micromamba is available, MinIO. Returns the path of moto's server.
fn s3_servers(sh: &Shell) -> Result<PathBuf> {
    let dir = target_dir(sh, "s3")?;
    let bin = python::venv(sh, &dir, &["moto[server,s3]==5.2.5"])?;
    if !dir.join("minio/bin/minio").exists() {
        if conda::is_available() {
            conda::install(sh, &dir.join("minio"), &["minio-server"])?;
        } else {
            eprintln!(
                "warning: MinIO is not installed, so its tests will fail; \
                 install micromamba, or set K3SUP_TEST_MINIO"
            );
        }
    }
    Ok(bin.join("moto_server"))
}

/// Installs the release of restic that hosts get, and returns its path. rclone serves its REST protocol.
fn restic(sh: &Shell) -> Result<PathBuf> {
    let prefix = target_dir(sh, "restic")?;
    let program = prefix.join("bin/restic");
    if !program.exists() || !prefix.join("bin/rclone").exists() {
        conda::install(sh, &prefix, &["restic=0.18.1", "rclone"])?;
    }
    Ok(program)
}

/// Installs SOPS and age, and returns the path of `sops`.
fn sops(sh: &Shell) -> Result<PathBuf> {
    let prefix = target_dir(sh, "sops")?;
    let program = prefix.join("bin/sops");
    if !program.exists() {
        conda::install(sh, &prefix, &["go-sops=3.13.1", "age"])?;
    }
    Ok(program)
}

/// Installs the real OpenSSH, sudo and doas.
fn ssh_tools(sh: &Shell) -> Result<()> {
    let programs = [
        ("/usr/sbin/sshd", "openssh-server"),
        ("ssh", "openssh-client"),
        ("sudo", "sudo"),
        ("doas", "opendoas"),
    ];
    apt::provide(sh, &programs)
}

/// Installs strace (records disk writes), faketime (skews clocks) and Chromium (renders the report
/// of the linearizability test).
fn fault_injection_tools(sh: &Shell) -> Result<()> {
    let programs = [("strace", "strace"), ("faketime", "faketime"), ("chromium", "chromium")];
    apt::provide(sh, &programs)
}

/// Installs the programs that validate and run the generated configuration files.
fn load_balancers(sh: &Shell) -> Result<()> {
    let services = ["haproxy", "keepalived", "nginx"];
    let missing =
        apt::missing(sh, &[&services[..], &["libnginx-mod-stream", "cloud-init"]].concat());
    apt::install(sh, &missing)?;
    // Debian starts a service when it is installed, but the tests only need the programs.
    if Path::new("/run/systemd/system").is_dir() {
        for service in services.iter().filter(|service| missing.contains(service)) {
            if let Err(error) = cmd!(sh, "systemctl disable --now {service}").run_to_stderr() {
                eprintln!("warning: {error}");
            }
        }
    }
    Ok(())
}

/// Installs etcd client libraries for Python and Node.js, and returns their common directory.
fn etcd_client_libraries(sh: &Shell) -> Result<PathBuf> {
    const GRPCIO: &str = "grpcio==1.85.1";
    const NODE_ETCD3: &str = "1.1.2";

    let dir = target_dir(sh, "clients")?;
    // The generated code of `etcd3` only works with an old protobuf, so it has its own environment.
    python::venv(sh, &dir.join("etcd3"), &["etcd3==0.12.0", "protobuf==3.20.3", GRPCIO])?;
    let current = ["etcd-sdk-python==0.0.7", "protobuf==7.36.2", GRPCIO, "etcd3gw==2.7.0"];
    python::venv(sh, &dir.join("python"), &current)?;

    require_node(sh)?;
    let manifest = sh.read_file(dir.join("node/node_modules/etcd3/package.json"));
    if !jzon::parse(&manifest.unwrap_or_default()).is_ok_and(|json| json["version"] == NODE_ETCD3) {
        cmd!(sh, "npm install --prefix {dir}/node --silent --no-audit --no-fund --ignore-scripts")
            .arg(format!("etcd3@{NODE_ETCD3}"))
            .run_to_stderr()?;
    }
    Ok(dir)
}

/// Debian's package of Node.js is too old, so the user installs it.
fn require_node(sh: &Shell) -> Result<()> {
    const OLDEST: u32 = 26;

    let major = cmd!(sh, "node --print parseInt(process.versions.node)").read();
    let is_current = major.is_ok_and(|major| major.parse().is_ok_and(|it: u32| it >= OLDEST));
    ensure!(is_current, "the tests of etcd's clients need Node.js {OLDEST} or later in PATH");
    Ok(())
}

/// Installs PostgreSQL's server and clients.
fn postgresql(sh: &Shell) -> Result<()> {
    let versions = sh.read_dir("/usr/lib/postgresql").unwrap_or_default();
    if !versions.iter().any(|version| version.join("bin/initdb").exists()) {
        apt::install(sh, &["postgresql"])?;
    }
    apt::provide(sh, &[("psql", "postgresql-client")])
}

/// Installs Patroni and its database server, and returns Patroni's Python interpreter.
fn patroni(sh: &Shell) -> Result<PathBuf> {
    postgresql(sh)?;
    let requirements = ["patroni[etcd3]==4.1.5", "psycopg2-binary==2.9.13"];
    Ok(python::venv(sh, &target_dir(sh, "patroni")?, &requirements)?.join("python"))
}

/// Installs ansible-core, and returns the directory of its programs.
///
/// The audit reads the documentation of collections. They are installed apart, so that the other
/// tests show what works with ansible-core alone.
fn ansible(sh: &Shell) -> Result<PathBuf> {
    // Some cases run these on the host.
    apt::provide(sh, &[("unzip", "unzip"), ("file", "file"), ("lsattr", "e2fsprogs")])?;
    // A test of `apt` signs a repository.
    apt::provide(sh, &[("gpg", "gpg"), ("gpg-agent", "gpg-agent")])?;
    let bin = python::venv(sh, &target_dir(sh, "ansible")?, &[ANSIBLE_CORE])?;
    let collections = target_dir(sh, "ansible-collections")?;
    if !collections.join("ansible_collections").exists() {
        cmd!(sh, "{bin}/python -m pip install --quiet --disable-pip-version-check --no-deps")
            .args(["--no-compile", "ansible==12.3.0", "--target"])
            .arg(collections)
            .run_to_stderr()?;
    }
    Ok(bin)
}

/// Installs the peers of `benches/ansible`, and returns the image of its hosts.
fn ansible_benchmark(sh: &Shell) -> Result<PathBuf> {
    let peers = [ANSIBLE_CORE, "mitogen==0.3.54", "pyinfra==3.10.0"];
    python::venv(sh, &target_dir(sh, "ansible-bench")?, &peers)?;
    // Some of the built-in modules are in collections there.
    ansible(sh)?;
    apt::provide(sh, &[("wirefilter", "vde2"), ("rsync", "rsync"), ("time", "time")])?;
    let packages = ["python3", "python3-apt", "cron", "git", "kmod", "rsync", "ufw"];
    let image = host_image::install(sh, "bench-hosts", &packages.map(str::to_owned))?;
    host_image::cache_packages(sh, &image, &["nginx", "logrotate"])?;
    Ok(image)
}
