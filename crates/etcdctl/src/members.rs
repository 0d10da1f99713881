//! Membership commands: `member list|add|remove|update|promote` and `move-leader`.

use clap::Subcommand;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_store::rpc::pb::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, MoveLeaderRequest, ResponseHeader, StatusRequest,
};

use super::connection::Connection;
use super::parse_hex_id;
use super::printer::{PrintableResponse, ResponsePrinter};
use crate::output;

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// List the members
    List,
    /// Add a member and print the environment variables to start it with
    Add {
        /// Member name
        name: String,
        /// Peer URLs of the member, comma-separated
        #[arg(long, value_delimiter = ',', required = true, value_name = "URL")]
        peer_urls: Vec<String>,
        /// Add the member as a non-voting learner
        #[arg(long)]
        learner: bool,
    },
    /// Remove a member
    Remove {
        /// Member ID, in hex
        #[arg(value_parser = parse_hex_id)]
        id: u64,
    },
    /// Update the peer URLs of a member
    Update {
        /// Member ID, in hex
        #[arg(value_parser = parse_hex_id)]
        id: u64,
        /// New peer URLs of the member, comma-separated
        #[arg(long, value_delimiter = ',', required = true, value_name = "URL")]
        peer_urls: Vec<String>,
    },
    /// Promote a learner to a voting member
    Promote {
        /// Member ID, in hex
        #[arg(value_parser = parse_hex_id)]
        id: u64,
    },
}

pub(super) async fn run(
    connection: &Connection,
    printer: ResponsePrinter,
    command: Command,
) -> Result<(), Failure> {
    let mut client = connection.client()?;
    let cluster = &mut client.cluster;
    match command {
        Command::List => {
            let request = MemberListRequest { linearizable: true };
            let response = connection.request(cluster.member_list(request)).await?;
            printer.print_rows(&response)
        }
        Command::Add { name, peer_urls, learner } => {
            let request = MemberAddRequest { peer_ur_ls: peer_urls, is_learner: learner };
            let response = connection.request(cluster.member_add(request)).await?;
            if printer.print_structured(&response)? {
                return Ok(());
            }
            let new_member = response.member.unwrap_or_default();
            let cluster_id = response.header.map_or(0, |header| header.cluster_id);
            output::line(&format!(
                "Member {:16x} added to cluster {cluster_id:16x}",
                new_member.id
            ))?;
            output::line(&startup_environment(&name, &new_member, &response.members))
        }
        Command::Remove { id } => {
            let response =
                connection.request(cluster.member_remove(MemberRemoveRequest { id })).await?;
            print_change(printer, &response, response.header.as_ref(), id, "removed from")
        }
        Command::Update { id, peer_urls } => {
            let request = MemberUpdateRequest { id, peer_ur_ls: peer_urls };
            let response = connection.request(cluster.member_update(request)).await?;
            print_change(printer, &response, response.header.as_ref(), id, "updated in")
        }
        Command::Promote { id } => {
            let request = MemberPromoteRequest { id };
            let response = connection.request(cluster.member_promote(request)).await?;
            print_change(printer, &response, response.header.as_ref(), id, "promoted in")
        }
    }
}

/// Prints the result of a change to member `id`.
fn print_change(
    printer: ResponsePrinter,
    response: &impl PrintableResponse,
    header: Option<&ResponseHeader>,
    id: u64,
    action: &str,
) -> Result<(), Failure> {
    if printer.print_structured(response)? {
        return Ok(());
    }
    let cluster_id = header.map_or(0, |header| header.cluster_id);
    output::line(&format!("Member {id:16x} {action} cluster {cluster_id:16x}"))
}

/// Returns the environment variables for starting the new member.
fn startup_environment(name: &str, new_member: &Member, members: &[Member]) -> String {
    let peer_entries = members.iter().flat_map(|member| {
        let name = if member.id == new_member.id { name } else { member.name.as_str() };
        member.peer_ur_ls.iter().map(move |url| format!("{name}={url}"))
    });
    let initial_cluster: Vec<String> = peer_entries.collect();
    format!(
        "\nETCD_NAME=\"{name}\"\nETCD_INITIAL_CLUSTER=\"{}\"\nETCD_INITIAL_ADVERTISE_PEER_URLS=\"{}\"\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\"",
        initial_cluster.join(","),
        new_member.peer_ur_ls.join(",")
    )
}

/// Arguments of `move-leader`.
#[derive(Debug, clap::Args)]
pub(super) struct MoveLeader {
    /// ID of the new leader, in hex
    #[arg(value_parser = parse_hex_id)]
    id: u64,
}

/// Sends the request to the leader's endpoint, because only the leader can transfer leadership.
pub(super) async fn move_leader(connection: &Connection, args: MoveLeader) -> Result<(), Failure> {
    for endpoint in connection.endpoints() {
        let endpoint_connection = connection.with_endpoints(vec![endpoint.clone()]);
        let mut client = endpoint_connection.client()?;
        let Ok(status) =
            endpoint_connection.request(client.maintenance.status(StatusRequest {})).await
        else {
            continue;
        };
        let id = status.header.map_or(0, |header| header.member_id);
        if status.leader != id {
            continue;
        }
        let request = MoveLeaderRequest { target_id: args.id };
        endpoint_connection.request(client.maintenance.move_leader(request)).await?;
        let text = format!("Leadership transferred from {id:x} to {:x}", args.id);
        return output::line(&text);
    }
    let endpoints = connection.endpoints().join(" ");
    Err(Failure::new(ExitCode::Error, format!("no leader endpoint given at [{endpoints}]")))
}
