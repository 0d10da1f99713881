//! Maintenance commands: `alarm`, `compaction` and `defrag`.

use clap::Subcommand;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_store::rpc::pb::etcdserverpb::alarm_request::AlarmAction;
use k3sup_rs_store::rpc::pb::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DefragmentRequest,
};

use super::connection::Connection;
use super::printer::ResponsePrinter;
use crate::output;

/// Arguments of `compaction`.
#[derive(Debug, clap::Args)]
pub(super) struct Compaction {
    /// Discard the history before this revision
    revision: i64,

    /// Wait until the old revisions are removed from the store
    #[arg(long)]
    physical: bool,
}

pub(super) async fn compaction(connection: &Connection, args: Compaction) -> Result<(), Failure> {
    let Compaction { revision, physical } = args;
    let mut client = connection.client()?;
    connection.request(client.kv.compact(CompactionRequest { revision, physical })).await?;
    output::line(&format!("compacted revision {revision}"))
}

#[derive(Debug, Subcommand)]
pub(super) enum AlarmCommand {
    /// List the active alarms
    List,
    /// Disarm all alarms
    Disarm,
}

pub(super) async fn alarm(
    connection: &Connection,
    printer: ResponsePrinter,
    command: AlarmCommand,
) -> Result<(), Failure> {
    let mut client = connection.client()?;
    let mut send_alarm_request = async |action: AlarmAction, member_id, alarm: AlarmType| {
        let request = AlarmRequest { action: action.into(), member_id, alarm: alarm.into() };
        connection.request(client.maintenance.alarm(request)).await
    };
    let active = send_alarm_request(AlarmAction::Get, 0, AlarmType::None).await?;
    let printed = printer.print_structured(&active)?;
    for alarm in &active.alarms {
        if matches!(command, AlarmCommand::Disarm) {
            send_alarm_request(AlarmAction::Deactivate, alarm.member_id, alarm.alarm()).await?;
        }
        if !printed {
            let kind = alarm.alarm().as_str_name();
            output::line(&format!("memberID:{} alarm:{kind} ", alarm.member_id))?;
        }
    }
    Ok(())
}

/// Defragments the endpoints one at a time, because defragmentation keeps a member busy.
pub(super) async fn defrag(connection: &Connection) -> Result<(), Failure> {
    let mut has_failed = false;
    for endpoint in connection.endpoints() {
        let endpoint_connection = connection.with_endpoints(vec![endpoint.clone()]);
        let mut client = endpoint_connection.client()?;
        match endpoint_connection.request(client.maintenance.defragment(DefragmentRequest {})).await
        {
            Ok(_) => output::line(&format!("Finished defragmenting etcd member[{endpoint}]"))?,
            Err(failure) => {
                has_failed = true;
                output::line(&format!(
                    "Failed to defragment etcd member[{endpoint}] ({})",
                    failure.message
                ))?;
            }
        }
    }
    if has_failed {
        Err(Failure::new(ExitCode::Error, "failed to defragment one or more members"))
    } else {
        Ok(())
    }
}
