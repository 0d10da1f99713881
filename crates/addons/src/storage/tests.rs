use std::assert_matches;
use std::fs;
use std::os::unix::fs::symlink;

use serde_json::{Value as Json, json};

use super::objects::{DEFAULT_CLASS, PROVISIONED_BY, PROVISIONER, SELECTED_NODE};
use super::plan::{Action, Cluster, Plan, plan};
use super::{Report, directories};
use crate::testing::{annotate, node, objects};

const DIRECTORY: &str = "pvc-1_shop_data";

#[derive(Clone, Default)]
struct World {
    classes: Vec<Json>,
    claims: Vec<Json>,
    volumes: Vec<Json>,
    nodes: Vec<Json>,
    deployments: Vec<Json>,
    is_disabled: bool,
}

impl World {
    /// Returns a cluster with the class, and a claim for `node1`.
    fn new() -> Self {
        let [Action::CreateClass(class)] = &Self::default().plan().actions[..] else { panic!() };
        let annotations = json!({ "volume.kubernetes.io/storage-provisioner": PROVISIONER, SELECTED_NODE: "node1" });
        let claim = json!({
            "metadata": { "namespace": "shop", "name": "data", "uid": "1", "annotations": annotations },
            "spec": { "storageClassName": "local-path", "accessModes": ["ReadWriteOnce"] },
        });
        Self {
            classes: vec![class.clone()],
            claims: vec![claim],
            nodes: vec![node(1)],
            ..Self::default()
        }
    }

    /// Returns a cluster in which the claim has got its volume, and was then deleted.
    fn released() -> Self {
        let mut world = Self::new();
        let created = [(DIRECTORY.to_owned(), Ok(format!("/storage/{DIRECTORY}")))].into();
        annotate(&mut world.nodes[0], &Report { created, ..Report::default() });
        let [Action::CreateVolume(volume)] = &world.plan().actions[..] else { panic!() };
        (world.volumes, world.claims) = (vec![volume.clone()], Vec::new());
        world.volumes[0]["status"] = json!({ "phase": "Released" });
        world
    }

    fn plan(&self) -> Plan {
        let cluster = Cluster {
            classes: &objects(&self.classes),
            claims: &objects(&self.claims),
            volumes: &objects(&self.volumes),
            nodes: &objects(&self.nodes),
            deployments: &objects(&self.deployments),
        };
        plan(&cluster, !self.is_disabled)
    }
}

#[test]
fn a_directory_precedes_its_volume_and_is_never_ordered_again() {
    let mut world = World::new();
    let plan = world.plan();
    assert!(plan.actions.is_empty() && plan.orders["node1"].create.contains(DIRECTORY));
    world.volumes = World::released().volumes;
    world.volumes[0]["status"] = json!({});
    assert_eq!(world.plan(), Plan::default());
}

#[test]
fn a_volume_is_deleted_after_its_directory() {
    let mut world = World::released();
    let plan = world.plan();
    assert!(plan.actions.is_empty() && plan.orders["node1"].delete.contains("pvc-1"));
    for (result, actions, warnings) in [(Err("busy".to_owned()), 0, 1), (Ok(()), 1, 0)] {
        let deleted = [("pvc-1".to_owned(), result)].into();
        annotate(&mut world.nodes[0], &Report { deleted, ..Report::default() });
        assert_eq!((world.plan().actions.len(), world.plan().warnings.len()), (actions, warnings));
    }
}

#[test]
fn only_a_released_volume_of_its_own_is_deleted() {
    let annotation = format!("/metadata/annotations/{}", PROVISIONED_BY.replace('/', "~1"));
    for (pointer, value) in [
        ("/status/phase", "Bound"),
        ("/spec/persistentVolumeReclaimPolicy", "Retain"),
        (&annotation, PROVISIONER),
        ("/metadata/name", "copy"),
        ("/spec/local/path", "/storage"),
        ("/spec/local/path", "/storage/pvc-1_shop_data/.."),
        ("/spec/local/path", "/storage/pvc-10_shop_data"),
    ] {
        let mut world = World::released();
        *world.volumes[0].pointer_mut(pointer).unwrap() = value.into();
        assert_eq!(world.plan(), Plan::default(), "{pointer}: {value}");
    }
}

#[test]
fn a_claim_that_cannot_be_served_says_why_or_gets_another_node() {
    let mut world = World::new();
    world.nodes.clear();
    assert_matches!(world.plan().actions[..], [Action::Reschedule(_)]);
    world.claims[0]["spec"]["accessModes"] = json!(["ReadWriteMany"]);
    assert!(world.plan().warnings.first().unwrap().message.contains("ReadWriteOnce"));
}

#[test]
fn the_class_stands_aside_for_the_users_choice() {
    let own = json!({ "metadata": { "name": "nfs", "annotations": { DEFAULT_CLASS: "true" } } });
    let ours = World { claims: Vec::new(), ..World::new() };
    let provisioner = vec![json!({ "metadata": { "name": "local-path-provisioner" } })];
    let classless =
        |phase| vec![json!({ "metadata": { "name": "nas" }, "status": { "phase": phase } })];
    let mut demoted = ours.clone();
    demoted.classes[0]["metadata"]["annotations"][DEFAULT_CLASS] = "false".into();
    for (world, expected) in [
        (World { classes: vec![own.clone()], ..World::default() }, None),
        (World { deployments: provisioner.clone(), ..World::default() }, None),
        (World { deployments: provisioner, ..World::new() }, None),
        (demoted, None),
        (
            World { classes: vec![own, ours.classes[0].clone()], ..ours.clone() },
            Some(Action::MakeDefault(false)),
        ),
        (World { volumes: classless("Bound"), ..ours.clone() }, None),
        (
            World { volumes: classless("Available"), ..ours.clone() },
            Some(Action::MakeDefault(false)),
        ),
        (World { is_disabled: true, ..ours }, Some(Action::DeleteClass)),
    ] {
        assert_eq!(world.plan(), Plan { actions: Vec::from_iter(expected), ..Plan::default() });
    }
}

#[test]
fn a_deletion_follows_no_link() {
    let home = tempfile::tempdir().unwrap();
    let (root, precious) = (home.path().join("storage"), home.path().join("precious"));
    fs::create_dir(&precious).unwrap();
    fs::write(precious.join("file"), "").unwrap();
    let volume = directories::create(&root, DIRECTORY).unwrap();
    symlink(&precious, volume.join("link")).unwrap();
    directories::delete(&volume).unwrap();
    symlink(&precious, &volume).unwrap();
    assert!(directories::create(&root, DIRECTORY).is_err());
    directories::delete(&volume).unwrap();
    assert!(precious.join("file").exists() && !volume.exists());
    assert!(directories::create(&root, "pvc-1/../../escape").is_err());
}
