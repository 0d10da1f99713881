//! Requests for logs.

use k3sup_rs_protocol::{LogPage, LogQuery, Read, ReadResult};

use super::{ClientResult, HostClient};

impl HostClient<'_> {
    pub(crate) async fn log_page(&mut self, query: LogQuery) -> ClientResult<LogPage> {
        let reply = self.read(Read::Log(Box::new(query))).await?;
        expect_reply!(self, reply, ReadResult::Log(page) => page)
    }
}
