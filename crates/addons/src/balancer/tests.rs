use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde_json::{Value as Json, json};

use super::objects::Port;
use super::plan::{Cluster, Plan, plan};
use super::{Offer, Orders, Report};
use crate::Settings;
use crate::testing::{annotate, node, objects};

#[derive(Default)]
struct World {
    services: Vec<Json>,
    slices: Vec<Json>,
    nodes: Vec<Json>,
    deployments: Vec<Json>,
    silent: BTreeSet<Ipv4Addr>,
    /// The port that a program has on a node, by the node's name.
    busy: BTreeMap<&'static str, u16>,
    settings: Settings,
}

fn address(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, last)
}

impl World {
    fn new(pool: Option<&str>) -> Self {
        let service_addresses = Vec::from_iter(pool.map(|text| text.parse().unwrap()));
        let settings = Settings { service_addresses, ..Settings::default() };
        Self { nodes: vec![node(1), node(2)], settings, ..Self::default() }
    }

    fn add(&mut self, name: &str, ports: &[u16]) -> &mut Json {
        let created = self.services.len().to_string();
        let ports = Vec::from_iter(ports.iter().map(|port| json!({ "port": port })));
        self.services.push(json!({
            "metadata": { "namespace": "shop", "name": name, "creationTimestamp": created },
            "spec": { "type": "LoadBalancer", "ports": ports },
            "status": {},
        }));
        self.services.last_mut().unwrap()
    }

    fn plan(&self) -> Plan {
        let cluster = Cluster {
            services: &objects(&self.services),
            slices: &objects(&self.slices),
            nodes: &objects(&self.nodes),
            deployments: &objects(&self.deployments),
            silent: &self.silent,
        };
        plan(
            &cluster,
            &Offer { settings: &self.settings, reserved_ports: &[22, 6443], is_enabled: true },
        )
    }

    /// Lets the leader and the nodes take turns, and returns the message of each Service.
    fn settle(&mut self) -> Vec<String> {
        for _ in 0..2 {
            let mut plan = self.plan();
            for node in &mut self.nodes {
                let name = node["metadata"]["name"].as_str().unwrap().to_owned();
                let orders = plan.orders.remove(&name).unwrap_or_default();
                let is_busy = |port: &&Port| self.busy.get(&*name) == Some(&port.port);
                let (busy, free) = orders.check.iter().partition(is_busy);
                let subnets = ["192.0.2.0/24".to_owned()].into();
                annotate(
                    node,
                    &Report { is_server: true, subnets, busy, free, ..Report::default() },
                );
                annotate(node, &orders);
            }
            for (key, outcome) in plan.changes {
                let service =
                    self.services.iter_mut().find(|it| it["metadata"]["name"] == key.name);
                outcome.write_to(service.unwrap());
            }
        }
        assert_eq!(self.plan().changes, BTreeMap::new());
        let message = |service: &Json| {
            service["status"]["conditions"][0]["message"].as_str().map(str::to_owned)
        };
        self.services.iter().map(|service| message(service).unwrap_or_default()).collect()
    }

    fn holder(&mut self, last: u8) -> String {
        self.settle();
        let holds = |(_, orders): &(String, Orders)| orders.hold.contains(&address(last));
        self.plan().orders.into_iter().find(holds).unwrap().0
    }

    fn run_only_on(&mut self, service: usize, node: &str) {
        let service = &mut self.services[service];
        service["spec"]["externalTrafficPolicy"] = "Local".into();
        let labels = json!({ "kubernetes.io/service-name": service["metadata"]["name"] });
        let metadata = json!({ "namespace": "shop", "name": "slice", "labels": labels });
        self.slices = vec![json!({ "metadata": metadata, "endpoints": [{ "nodeName": node }] })];
    }
}

#[test]
fn a_service_gets_the_addresses_at_which_the_nodes_have_found_its_ports_free() {
    let mut world = World::new(None);
    world.add("web", &[80]);
    assert_eq!(world.plan().changes, BTreeMap::new());
    assert_eq!(world.settle(), ["192.0.2.1, 192.0.2.2"]);
    world.busy.insert("node1", 80);
    assert_eq!(world.settle(), ["192.0.2.2"]);
    world.settings.virtual_ip = Some(address(10));
    assert!(world.settle()[0].starts_with("a program or a pod on node1 has the port 80/TCP"));
    world.busy.clear();
    assert_eq!(world.settle(), ["192.0.2.10"]);
    world.run_only_on(0, "node2");
    assert_eq!(world.settle(), ["192.0.2.2"]);
    world.settings.has_ipvs = true;
    assert!(world.settle()[0].contains("IPVS"));
}

#[test]
fn no_service_takes_a_port_from_the_nodes_or_from_another_service() {
    let mut world = World::new(None);
    world.add("old", &[80]);
    world.add("new", &[443])["spec"]["ports"][0]["nodePort"] = 30443.into();
    world.add("git", &[22]);
    world.add("odd", &[30443]);
    world.settle();
    world.services[0]["spec"]["ports"] = json!([{ "port": 80 }, { "port": 443 }]);
    let messages = world.settle();
    assert!(messages[0].starts_with("the Service shop/new has the port 443/TCP"), "{messages:?}");
    assert_eq!(messages[1], "192.0.2.1, 192.0.2.2");
    assert!(messages[2].starts_with("the nodes need the port 22/TCP"), "{messages:?}");
    assert!(messages[3].starts_with("the Service shop/new has the port 30443/TCP"), "{messages:?}");
    assert_eq!(world.services[0]["status"]["loadBalancer"]["ingress"], json!([]));
    assert_eq!(world.plan().warnings.len(), 3);
}

#[test]
fn another_load_balancer_takes_over_and_keeps_its_addresses() {
    let foreign = json!({ "ingress": [{ "ip": "192.0.2.200" }] });
    let mut world = World::new(None);
    world.add("web", &[80]);
    world.add("dns", &[53]);
    world.settle();
    world.services[0]["status"]["loadBalancer"] = foreign.clone();
    assert_eq!(world.settle(), ["", ""]);
    assert_eq!(world.services[0]["status"]["loadBalancer"], foreign);

    world.settings = World::new(Some("192.0.2.200-192.0.2.220")).settings;
    world
        .deployments
        .push(json!({ "metadata": { "namespace": "metallb-system", "name": "controller" } }));
    assert_eq!(world.settle(), ["", ""]);
    world.deployments.clear();
    assert_eq!(world.settle(), ["192.0.2.200", "192.0.2.220"]);
}

#[test]
fn an_address_of_the_pool_stays_with_its_service() {
    let mut world = World::new(Some("192.0.2.2-192.0.2.5"));
    world.add("first", &[22]);
    world.add("second", &[22]);
    assert_eq!(world.settle(), ["192.0.2.5", "192.0.2.4"]);
    // A restored namespace has no status.
    world.services.remove(0);
    world.services[0]["status"] = json!({});
    assert_eq!(world.settle(), ["192.0.2.4"]);
    for (name, port) in [("beside", 80), ("clash", 22)] {
        world.add(name, &[port])["spec"]["loadBalancerIP"] = "192.0.2.4".into();
    }
    for name in ["third", "fourth", "fifth"] {
        world.add(name, &[80]);
    }
    let messages = world.settle();
    assert_eq!(messages[..2], ["192.0.2.4"; 2]);
    assert!(messages[2].starts_with("the Service shop/second has the port 22"), "{messages:?}");
    assert_eq!(messages[3..5], ["192.0.2.3", "192.0.2.5"], "that of a deleted Service comes last");
    assert!(messages[5].starts_with("no address is free"), "a node has the last: {messages:?}");
}

#[test]
fn a_plan_that_lacks_the_last_status_chooses_the_same_address() {
    let mut world = World::new(Some("192.0.2.200-192.0.2.220"));
    let new = world.add("web", &[80]).clone();
    assert_eq!(world.settle(), ["192.0.2.220"]);
    world.services = vec![new];
    assert_eq!(world.settle(), ["192.0.2.220"]);
}

#[test]
fn an_address_leaves_a_node_that_fails_and_does_not_return() {
    let mut world = World::new(Some("192.0.2.200"));
    world.add("web", &[80]);
    assert_eq!(world.holder(200), "node1");
    world.silent.insert(address(1));
    assert_eq!(world.holder(200), "node2");
    world.silent.clear();
    assert_eq!(world.holder(200), "node2");
    world.nodes[1]["spec"]["unschedulable"] = true.into();
    assert_eq!(world.holder(200), "node1");
    world.run_only_on(0, "node2");
    assert_eq!(world.holder(200), "node2");
}
