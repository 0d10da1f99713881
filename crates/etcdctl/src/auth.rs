//! Authentication commands: `auth enable|disable|status`.

use clap::Subcommand;
use k3sup_rs_core::error::Failure;
use k3sup_rs_store::rpc::client::Client;
use k3sup_rs_store::rpc::errors::ApiError;
use k3sup_rs_store::rpc::pb::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest,
    AuthUserGrantRoleRequest,
};

use super::connection::Connection;
use super::printer::ResponsePrinter;
use crate::output;

/// The name of the superuser and of its role.
const ROOT: &str = "root";

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Enable authentication; the user `root` must exist and is granted the role `root`
    Enable,
    /// Disable authentication
    Disable,
    /// Print whether authentication is enabled
    Status,
}

pub(super) async fn run(
    connection: &Connection,
    printer: ResponsePrinter,
    command: Command,
) -> Result<(), Failure> {
    let mut client = connection.client()?;
    match command {
        Command::Enable => {
            enable(connection, &mut client).await?;
            output::line("Authentication Enabled")
        }
        Command::Disable => {
            connection.request(client.auth.auth_disable(AuthDisableRequest {})).await?;
            output::line("Authentication Disabled")
        }
        Command::Status => {
            let response =
                connection.request(client.auth.auth_status(AuthStatusRequest {})).await?;
            let (enabled, revision) = (response.enabled, response.auth_revision);
            let text = format!("Authentication Status: {enabled}\nAuthRevision: {revision}");
            printer.print_or_message(&response, &text)
        }
    }
}

/// Enables authentication, first granting the `root` role to the user `root` if needed.
async fn enable(connection: &Connection, client: &mut Client) -> Result<(), Failure> {
    let auth = &mut client.auth;
    match connection.request(auth.auth_enable(AuthEnableRequest {})).await {
        Err(failure) if failure.message == ApiError::ROOT_ROLE_NOT_GRANTED.text() => {}
        result => return result.map(drop),
    }
    let role = AuthRoleAddRequest { name: ROOT.to_owned() };
    connection.request(auth.role_add(role)).await?;
    let grant = AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
    connection.request(auth.user_grant_role(grant)).await?;
    connection.request(auth.auth_enable(AuthEnableRequest {})).await.map(drop)
}
