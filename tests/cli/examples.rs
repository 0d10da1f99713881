//! The shipped examples: the virtual machine inventories and their provisioning scripts (no machine
//! is started here), and the example of a lab in CI, which is run.

use std::path::Path;
use std::process::Command;

use crate::support::{BINARY, Lab, shown};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

const SCRIPTS: [&str; 3] = ["vagrant/provision", "multipass/provision", "examples/lab-in-ci"];

/// Runs every block of a Vagrantfile with as many arguments as Vagrant passes to it.
const LOAD_VAGRANTFILE: &str = "
class Settings
  def provider(_name) = yield(self, self)
  def method_missing(*) = block_given? ? yield(self) : self
end
Vagrant = Settings.new
load ARGV[0]
";

/// Runs `k3sup-rs ARGUMENTS` with an empty home directory and returns its output.
#[track_caller]
fn run_k3sup(args: &[&str]) -> String {
    let home = tempfile::tempdir().expect("temporary directory");
    let mut command = Command::new(BINARY);
    for name in ["HOME", "XDG_CONFIG_HOME", "XDG_STATE_HOME", "XDG_CACHE_HOME"] {
        command.env(name, home.path());
    }
    let output = command.args(args).current_dir(ROOT).output().expect("the binary runs");
    assert!(output.status.success(), "{args:?}: {}", shown(&output));
    String::from_utf8_lossy_owned(output.stdout)
}

/// Asserts that `program` accepts a file of the repository.
#[track_caller]
fn check(program: &str, args: &[&str], file: &str) {
    let output = Command::new(program).args(args).arg(Path::new(ROOT).join(file)).output();
    let output = output.unwrap_or_else(|error| panic!("cannot run {program}; install it: {error}"));
    assert!(output.status.success(), "{program} {file}: {}", shown(&output));
}

#[test]
fn inventories_of_virtual_machines_lead_to_three_servers_behind_a_balancer() {
    let addresses = "{addresses: {server1: 192.168.56.11, server2: 192.168.56.12, \
                     server3: 192.168.56.13, agent1: 192.168.56.21, lb1: 192.168.56.31}}";
    for (inventory, more) in [
        ("inventories/vagrant.yaml", &[][..]),
        ("inventories/multipass.yaml", &["-e", addresses][..]),
    ] {
        let run = |subcommand: &[&str]| run_k3sup(&[subcommand, &["-i", inventory], more].concat());
        let graph = run(&["inventory", "graph"]);
        for host in ["server1", "server2", "server3", "agent1", "lb1"] {
            assert!(graph.contains(host), "{inventory}: {graph}");
        }
        let balancer = run(&["render", "haproxy"]);
        for last in [11, 12, 13] {
            let server = format!(" 192.168.56.{last}:6443 ");
            assert!(balancer.contains(&server), "{inventory}: {balancer}");
        }
        let config = run(&["render", "config", "--host", "server1"]);
        assert!(config.contains("node-ip: 192.168.56.11"), "{inventory}: {config}");
    }
}

/// Each machine of the Vagrantfile must be in the inventory with the same address.
#[test]
fn the_vagrantfile_and_its_inventory_agree() {
    let read = |name: &str| std::fs::read_to_string(Path::new(ROOT).join(name)).expect("a file");
    let (machines, inventory) = (read("vagrant/Vagrantfile"), read("inventories/vagrant.yaml"));
    let mut count = 0;
    for line in machines.lines().filter(|line| line.contains("=> \"192.168.")) {
        let words: Vec<&str> = line.split('"').collect();
        let [_, name, _, address, ..] = words.as_slice() else { panic!("{line}") };
        let expected = format!("{name}: {{node_ip: {address}}}");
        assert!(inventory.contains(&expected), "{expected}");
        count += 1;
    }
    assert_eq!(count, 5);
    assert!(inventory.contains("vagrant/.vagrant/ssh-config"));
    assert!(read("vagrant/provision").contains("vagrant ssh-config >.vagrant/ssh-config"));
}

#[test]
fn scripts_are_well_formed() {
    for script in SCRIPTS {
        check("bash", &["-n"], script);
    }
}

#[test]
#[ignore = "needs ShellCheck and Ruby: run `cargo xtask test`"]
fn scripts_pass_shellcheck_and_ruby() {
    for script in SCRIPTS {
        check("shellcheck", &[], script);
    }
    check("ruby", &["-e", LOAD_VAGRANTFILE], "vagrant/Vagrantfile");
}

#[test]
fn the_example_of_a_lab_in_ci_runs() {
    let lab = Lab::new(3, 1);
    let output = Command::new(Path::new(ROOT).join("examples/lab-in-ci"))
        .arg(&lab.inventory)
        .env("K3SUP", BINARY)
        .current_dir(lab.dir.path())
        .output()
        .expect("the script runs");
    assert!(output.status.success(), "{}", shown(&output));
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.trim_end().ends_with("the cluster is whole again"), "{}", shown(&output));
}

#[test]
fn multipass_addresses_are_found_in_any_column() {
    for table in [
        "Name,State,Ipv4,Ipv6\nvm,Running,192.0.2.7,",
        "Name,State,Zone,Zone available,Ipv4\nvm,Running,zone1,true,192.0.2.7",
    ] {
        let home = tempfile::tempdir().unwrap();
        std::fs::copy(Path::new(ROOT).join("multipass/provision"), home.path().join("provision"))
            .unwrap();
        let script = r#"mkdir .state; touch .state/id .state/id.pub
            multipass() { echo "$TABLE"; }; export -f multipass
            K3SUP=true bash provision && cat .state/addresses.yaml"#;
        let mut bash = Command::new("bash");
        let output =
            bash.args(["-c", script]).env("TABLE", table).current_dir(&home).output().unwrap();
        assert!(shown(&output).contains("  server3: 192.0.2.7\n"), "{}", shown(&output));
    }
}
