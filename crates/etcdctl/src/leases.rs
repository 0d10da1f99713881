//! Lease commands: `lease grant|revoke|timetolive|list|keep-alive`.

use clap::Subcommand;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_store::rpc::errors::ApiError;
use k3sup_rs_store::rpc::pb::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
};
use tokio_stream::wrappers::ReceiverStream;

use super::connection::Connection;
use super::printer::ResponsePrinter;
use super::{parse_hex_id, status_to_failure};
use crate::output;

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Grant a lease
    Grant {
        /// Time to live, in seconds
        ttl: i64,
    },
    /// Revoke a lease and delete its keys
    Revoke {
        /// Lease ID, in hex
        #[arg(value_parser = parse_hex_id)]
        lease: u64,
    },
    /// Print the remaining time to live of a lease
    Timetolive {
        /// Lease ID, in hex
        #[arg(value_parser = parse_hex_id)]
        lease: u64,
        /// Also print the attached keys
        #[arg(long)]
        keys: bool,
    },
    /// List all leases
    List,
    /// Keep a lease alive until interrupted
    KeepAlive {
        /// Lease ID, in hex
        #[arg(value_parser = parse_hex_id)]
        lease: u64,
        /// Renew the lease once and exit
        #[arg(long)]
        once: bool,
    },
}

pub(super) async fn run(
    connection: &Connection,
    printer: ResponsePrinter,
    command: Command,
) -> Result<(), Failure> {
    match command {
        Command::Grant { ttl } => grant(connection, printer, ttl).await,
        Command::Revoke { lease } => {
            let mut client = connection.client()?;
            let request = LeaseRevokeRequest { id: lease.cast_signed() };
            let response = connection.request(client.lease.lease_revoke(request)).await?;
            printer.print_or_message(&response, &format!("lease {lease:016x} revoked"))
        }
        Command::Timetolive { lease, keys } => time_to_live(connection, printer, lease, keys).await,
        Command::List => list(connection, printer).await,
        Command::KeepAlive { lease, once } => keep_alive(connection, printer, lease, once).await,
    }
}

async fn grant(connection: &Connection, printer: ResponsePrinter, ttl: i64) -> Result<(), Failure> {
    let mut client = connection.client()?;
    let request = LeaseGrantRequest { ttl, id: 0 };
    let response = connection.request(client.lease.lease_grant(request)).await?;
    printer.print_or_message(
        &response,
        &format!("lease {:016x} granted with TTL({}s)", response.id, response.ttl),
    )
}

async fn time_to_live(
    connection: &Connection,
    printer: ResponsePrinter,
    lease: u64,
    keys: bool,
) -> Result<(), Failure> {
    let mut client = connection.client()?;
    let request = LeaseTimeToLiveRequest { id: lease.cast_signed(), keys };
    let response = connection.request(client.lease.lease_time_to_live(request)).await?;
    if response.granted_ttl == 0 && response.ttl == -1 {
        return printer.print_or_message(&response, &format!("lease {lease:016x} already expired"));
    }
    let mut text = format!(
        "lease {lease:016x} granted with TTL({}s), remaining({}s)",
        response.granted_ttl, response.ttl
    );
    if keys {
        let keys: Vec<_> = response.keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
        text.extend([", attached keys([", &keys.join(" "), "])"]);
    }
    printer.print_or_message(&response, &text)
}

async fn list(connection: &Connection, printer: ResponsePrinter) -> Result<(), Failure> {
    let mut client = connection.client()?;
    let response = connection.request(client.lease.lease_leases(LeaseLeasesRequest {})).await?;
    if printer.print_structured(&response)? {
        return Ok(());
    }
    output::line(&format!("found {} leases", response.leases.len()))?;
    response.leases.iter().try_for_each(|lease| output::line(&format!("{:016x}", lease.id)))
}

async fn keep_alive(
    connection: &Connection,
    printer: ResponsePrinter,
    lease: u64,
    once: bool,
) -> Result<(), Failure> {
    let (requests, stream) = tokio::sync::mpsc::channel(1);
    let request = LeaseKeepAliveRequest { id: lease.cast_signed() };
    let closed = |_| Failure::new(ExitCode::Error, "the keep-alive stream was closed");
    requests.send(request).await.map_err(closed)?;
    let mut client = connection.client()?;
    let responses = client.lease.lease_keep_alive(ReceiverStream::new(stream));
    let mut responses = connection.request(responses).await?;
    while let Some(response) = responses.message().await.map_err(status_to_failure)? {
        if response.ttl <= 0 {
            if once {
                return Err(Failure::new(ExitCode::Error, ApiError::LEASE_NOT_FOUND.text()));
            }
            return output::line(&format!("lease {lease:016x} expired or revoked."));
        }
        if !printer.print_structured(&response)? {
            output::line(&format!("lease {lease:016x} keepalived with TTL({})", response.ttl))?;
        }
        if once {
            return Ok(());
        }
        output::stop_if_unread()?;
        let renew_interval_secs = u64::try_from(response.ttl).unwrap_or(3).max(3) / 3;
        tokio::time::sleep(std::time::Duration::from_secs(renew_interval_secs)).await;
        requests.send(request).await.map_err(closed)?;
    }
    Ok(())
}
