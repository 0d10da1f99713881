//! Carries out [`HostQuery`] and [`HostAction`]. Those that are not listed here concern the node.

use k3sup_rs_cluster::protocol::error::HostResult;
use k3sup_rs_cluster::protocol::{ChangeResult, HostAction, HostAnswer, HostQuery, ReadResult};

use crate::{Host, NodeAdmin, blocking, files, umask};

pub(crate) async fn answer(
    host: &Host,
    node: &dyn NodeAdmin,
    query: HostQuery,
) -> HostResult<ReadResult> {
    match query {
        HostQuery::FileTail { path, bytes_max } => {
            let tail = blocking(move || files::tail(&path, bytes_max)).await?;
            Ok(HostAnswer::FileTail(tail).into())
        }
        HostQuery::Log(query) => Ok(HostAnswer::Log(host.manager.log_page(*query).await?).into()),
        HostQuery::LoginUmask => Ok(HostAnswer::Umask(umask::login()).into()),
        _ => node.read(query.into()).await,
    }
}

pub(crate) async fn perform(
    host: &Host,
    node: &dyn NodeAdmin,
    action: HostAction,
) -> HostResult<ChangeResult> {
    match action {
        HostAction::RemoveEmptyDirectory { path } => {
            blocking(move || files::remove_empty_directory(&path)).await?;
            Ok(HostAnswer::Done.into())
        }
        _ => node.change(host, action.into()).await,
    }
}
