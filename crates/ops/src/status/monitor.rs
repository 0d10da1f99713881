//! `k3sup-rs status --watch`: the same again and again, with the load of each host, over sessions that stay open.

use std::io::{IsTerminal as _, Write as _};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use serde::Serialize;

use super::super::output::{self, Format};
use super::super::target::{self, Target};
use crate::cluster::layout::Role;
use crate::cluster::view::ClusterView;
use crate::error::Failure;
use crate::inventory::{Host, Inventory};
use crate::node::host::stop_signal;
use crate::protocol::{Measure, Measured, Observed, Read, Vitals};
use crate::remote::Session;
use crate::report::cluster;
use crate::report::loads::{HostLoad, loads};
use crate::run::address::Place;
use crate::run::reach::Reach;
use crate::template::Engine;

/// What one look found.
#[derive(Debug, Serialize)]
struct Look {
    at_unix_s: u64,
    cluster: Option<ClusterView>,
    hosts: Vec<HostLoad>,
}

/// Looks every `seconds` until a person has seen enough.
pub(super) async fn run(target: &Target, format: Format, seconds: u64) -> Result<(), Failure> {
    let inventory = target.read()?;
    let reach = Reach::new(&inventory, &target.asked()?, false, Arc::new(|_, _| {}))
        .with_binaries(target.bin_dir.as_deref());
    let mut hosts: Vec<Watched<'_>> = inventory.hosts.iter().map(Watched::new).collect();
    let screen = (format == Format::Text && std::io::stdout().is_terminal()).then(Screen::open);
    let mut last = format!("looking at {} …", inventory.cluster_name);
    if screen.is_some() {
        Screen::show(&last);
    }
    let mut stop = std::pin::pin!(stop_signal());
    loop {
        let look = tokio::select! {
            () = &mut stop => break,
            look = look(&inventory, &reach, &mut hosts) => look,
        };
        match (format, &screen) {
            (Format::Json, _) => output::line(&serde_json::to_string(&look).unwrap_or_default())?,
            (Format::Text, screen) => {
                last = text(&look);
                match screen {
                    Some(_) => Screen::show(&last),
                    None => output::line(&format!("{last}\n"))?,
                }
            }
        }
        tokio::select! {
            () = &mut stop => break,
            () = tokio::time::sleep(Duration::from_secs(seconds)) => {}
        }
    }
    if let Some(screen) = screen {
        drop(screen);
        // What was seen last stays.
        output::line(&last)?;
    }
    Ok(())
}

async fn look(inventory: &Inventory, reach: &Reach, hosts: &mut [Watched<'_>]) -> Look {
    let loads = join_all(hosts.iter_mut().map(|host| host.load(inventory, reach))).await;
    let mut cluster: Option<ClusterView> = None;
    for host in hosts.iter_mut().filter(|host| host.host.role() == Some(Role::Server)) {
        if cluster.as_ref().is_some_and(|view| view.leader_id.is_some()) {
            break;
        }
        cluster = host.view().await.or(cluster);
    }
    Look { at_unix_s: target::now_unix_s(), cluster, hosts: loads }
}

fn text(look: &Look) -> String {
    let time = humantime::format_rfc3339_seconds(SystemTime::now());
    let loads = loads(&look.hosts);
    match &look.cluster {
        Some(view) => format!("{time}\n\n{}", cluster::watched(view, &loads, look.at_unix_s)),
        None => format!("{time}\n\nno server answers\n\n{loads}"),
    }
}

/// A host, and the way to it while it is there.
struct Watched<'a> {
    host: &'a Host,
    session: Option<(Box<dyn Session>, Place)>,
}

impl<'a> Watched<'a> {
    fn new(host: &'a Host) -> Self {
        Self { host, session: None }
    }

    /// How much the host has to do; connects again where the connection is gone.
    async fn load(&mut self, inventory: &Inventory, reach: &Reach) -> HostLoad {
        if self.session.is_none() {
            match self.connect(inventory, reach).await {
                Ok(session) => self.session = Some(session),
                Err(why) => return HostLoad::unknown(&self.host.name, &why),
            }
        }
        match self.ask(Read::Measure(Measure::Vitals)).await {
            Ok(Observed::Measured(Measured::Vitals(vitals))) => self.loaded(vitals),
            Ok(_) => HostLoad::unknown(&self.host.name, "the executor answers something else"),
            Err(why) => HostLoad::unknown(&self.host.name, &why),
        }
    }

    fn loaded(&self, vitals: Vitals) -> HostLoad {
        HostLoad {
            host: self.host.name.clone(),
            load_milli: Some(vitals.load_milli),
            memory_available_bytes: Some(vitals.memory_available_bytes),
            uptime_s: Some(vitals.uptime_s),
            why: None,
        }
    }

    /// The cluster as its node sees it.
    async fn view(&mut self) -> Option<ClusterView> {
        let read = self.session.as_ref()?.1.cluster_read();
        match self.ask(read).await {
            Ok(Observed::Cluster(view)) => view.map(|view| *view),
            _ => None,
        }
    }

    async fn connect(
        &self,
        inventory: &Inventory,
        reach: &Reach,
    ) -> Result<(Box<dyn Session>, Place), String> {
        let mut session = target::session(reach, self.host).await.map_err(|it| it.message)?;
        let facts = target::facts(session.as_mut()).await?;
        let role = self.host.role().unwrap_or(Role::Agent);
        let (name, vars) = (&self.host.name, &self.host.vars);
        let place = Place::of(&Engine::new(), name, role, vars, &facts, inventory.distribution);
        Ok((session, place))
    }

    async fn ask(&mut self, read: Read) -> Result<Observed, String> {
        let Some((session, _)) = &mut self.session else { return Err("not connected".to_owned()) };
        match session.read(vec![read]).await.map(|mut answers| answers.pop()) {
            Ok(Some(Ok(observed))) => Ok(observed),
            Ok(Some(Err(error))) => Err(error.to_string()),
            Ok(None) => Err("the host does not answer".to_owned()),
            Err(error) => {
                self.session = None;
                Err(error.to_string())
            }
        }
    }
}

/// The terminal's second screen; what was on the first one is there again afterwards.
struct Screen;

impl Screen {
    fn open() -> Self {
        Self::write("\u{1b}[?1049h\u{1b}[?25l");
        Self
    }

    /// Shows as much of `text` as there is room for.
    fn show(text: &str) {
        let (columns, rows) = output::size().unwrap_or((80, 24));
        let text = crate::report::terminal::printable(text, false);
        let lines = text.lines().take(rows.saturating_sub(1));
        let lines = lines.map(|line| line.chars().take(columns).collect::<String>());
        // Each line takes the place of the one before: nothing flickers.
        let lines: Vec<String> = lines.map(|line| format!("{line}\u{1b}[K\n")).collect();
        Self::write(&format!("\u{1b}[H{}\u{1b}[J", lines.concat()));
    }

    fn write(text: &str) {
        let mut out = std::io::stdout().lock();
        // A terminal that is gone ends the program by a signal.
        let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        Self::write("\u{1b}[?25h\u{1b}[?1049l");
    }
}
