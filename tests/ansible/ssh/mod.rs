//! The SSH transport, tested against lab hosts and against OpenSSH.

mod commands;
mod connections;
mod logins;
mod openssh;
mod privilege_escalation;
mod sessions;
