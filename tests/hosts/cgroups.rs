//! A separate cgroup for each machine.
//!
//! A systemd-nspawn that is not registered with the outer systemd stays in the cgroup in which it
//! was started. If machines shared one, each systemd would create child groups such as
//! `system.slice/ssh.service` and remove them when empty, which occasionally keeps another
//! machine's service from starting. The same applies to kubelets and their `kubepods`.

use std::fs;
use std::path::{Path, PathBuf};

/// The mount point of cgroup v2, or the directory with those of v1.
const TOP: &str = "/sys/fs/cgroup";

/// On cgroup v2, the group to which the tests move, beside those of their machines.
const TESTS: &str = "k3sup-tests";

/// The controllers without which a kubelet does not start.
const KUBELET_CONTROLLERS: &str = "+cpu +cpuset +memory +pids";

/// A cgroup in each hierarchy, removed when dropped.
pub struct Group(Vec<PathBuf>);

impl Group {
    /// Creates a cgroup below that of this process, in which a kubelet can run if `runs_pods`.
    pub fn new(name: &str, runs_pods: bool) -> Self {
        let own = fs::read_to_string("/proc/self/cgroup").expect("control groups");
        let made = own.lines().filter_map(|line| {
            let (mount, own) = hierarchy(line)?;
            let is_v2 = mount == Path::new(TOP);
            let mut parent = mount.join(own.trim_start_matches('/'));
            if parent.ends_with(TESTS) {
                parent.pop();
            }
            if is_v2 && runs_pods {
                delegate_controllers(&parent);
            }
            let path = parent.join(name);
            // The cgroup already exists if the machine is rebooting.
            fs::create_dir_all(&path).expect("a control group");
            // On v1, a process cannot join a cpuset that has no CPUs or memory nodes.
            for file in ["cpuset.cpus", "cpuset.mems"] {
                if !is_v2 && let Ok(all) = fs::read(parent.join(file)) {
                    fs::write(path.join(file), all).expect("processors");
                }
            }
            Some(path)
        });
        Self(made.collect())
    }

    /// Returns the files to which a process writes its PID to join the cgroup.
    pub fn procs_files(&self) -> impl Iterator<Item = PathBuf> {
        self.0.iter().map(|path| path.join("cgroup.procs"))
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.0.iter().for_each(|path| remove(path));
    }
}

/// Passes the kubelet's controllers on to the children of a v2 cgroup. The kernel allows that only
/// in a cgroup without processes, so they move to a child first.
fn delegate_controllers(group: &Path) {
    let tests = group.join(TESTS);
    fs::create_dir_all(&tests).expect("a control group");
    // A process may start another one before it has moved.
    while let Err(error) = fs::write(group.join("cgroup.subtree_control"), KUBELET_CONTROLLERS) {
        let processes = fs::read_to_string(group.join("cgroup.procs")).expect("a control group");
        let is_busy = error.kind() == std::io::ErrorKind::ResourceBusy;
        // A process of another PID namespace is listed as 0, and cannot be moved.
        assert!(
            is_busy && !processes.lines().any(|process| process == "0"),
            "cannot enable {KUBELET_CONTROLLERS} in {}: {error}; start the tests with \
             `systemd-run --scope -p Delegate=yes`",
            group.display()
        );
        for process in processes.lines() {
            // The process may have ended.
            let _ = fs::write(tests.join("cgroup.procs"), process);
        }
    }
}

/// Parses a line of `/proc/self/cgroup` into the hierarchy's mount point and the process's cgroup.
fn hierarchy(line: &str) -> Option<(PathBuf, &str)> {
    let (_, rest) = line.split_once(':')?;
    let (controllers, own) = rest.split_once(':')?;
    let top = Path::new(TOP);
    let mount = match controllers {
        "" if top.join("cgroup.procs").exists() => top.to_owned(),
        "" => top.join("unified"),
        named => top.join(named.trim_start_matches("name=")),
    };
    mount.is_dir().then_some((mount, own))
}

/// Removes cgroups depth-first. One that still contains an exiting process remains.
fn remove(group: &Path) {
    for entry in fs::read_dir(group).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove(&entry.path());
        }
    }
    let _ = fs::remove_dir(group);
}
