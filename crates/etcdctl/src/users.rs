//! User commands: `user add|delete|get|list|passwd|grant-role|revoke-role`.

use clap::{ArgAction, Subcommand};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_store::rpc::pb::authpb::UserAddOptions;
use k3sup_rs_store::rpc::pb::etcdserverpb::{
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
};

use super::connection::Connection;
use super::printer::ResponsePrinter;
use super::{passwords, roles};
use crate::output;

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Add a user
    Add(Add),
    /// Delete a user
    Delete {
        /// User name
        name: String,
    },
    /// Print the roles of a user
    Get {
        /// User name
        name: String,
        /// Also print the permissions of each role
        #[arg(long)]
        detail: bool,
    },
    /// List the users
    List,
    /// Change the password of a user
    Passwd {
        /// User name
        name: String,
        #[command(flatten)]
        password_args: NewPasswordArgs,
    },
    /// Grant a role to a user
    GrantRole {
        /// User name
        name: String,
        /// Role name
        role: String,
    },
    /// Revoke a role from a user
    RevokeRole {
        /// User name
        name: String,
        /// Role name
        role: String,
    },
}

/// The source of a new password.
#[derive(Debug, clap::Args)]
pub(super) struct NewPasswordArgs {
    /// Prompt for the password; with =false, read it from a line of standard input
    #[arg(
        long,
        action = ArgAction::Set,
        num_args = 0..=1,
        require_equals = true,
        default_value_t = true,
        default_missing_value = "true",
        value_name = "BOOL"
    )]
    interactive: bool,
}

impl NewPasswordArgs {
    /// Reads the new password.
    fn password(&self, user: &str) -> Result<Secret, Failure> {
        if self.interactive { passwords::prompt_new(user) } else { passwords::read_from_stdin() }
    }
}

/// Arguments of `user add`.
#[derive(Debug, clap::Args)]
pub(super) struct Add {
    /// User name, optionally with the password, which is then visible to other users of this host
    #[arg(value_name = "NAME[:PASSWORD]")]
    name: Secret,

    #[command(flatten)]
    password_args: NewPasswordArgs,

    /// Password of the new user; visible to other users of this host
    #[arg(long, value_name = "PASSWORD")]
    new_user_password: Option<Secret>,

    /// Create the user without a password, for certificate authentication only
    #[arg(long)]
    no_password: bool,
}

impl Add {
    /// Builds the request, prompting for the password if none was given.
    fn request(self) -> Result<AuthUserAddRequest, Failure> {
        let argument = self.name.expose();
        let with_name = |password: Secret| (argument.to_owned(), password);
        let (name, password) = if self.no_password {
            with_name(Secret::default())
        } else if let Some(password) =
            self.new_user_password.filter(|argument| !argument.is_empty())
        {
            with_name(password)
        } else if let Some((name, password)) = argument.split_once(':') {
            if name.is_empty() {
                let why = "empty user name is not allowed";
                return Err(Failure::new(ExitCode::BadInput, why));
            }
            (name.to_owned(), password.into())
        } else {
            with_name(self.password_args.password(argument)?)
        };
        Ok(AuthUserAddRequest {
            name,
            password: password.expose().to_owned(),
            options: Some(UserAddOptions { no_password: self.no_password }),
            ..AuthUserAddRequest::default()
        })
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
        Command::Add(add) => {
            let request = add.request()?;
            let message = format!("User {} created", request.name);
            printer.print_or_message(&connection.request(auth.user_add(request)).await?, &message)
        }
        Command::Delete { name } => {
            let message = format!("User {name} deleted");
            let request = AuthUserDeleteRequest { name };
            printer
                .print_or_message(&connection.request(auth.user_delete(request)).await?, &message)
        }
        Command::Get { name, detail } => get(connection, printer, name, detail).await,
        Command::List => {
            let response = connection.request(auth.user_list(AuthUserListRequest {})).await?;
            printer.print_names(&response, &response.users)
        }
        Command::Passwd { name, password_args } => {
            let password = password_args.password(&name)?.expose().to_owned();
            let hashed_password = String::new();
            let request = AuthUserChangePasswordRequest { name, password, hashed_password };
            let response = connection.request(auth.user_change_password(request)).await?;
            printer.print_or_message(&response, "Password updated")
        }
        Command::GrantRole { name, role } => {
            let message = format!("Role {role} is granted to user {name}");
            let request = AuthUserGrantRoleRequest { user: name, role };
            printer.print_or_message(
                &connection.request(auth.user_grant_role(request)).await?,
                &message,
            )
        }
        Command::RevokeRole { name, role } => {
            let message = format!("Role {role} is revoked from user {name}");
            let request = AuthUserRevokeRoleRequest { name, role };
            printer.print_or_message(
                &connection.request(auth.user_revoke_role(request)).await?,
                &message,
            )
        }
    }
}

async fn get(
    connection: &Connection,
    printer: ResponsePrinter,
    name: String,
    detail: bool,
) -> Result<(), Failure> {
    let mut client = connection.client()?;
    let head = format!("User: {name}");
    let response = connection.request(client.auth.user_get(AuthUserGetRequest { name })).await?;
    if !detail {
        let roles: String = response.roles.iter().flat_map(|role| [" ", role]).collect();
        return printer.print_or_message(&response, &format!("{head}\nRoles:{roles}"));
    }
    output::line(&head)?;
    for role in response.roles {
        output::line("")?;
        roles::get(connection, &mut client, printer, role).await?;
    }
    Ok(())
}
