//! The SSH transport, tested against lab hosts and against OpenSSH.

mod connections;
mod logins;
mod openssh;
mod privilege_escalation;
mod sessions;
