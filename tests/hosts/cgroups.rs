//! A separate cgroup for each machine.
//!
//! A systemd-nspawn that is not registered with the outer systemd stays in the cgroup in which it
//! was started. If machines shared one, each systemd would create child groups such as
//! `system.slice/ssh.service` and remove them when empty, which occasionally keeps another
//! machine's service from starting. The same applies to kubelets and their `kubepods`.

use std::fs;
use std::path::{Path, PathBuf};

/// A cgroup in each hierarchy, removed when dropped.
pub struct Group(Vec<PathBuf>);

impl Group {
    /// Creates a cgroup below that of this process.
    pub fn new(name: &str) -> Self {
        let own = fs::read_to_string("/proc/self/cgroup").expect("control groups");
        let made = own.lines().filter_map(|line| {
            let (mount, own) = hierarchy(line)?;
            let path = mount.join(own.trim_start_matches('/')).join(name);
            // The cgroup already exists if the machine is rebooting.
            fs::create_dir_all(&path).expect("a control group");
            // A process cannot join a cpuset that has no CPUs or memory nodes.
            for file in ["cpuset.cpus", "cpuset.mems"] {
                let all = path.parent().map(|above| above.join(file));
                if let Some(all) = all.and_then(|all| fs::read(all).ok()) {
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

/// Parses a line of `/proc/self/cgroup` into the hierarchy's mount point and the process's cgroup.
fn hierarchy(line: &str) -> Option<(PathBuf, &str)> {
    let (_, rest) = line.split_once(':')?;
    let (controllers, own) = rest.split_once(':')?;
    let top = Path::new("/sys/fs/cgroup");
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
