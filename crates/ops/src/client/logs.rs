//! Requests for logs.

use k3sup_rs_cluster::protocol::{HostAnswer, HostQuery, LogPage, LogQuery};

use super::{ClientResult, HostClient};

impl HostClient<'_> {
    pub(crate) async fn log_page(&mut self, query: LogQuery) -> ClientResult<LogPage> {
        let reply = self.read(HostQuery::Log(Box::new(query)).into()).await?;
        expect_reply!(self, reply.host_answer(), Some(HostAnswer::Log(page)) => page.clone())
    }
}
