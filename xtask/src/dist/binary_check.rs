//! Checks that a static binary starts in an otherwise empty root directory, and times its start.

use std::fs::File;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use xshell::{Cmd, Shell, cmd};

use super::Binaries;
use crate::process::{self, CmdExt, which};
use crate::workspace::PRODUCT;

/// A loopback address outside the subnets that the tests allocate.
const ADDRESS: &str = "127.78.91.1";
const PORT: u16 = 6443;
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Checks each binary. `quick` starts it once instead of taking the median of several starts.
pub(crate) fn run(sh: &Shell, all: &[Binaries], quick: bool) -> Result<()> {
    let (version_runs, server_runs) = if quick { (1, 1) } else { (21, 5) };
    for Binaries { arch, program, .. } in all {
        let name = program.display();
        ensure!(is_static(sh, program)?, "{name} is not statically linked");
        let qemu = emulator(arch);
        if arch != std::env::consts::ARCH && qemu.is_none() {
            eprintln!("warning: {name} was not started; install qemu-user-static to run it");
            continue;
        }
        let sandbox = Sandbox::new(sh, program, qemu)?;
        let version = median(version_runs, || sandbox.time_version())?;
        let server = median(server_runs, || sandbox.time_server())?;
        println!(
            "{name}: static, {} MiB; version in {version:.1?}, first response in {server:.1?}",
            program.metadata()?.len() >> 20
        );
    }
    Ok(())
}

/// Returns QEMU's user-mode emulator for a foreign architecture, if it is installed.
pub(super) fn emulator(arch: &str) -> Option<PathBuf> {
    if arch == std::env::consts::ARCH {
        return None;
    }
    which(&format!("qemu-{arch}-static")).or_else(|| which(&format!("qemu-{arch}")))
}

fn is_static(sh: &Shell, binary: &Path) -> Result<bool> {
    let headers = cmd!(sh, "readelf --wide --program-headers --dynamic {binary}").read()?;
    Ok(!headers.contains("INTERP") && !headers.contains("NEEDED"))
}

fn median(runs: usize, measure: impl Fn() -> Result<Duration>) -> Result<Duration> {
    let mut times = (0..runs).map(|_| measure()).collect::<Result<Vec<_>>>()?;
    times.sort();
    times.get(runs / 2).copied().context("nothing was measured")
}

/// A temporary directory that contains only the binary and, if needed, its emulator.
struct Sandbox<'a> {
    sh: &'a Shell,
    dir: xshell::TempDir,
    /// The path of `dir` as the binary sees it.
    inner_root: PathBuf,
    /// The command line that starts the binary.
    launcher: Vec<PathBuf>,
}

impl<'a> Sandbox<'a> {
    fn new(sh: &'a Shell, binary: &Path, qemu: Option<PathBuf>) -> Result<Self> {
        let dir = sh.create_temp_dir()?;
        let root = dir.path().to_owned();
        sh.copy_file(binary, root.join(PRODUCT))?;
        let mut launcher = Vec::new();
        let inner_root = match qemu {
            // A dynamically linked emulator cannot start in an empty root directory.
            Some(qemu) if !is_static(sh, &qemu)? => {
                launcher.push(qemu);
                root
            }
            qemu => {
                if !process::is_root(sh)? {
                    launcher.extend(["unshare".into(), "--map-root-user".into()]);
                }
                launcher.extend(["chroot".into(), root.clone()]);
                if let Some(qemu) = qemu {
                    sh.copy_file(qemu, root.join("qemu"))?;
                    launcher.push("/qemu".into());
                }
                PathBuf::from("/")
            }
        };
        launcher.push(inner_root.join(PRODUCT));
        Ok(Self { sh, dir, inner_root, launcher })
    }

    fn command(&self) -> Result<Cmd<'a>> {
        let (program, args) = self.launcher.split_first().context("the launcher is empty")?;
        Ok(self.sh.cmd(program).args(args))
    }

    fn time_version(&self) -> Result<Duration> {
        let started_at = Instant::now();
        let output = self.command()?.arg("version").read()?;
        ensure!(output.starts_with("k3sup-rs "), "unexpected output of `version`: {output}");
        Ok(started_at.elapsed())
    }

    /// Starts a server on an empty data directory, and measures the time to its first response.
    fn time_server(&self) -> Result<Duration> {
        let outside = self.dir.path().join("server");
        let inside = self.inner_root.join("server");
        self.sh.remove_path(&outside)?;
        self.sh.write_file(outside.join("empty.yaml"), "")?;
        let log_path = outside.join("log");
        let log = File::create(&log_path)?;
        let server = self
            .command()?
            .args(["server", "--cluster-init", "--node-name", "one"])
            .args(["--bind-address", ADDRESS, "--node-ip", ADDRESS])
            .args([Path::new("--data-dir"), &inside.join("data")])
            .args([Path::new("--config"), &inside.join("empty.yaml")])
            .args([Path::new("--write-kubeconfig"), &inside.join("bundle.yaml")]);

        let started_at = Instant::now();
        let mut server = Command::from(server)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let result = self.wait_for_response(&mut server, started_at).map(|()| started_at.elapsed());
        server.kill()?;
        server.wait()?;
        result.with_context(|| self.sh.read_file(log_path).unwrap_or_default())
    }

    fn wait_for_response(&self, server: &mut Child, started_at: Instant) -> Result<()> {
        let url = format!("https://{ADDRESS}:{PORT}/ping");
        // The server has just created its own CA, so its certificate cannot be verified.
        let ping = || cmd!(self.sh, "curl --insecure --http1.1 --noproxy * --max-time 60 {url}");
        ensure!(which("curl").is_some(), "curl is not installed");
        while started_at.elapsed() < START_TIMEOUT {
            if let Some(status) = server.try_wait()? {
                bail!("the server exited ({status})");
            }
            if TcpStream::connect((ADDRESS, PORT)).is_ok() && ping().succeeds() {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        bail!("the server did not respond within {START_TIMEOUT:?}")
    }
}
