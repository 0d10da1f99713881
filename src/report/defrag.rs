//! Renders the plan of `defrag`.

use k3sup_rs_ops::defrag::DefragReport;
use k3sup_rs_ops::units::bytes;
use k3sup_rs_terminal::table::{render, table};

/// Returns a table of the members, followed by the steps that will be taken.
pub(crate) fn plan(report: &DefragReport) -> String {
    let mut rows = table(["SERVER", "ROLE", "DB SIZE", "IN USE", "QUOTA"]);
    for member in &report.members {
        rows.add_row([
            member.server.clone(),
            if member.leader { "leader" } else { "voter" }.to_owned(),
            bytes(member.bytes),
            bytes(member.in_use_bytes),
            member.quota_bytes.map_or_else(|| "-".to_owned(), bytes),
        ]);
    }
    let alarm = if report.was_full { ", clear the NOSPACE alarm" } else { "" };
    let table = render(&mut rows);
    format!("{table}\n\nplan: compact, defragment one member at a time in this order{alarm}")
}
