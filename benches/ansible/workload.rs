//! The configurations that the tools apply.

use std::path::{Path, PathBuf};

/// A folder with a playbook, `site.yml`, and the equivalent pyinfra deploy, `deploy.py`.
pub struct Workload {
    /// The name of the folder.
    pub name: &'static str,
    /// The service that the workload runs.
    pub service: &'static str,
    /// The paths that the workload manages, separated by spaces.
    pub paths: &'static str,
    /// A script that undoes the workload on a host.
    pub undo: &'static str,
}

/// Twenty short tasks: directories, files, templates, a command and a service.
pub const NOTES: Workload = Workload {
    name: "notes",
    service: "notes",
    paths: "/etc/notes /srv/notes /var/log/notes /usr/local/bin/notes /etc/motd \
            /etc/systemd/system/notes.service",
    undo: "systemctl disable --now -q notes.service
           rm -rf /etc/notes /srv/notes /var/log/notes /usr/local/bin/notes \
           /etc/systemd/system/notes.service
           : >/etc/motd; systemctl daemon-reload; systemctl reset-failed -q notes.service",
};

/// A role that installs and configures nginx. The packages are in the hosts' apt cache.
pub const NGINX: Workload = Workload {
    name: "nginx",
    service: "nginx",
    paths: "/etc/nginx /var/www /usr/sbin/nginx /usr/sbin/logrotate",
    undo: "apt-get purge --autoremove -qy nginx nginx-common logrotate; userdel deploy
           rm -rf /etc/nginx /var/www; systemctl reset-failed -q nginx.service",
};

impl Workload {
    /// Returns the workload's folder.
    pub fn directory(&self) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("benches/ansible").join(self.name)
    }

    /// Returns a script that prints the managed state, which must be the same for every tool.
    pub fn state_script(&self) -> String {
        let Self { paths, service, .. } = self;
        format!(
            "find {paths} -printf '%M %u %g %p %l\\n' | sort
             find {paths} -type f -exec sha256sum {{}} + | sort
             systemctl is-enabled {service} && systemctl is-active {service}"
        )
    }

    /// Returns a script whose output changes if a file is written or the service is restarted.
    pub fn activity_script(&self) -> String {
        let Self { paths, service, .. } = self;
        format!("find {paths} -printf '%T@ %p\\n' | sort; systemctl show -p InvocationID {service}")
    }
}
