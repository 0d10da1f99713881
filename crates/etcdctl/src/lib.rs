//! Implements `k3sup-rs etcdctl`, which also runs when the binary is invoked as `etcdctl`. It
//! provides the everyday commands of etcd's client on hosts where that is not installed. Commands,
//! flags, environment variables and output match etcdctl v3.5.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.

mod auth;
mod auth_responses;
mod connection;
mod endpoints;
mod go;
mod keys;
mod leases;
mod maintenance;
mod members;
mod passwords;
mod printer;
mod responses;
mod roles;
mod snapshots;
mod txn;
mod users;

use clap::Subcommand;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_terminal::{output, table};

use self::connection::Connection;
use self::printer::{EtcdctlFormat, ResponsePrinter};

const EXAMPLES: &str = "\
Examples:
  k3sup-rs etcdctl get / --prefix --keys-only
  k3sup-rs etcdctl endpoint status --cluster -w table
  k3sup-rs etcdctl --endpoints=https://10.0.0.11:2379 --cacert ca.crt --cert c.crt --key c.key get k
  k3sup-rs etcdctl --user root user grant-role alice reader

Run as root on a server without --endpoints, the command connects to that server. These flags can
also be set in the environment: ETCDCTL_ENDPOINTS, ETCDCTL_CACERT, ETCDCTL_CERT, ETCDCTL_KEY,
ETCDCTL_USER, ETCDCTL_PASSWORD.";

/// Run etcdctl-compatible commands against a cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, infer_subcommands = true)]
pub struct Args {
    #[command(flatten)]
    connection: Connection,

    /// Output format
    #[arg(long, short, global = true, value_enum, default_value_t = EtcdctlFormat::Simple, value_name = "FORMAT")]
    write_out: EtcdctlFormat,

    /// Print keys and values as hex
    #[arg(long, global = true)]
    hex: bool,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Print a key or a range of keys
    Get(keys::Get),
    /// Set the value of a key
    Put(keys::Put),
    /// Delete a key or a range of keys
    Del(keys::Del),
    /// Watch a key or a range of keys for changes
    Watch(keys::Watch),
    /// Read a transaction from standard input and apply it atomically
    Txn(txn::Txn),
    /// Discard the history before a revision
    Compaction(maintenance::Compaction),
    /// Manage leases
    #[command(subcommand)]
    Lease(leases::Command),
    /// Manage cluster members
    #[command(subcommand)]
    Member(members::Command),
    /// Query the health, status or hash of endpoints
    #[command(subcommand)]
    Endpoint(endpoints::Command),
    /// Manage authentication
    #[command(subcommand)]
    Auth(auth::Command),
    /// Manage users
    #[command(subcommand)]
    User(users::Command),
    /// Manage roles
    #[command(subcommand)]
    Role(roles::Command),
    /// Manage alarms
    #[command(subcommand)]
    Alarm(maintenance::AlarmCommand),
    /// Defragment the storage of each endpoint
    Defrag,
    /// Transfer leadership to another member
    MoveLeader(members::MoveLeader),
    /// Save, inspect and restore snapshots
    #[command(subcommand)]
    Snapshot(snapshots::Command),
    /// Print the version
    Version,
}

impl Command {
    /// Returns whether the command contacts a server, as opposed to working only on files.
    fn needs_server(&self) -> bool {
        use snapshots::Command::{Restore, Status};
        !matches!(self, Self::Snapshot(Status { .. } | Restore(_)))
    }

    /// Returns whether the command supports `format`. Always true for commands with a fixed output
    /// format.
    fn supports_format(&self, format: EtcdctlFormat) -> bool {
        match format {
            EtcdctlFormat::Simple | EtcdctlFormat::Fields | EtcdctlFormat::Json => true,
            EtcdctlFormat::Protobuf => {
                let status = matches!(self, Self::Snapshot(snapshots::Command::Status { .. }));
                !status && !matches!(self, Self::Endpoint(_))
            }
            EtcdctlFormat::Table => match self {
                Self::Member(command) => matches!(command, members::Command::List),
                Self::Get(_)
                | Self::Put(_)
                | Self::Del(_)
                | Self::Watch(_)
                | Self::Txn(_)
                | Self::Lease(_)
                | Self::User(_)
                | Self::Role(_)
                | Self::Alarm(_) => false,
                Self::Auth(command) => !matches!(command, auth::Command::Status),
                Self::Compaction(_)
                | Self::Endpoint(_)
                | Self::Defrag
                | Self::MoveLeader(_)
                | Self::Snapshot(_)
                | Self::Version => true,
            },
        }
    }
}

/// Runs one command.
pub async fn run(args: Args) -> Result<(), Failure> {
    let Args { connection, write_out: format, hex, command } = args;
    if matches!(command, Command::Version) {
        return output::line("etcdctl version: 3.5.30\nAPI version: 3.5");
    }
    if !command.supports_format(format) {
        return Err(printer::unsupported_format(format));
    }
    let connection = if command.needs_server() { connection.with_defaults()? } else { connection };
    let printer = ResponsePrinter { format, hex };
    match command {
        Command::Get(args) => keys::get(&connection, printer, args).await,
        Command::Put(args) => keys::put(&connection, printer, args).await,
        Command::Del(args) => keys::del(&connection, printer, args).await,
        Command::Watch(args) => keys::watch(&connection, printer, args).await,
        Command::Txn(args) => txn::run(&connection, printer, args).await,
        Command::Compaction(args) => maintenance::compaction(&connection, args).await,
        Command::Lease(command) => leases::run(&connection, printer, command).await,
        Command::Member(command) => members::run(&connection, printer, command).await,
        Command::Endpoint(command) => endpoints::run(&connection, printer, command).await,
        Command::Auth(command) => auth::run(&connection, printer, command).await,
        Command::User(command) => users::run(&connection, printer, command).await,
        Command::Role(command) => roles::run(&connection, printer, command).await,
        Command::Alarm(command) => maintenance::alarm(&connection, printer, command).await,
        Command::Defrag => maintenance::defrag(&connection).await,
        Command::MoveLeader(args) => members::move_leader(&connection, args).await,
        Command::Snapshot(command) => snapshots::run(&connection, printer, command).await,
        Command::Version => Ok(()),
    }
}

/// Converts a gRPC error to a failure with the server's message.
#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn status_to_failure(status: tonic::Status) -> Failure {
    Failure::new(ExitCode::Error, status.message())
}

/// Parses a hexadecimal ID, as etcdctl does.
fn parse_hex_id(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16).map_err(|_| format!("bad number `{text}`, expected hex"))
}

#[cfg(test)]
mod tests {
    use clap::{Parser, ValueEnum as _};

    use super::*;

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        args: Args,
    }

    fn status_to_failure(line: &str) -> Vec<EtcdctlFormat> {
        let words = ["etcdctl"].into_iter().chain(line.split(' '));
        let command = Program::parse_from(words).args.command;
        EtcdctlFormat::value_variants()
            .iter()
            .copied()
            .filter(|format| !command.supports_format(*format))
            .collect()
    }

    #[test]
    fn a_unique_prefix_names_a_command_as_in_etcdctl() {
        let parses = |line: &str| {
            Program::try_parse_from(["etcdctl"].into_iter().chain(line.split(' '))).is_ok()
        };
        assert_eq!(
            ["compact 3", "mem l", "end heal", "end h"].map(parses),
            [true, true, true, false]
        );
    }

    #[test]
    fn commands_declare_unsupported_formats() {
        for line in [
            "get a",
            "put a b",
            "del a",
            "watch a",
            "txn",
            "lease list",
            "alarm disarm",
            "user list",
            "role add r",
            "auth status",
        ] {
            assert_eq!(status_to_failure(line), [EtcdctlFormat::Table], "{line}");
        }
        assert_eq!(status_to_failure("member remove a1"), [EtcdctlFormat::Table]);
        for line in ["endpoint health", "endpoint status", "endpoint hashkv", "snapshot status f"] {
            assert_eq!(status_to_failure(line), [EtcdctlFormat::Protobuf], "{line}");
        }
        for line in [
            "member list",
            "compaction 1",
            "defrag",
            "move-leader a1",
            "snapshot save f",
            "auth enable",
        ] {
            assert_eq!(status_to_failure(line), [], "{line}");
        }
    }

    #[tokio::test]
    async fn unsupported_format_fails_before_connecting() {
        // Nothing listens on this endpoint.
        let line = ["etcdctl", "--endpoints=127.0.0.1:1", "put", "a", "b", "-w", "table"];
        let failure = run(Program::parse_from(line).args).await.unwrap_err();
        assert_eq!(failure.code, ExitCode::BadInput);
        assert_eq!(failure.message, "table not supported as output format");
    }
}
