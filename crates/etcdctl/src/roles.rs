//! Role commands: `role add|delete|get|list|grant-permission|revoke-permission`.

use bytes::Bytes;
use clap::{Subcommand, ValueEnum};
use k3sup_rs_core::error::Failure;
use k3sup_rs_store::rpc::client::Client;
use k3sup_rs_store::rpc::pb::authpb::Permission;
use k3sup_rs_store::rpc::pb::authpb::permission::Type;
use k3sup_rs_store::rpc::pb::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
    AuthRoleListRequest, AuthRoleRevokePermissionRequest,
};

use super::connection::Connection;
use super::keys::{Keys, prefix_range_end};
use super::printer::ResponsePrinter;
use crate::output;

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Add a role
    Add {
        /// Role name
        role: String,
    },
    /// Delete a role
    Delete {
        /// Role name
        role: String,
    },
    /// Print the permissions of a role
    Get {
        /// Role name
        role: String,
    },
    /// List the roles
    List,
    /// Grant a role access to a key or range
    GrantPermission {
        /// Role name
        role: String,
        /// Type of access
        #[arg(value_enum, ignore_case = true)]
        permission: PermissionKind,
        #[command(flatten)]
        keys: Keys,
    },
    /// Revoke a role's access to a key or range, specified as it was granted
    RevokePermission {
        /// Role name
        role: String,
        #[command(flatten)]
        keys: Keys,
    },
}

/// The type of access that a permission grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum PermissionKind {
    /// Read access
    Read,
    /// Write access
    Write,
    /// Read and write access
    Readwrite,
}

impl From<PermissionKind> for Type {
    fn from(kind: PermissionKind) -> Self {
        match kind {
            PermissionKind::Read => Self::Read,
            PermissionKind::Write => Self::Write,
            PermissionKind::Readwrite => Self::Readwrite,
        }
    }
}

pub(super) async fn run(
    connection: &Connection,
    printer: ResponsePrinter,
    command: Command,
) -> Result<(), Failure> {
    let mut client = connection.client()?;
    let auth = &mut client.auth;
    match command {
        Command::Add { role } => {
            let message = format!("Role {role} created");
            let request = AuthRoleAddRequest { name: role };
            printer.print_or_message(&connection.request(auth.role_add(request)).await?, &message)
        }
        Command::Delete { role } => {
            let message = format!("Role {role} deleted");
            let request = AuthRoleDeleteRequest { role };
            printer
                .print_or_message(&connection.request(auth.role_delete(request)).await?, &message)
        }
        Command::Get { role } => get(connection, &mut client, printer, role).await,
        Command::List => {
            let response = connection.request(auth.role_list(AuthRoleListRequest {})).await?;
            printer.print_names(&response, &response.roles)
        }
        Command::GrantPermission { role, permission, keys } => {
            let message = format!("Role {role} updated");
            let (key, range_end) = permission_range(keys);
            let perm = Permission { perm_type: Type::from(permission).into(), key, range_end };
            let request = AuthRoleGrantPermissionRequest { name: role, perm: Some(perm) };
            printer.print_or_message(
                &connection.request(auth.role_grant_permission(request)).await?,
                &message,
            )
        }
        Command::RevokePermission { role, keys } => {
            let key_arg = keys.key().to_owned();
            let (key, range_end) = permission_range(keys);
            let message = revoked_message(&role, &key_arg, &range_end);
            let request = AuthRoleRevokePermissionRequest { role, key, range_end };
            printer.print_or_message(
                &connection.request(auth.role_revoke_permission(request)).await?,
                &message,
            )
        }
    }
}

/// Prints the permissions of `role`.
pub(super) async fn get(
    connection: &Connection,
    client: &mut Client,
    printer: ResponsePrinter,
    role: String,
) -> Result<(), Failure> {
    let head = format!("Role {role}");
    let response = connection.request(client.auth.role_get(AuthRoleGetRequest { role })).await?;
    if printer.print_structured(&response)? {
        return Ok(());
    }
    output::line(&head)?;
    for (title, kind) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
        output::line(title)?;
        let allows_access = |permission: &&Permission| {
            permission.perm_type() == kind || permission.perm_type() == Type::Readwrite
        };
        let mut lines = response.perm.iter().filter(allows_access).map(format_range);
        lines.try_for_each(|line| output::write_all(&line))?;
    }
    Ok(())
}

/// Returns the key range for a permission, whose start key is never empty.
fn permission_range(keys: Keys) -> (Bytes, Bytes) {
    let (key, end) = keys.range();
    if key.is_empty() { (Bytes::from_static(b"\0"), Bytes::new()) } else { (key, end) }
}

/// Formats a permission's key range as a line of raw bytes.
fn format_range(permission: &Permission) -> Vec<u8> {
    let (key, end): (&[u8], &[u8]) = (&permission.key, &permission.range_end);
    let mut line = vec![b"\t".as_slice()];
    match end {
        [] => line.push(key),
        [0] => line.extend([b"[", key, b", <open ended>"]),
        _ => line.extend([b"[", key, b", ", end, b")"]),
    }
    if !end.is_empty() && prefix_range_end(key) == end {
        line.extend([b" (prefix ", key, b")"]);
    }
    line.push(b"\n");
    line.concat()
}

/// Returns the confirmation message for a revoked permission.
fn revoked_message(role: &str, key: &str, end: &[u8]) -> String {
    match end {
        [] => format!("Permission of key {key} is revoked from role {role}"),
        [0] => format!("Permission of range [{key}, <open ended> is revoked from role {role}"),
        _ => {
            let end = String::from_utf8_lossy(end);
            format!("Permission of range [{key}, {end}) is revoked from role {role}")
        }
    }
}
