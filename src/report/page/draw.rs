//! The SVG diagrams of the HTML report.

use k3sup_rs_cluster::safety::node_of;
use k3sup_rs_protocol::view::{ClusterView, NodeView};
use k3sup_rs_runner::history::{RunRecord, RunStatus};

use super::html::escaped;
use super::{Outage, date};

/// The width of a diagram, in SVG user units.
const WIDTH: usize = 1000;

/// The width and height of a host's box.
const BOX: (usize, usize) = (180, 58);
const STEP: (usize, usize) = (200, 100);

/// The number of boxes per row.
const ROW: usize = WIDTH / STEP.0;

fn svg(height: usize, title: &str, body: &str) -> String {
    format!(
        "<svg viewBox=\"0 0 {WIDTH} {height}\" width=\"{WIDTH}\" role=\"img\"><title>{}</title>\n{body}</svg>",
        escaped(title)
    )
}

/// A host on the map.
struct Host {
    name: String,
    caption: String,
    /// The CSS class: `ok`, `bad`, or empty if the state is unknown.
    class: &'static str,
    mark: &'static str,
}

/// Draws the topology: load balancers above servers above agents.
pub(super) fn topology(view: &ClusterView, balancers: &[(String, String)]) -> String {
    let leader = view.members.iter().find(|member| Some(&member.id) == view.leader_id.as_ref());
    let leader = leader.map(|member| node_of(&member.name));
    let nodes = |is_server: bool| -> Vec<Host> {
        let has_role =
            |node: &&NodeView| node.roles.iter().any(|role| role != "worker") == is_server;
        let host = |node: &NodeView| Host {
            name: node.name.clone(),
            caption: node.internal_ip.clone(),
            class: if node.ready { "ok" } else { "bad" },
            mark: if leader == Some(node.name.as_str()) { "leader" } else { "" },
        };
        view.nodes.iter().filter(has_role).map(host).collect()
    };
    let balancer = |(name, address): &(String, String)| Host {
        name: name.clone(),
        caption: address.clone(),
        class: "",
        mark: "load balancer",
    };
    let tiers = [balancers.iter().map(balancer).collect(), nodes(true), nodes(false)];
    let (mut lines, mut boxes, mut top) = (Vec::new(), Vec::new(), 10);
    // The y coordinate at which this tier's lines meet, just below the previous tier.
    let mut above: Option<usize> = None;
    for tier in tiers.iter().filter(|tier| !tier.is_empty()) {
        let rows = tier.len().div_ceil(ROW);
        for (index, host) in tier.iter().enumerate() {
            let in_row = if index / ROW + 1 < rows { ROW } else { tier.len() - (rows - 1) * ROW };
            let left = (WIDTH - in_row * STEP.0) / 2 + index % ROW * STEP.0 + (STEP.0 - BOX.0) / 2;
            let y = top + index / ROW * STEP.1;
            boxes.push(draw_host(host, left, y));
            if let Some(above) = above.filter(|_| index < ROW) {
                let (from, to) = (WIDTH / 2, left + BOX.0 / 2);
                lines
                    .push(format!("<line x1=\"{from}\" y1=\"{above}\" x2=\"{to}\" y2=\"{y}\"/>\n"));
            }
        }
        top += rows * STEP.1;
        above = Some(top - STEP.1 + BOX.1 + 12);
    }
    let body = lines.concat() + &boxes.concat();
    svg(top.max(STEP.1) - 30, "the hosts of the cluster", &body)
}

fn draw_host(host: &Host, x: usize, y: usize) -> String {
    let (width, height) = BOX;
    let short_name: String = host.name.chars().take(24).collect();
    let caption = match host.mark {
        "" => host.caption.clone(),
        mark => format!("{}, {mark}", host.caption),
    };
    format!(
        "<g><title>{}</title><rect class=\"box mark {}\" x=\"{x}\" y=\"{y}\" width=\"{width}\" height=\"{height}\" rx=\"6\"/>\
         <text x=\"{}\" y=\"{}\">{}</text><text class=\"dim\" x=\"{}\" y=\"{}\">{}</text></g>\n",
        escaped(&host.name),
        host.class,
        x + 12,
        y + 24,
        escaped(&short_name),
        x + 12,
        y + 43,
        escaped(&caption)
    )
}

/// Draws a timeline with a point for each run.
pub(super) fn timeline(runs: &[RunRecord]) -> String {
    let times = runs.iter().map(|run| run.began_unix_ms);
    let (Some(first), Some(last)) = (times.clone().min(), times.max()) else {
        return String::new();
    };
    let span = (last - first).max(1);
    let span_width = u64::try_from(WIDTH - 40).unwrap_or_default();
    let point = |run: &RunRecord| {
        let x = 20 + (run.began_unix_ms - first) * span_width / span;
        let class = match run.outcome {
            RunStatus::Ok => "ok",
            RunStatus::Running => "warn",
            RunStatus::Failed | RunStatus::Died => "bad",
        };
        let label = format!("{} {}", date(run.began_unix_ms / 1000), run.beginning.what);
        format!(
            "<circle class=\"{class}\" cx=\"{x}\" cy=\"20\" r=\"6\" fill-opacity=\".7\"><title>{}</title></circle>\n",
            escaped(&label)
        )
    };
    let points: Vec<String> = runs.iter().map(point).collect();
    let body = format!(
        "<line x1=\"20\" y1=\"20\" x2=\"{}\" y2=\"20\"/>\n{}<text class=\"dim\" x=\"14\" y=\"46\">{}</text>\
         <text class=\"dim\" x=\"{}\" y=\"46\" text-anchor=\"end\">{}</text>\n",
        WIDTH - 20,
        points.concat(),
        date(first / 1000),
        WIDTH - 14,
        date(last / 1000)
    );
    svg(56, "start times of recent runs", &body)
}

/// Draws a bar for each failure, showing the longest time that any client went without an
/// acknowledged write. `led` means that an affected host was the leader.
pub(super) fn outages(failures: &[Outage]) -> String {
    const LEFT: usize = 300;
    const HEIGHT: usize = 26;
    let longest = failures.iter().filter_map(|one| one.outage_ms).max().unwrap_or(0).max(1);
    let span_width = u64::try_from(WIDTH - LEFT - 160).unwrap_or_default();
    let bar = |(index, failure): (usize, &Outage)| {
        let leader_suffix = if failure.led { " (leader)" } else { "" };
        let label = format!(
            "{} {}{leader_suffix}",
            failure.failure.replace('-', " "),
            failure.hosts.join(", ")
        );
        let duration = failure.outage_ms.map_or_else(
            || "not seen by any client".to_owned(),
            |ms| format!("{}.{:02} s", ms / 1000, ms % 1000 / 10),
        );
        let width = (failure.outage_ms.unwrap_or(0) * span_width / longest).max(2);
        let y = index * HEIGHT;
        format!(
            "<text x=\"{}\" y=\"{}\" text-anchor=\"end\">{}</text>\
             <rect class=\"bar\" x=\"{LEFT}\" y=\"{}\" width=\"{width}\" height=\"14\" rx=\"3\"/>\
             <text class=\"dim\" x=\"{LEFT}\" dx=\"{}\" y=\"{}\">{duration}</text>\n",
            LEFT - 12,
            y + 16,
            escaped(&label),
            y + 5,
            width + 8,
            y + 16
        )
    };
    let bars: Vec<String> = failures.iter().enumerate().map(bar).collect();
    let height = failures.len().max(1) * HEIGHT + 4;
    svg(height, "how long clients could not write, by failure", &bars.concat())
}
