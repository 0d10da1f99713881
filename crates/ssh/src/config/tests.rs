//! Tests of configuration resolution, both case by case and against `ssh -G`.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use super::destination::Hop;
use super::*;
use crate::hostkey::HostKeyMode;
use crate::target::{Agent, Family, SshTarget};

fn me(home: &Path) -> LocalUser {
    LocalUser { machine: "here.lan".to_owned(), ..LocalUser::current() }.at(home)
}

impl LocalUser {
    fn at(self, home: &Path) -> Self {
        Self { home: home.to_owned(), ..self }
    }
}

/// A home directory with this `~/.ssh/config`.
fn home(text: &str) -> tempfile::TempDir {
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join(".ssh")).unwrap();
    write(&home.path().join(".ssh/config"), text);
    home
}

fn write(path: &Path, text: &str) {
    std::fs::write(path, text).unwrap();
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).unwrap();
}

/// Resolves `host` against `text`, without the system-wide file.
fn resolve_route(text: &str, host: &str) -> Result<(SshTarget, crate::Route), String> {
    let home = home(text);
    let file = home.path().join(".ssh/config");
    let config = SshConfig::read(me(home.path()), file.to_str()).unwrap();
    config.route(host, Settings::default())
}

fn resolve_host(text: &str, host: &str) -> Result<SshTarget, String> {
    resolve_route(text, host).map(|(target, _)| target)
}

fn ok(text: &str, host: &str) -> SshTarget {
    resolve_host(text, host).unwrap()
}

#[test]
fn first_value_wins_and_patterns_select_hosts() {
    let text = "\
# a comment
User everybody
Host web* !web9
    Port 2200
    HostName %h.example.com
Host web1 db
    Port=2201   # said already for web1
    User nobody
Host *
    HostName 192.0.2.1
";
    let web = ok(text, "web1");
    assert_eq!((web.address.as_str(), web.port), ("web1.example.com", 2200));
    assert_eq!(web.user, "everybody");
    assert_eq!((ok(text, "web9").address.as_str(), ok(text, "web9").port), ("192.0.2.1", 22));
    assert_eq!(ok(text, "db").port, 2201);
}

#[test]
fn given_options_override_the_files() {
    let home = home("User file\nPort 1\nIdentityFile ~/file\n");
    let config = SshConfig::read(me(home.path()), None).unwrap();
    let given = Options {
        user: Some("given".to_owned()),
        identity_files: vec!["%d/given".to_owned()],
        ..Options::default()
    };
    let target = config.destination("h", given).unwrap();
    assert_eq!((target.user.as_str(), target.port), ("given", 1));
    assert_eq!(target.keys, [home.path().join("given"), home.path().join("file")]);
}

#[test]
fn trust_options_are_read() {
    let text = "\
Host a
  StrictHostKeyChecking no
  UserKnownHostsFile /dev/null
Host b
  StrictHostKeyChecking ask
  UserKnownHostsFile ~/one \"%d/two %h\"
  HostKeyAlias alias
  HashKnownHosts yes
  IdentityAgent none
  AddressFamily inet6
  ConnectTimeout 1m30
Host c
  IdentitiesOnly yes
  IdentityAgent ~/agent
";
    let a = ok(text, "a").host_keys.unwrap();
    assert_eq!((a.mode, a.learn_into, a.hashed), (HostKeyMode::Off, None, false));
    let b = ok(text, "b");
    let keys = b.host_keys.unwrap();
    assert_eq!((keys.mode, keys.hashed), (HostKeyMode::Yes, true));
    assert!(keys.learn_into.unwrap().ends_with("one"));
    assert!(keys.files[1].ends_with("two b"));
    assert_eq!(b.host_key_alias.as_deref(), Some("alias"));
    assert_eq!((b.agent, b.family), (Agent::None, Family::V6));
    assert_eq!(b.connect_timeout.unwrap().as_secs(), 90);
    let c = ok(text, "c");
    assert!(c.identities_only && matches!(c.agent, Agent::At(path) if path.ends_with("agent")));
    let d = ok(text, "d").host_keys.unwrap();
    assert_eq!(d.mode, HostKeyMode::AcceptNew);
    assert!(d.learn_into.unwrap().ends_with(".ssh/known_hosts"));
}

#[test]
fn jump_hosts_have_settings_of_their_own() {
    let text = "\
Host inner
  ProxyJump ops@middle:2200,[fd00::1]:2201
Host middle
  User ignored
  IdentityFile ~/middle
  ProxyJump outer
Host outer
  HostName outer.example.com
Host fd00::1
  User six
Host *
  ProxyJump none
";
    let inner = ok(text, "inner");
    let six = inner.via.unwrap();
    assert_eq!((six.address.as_str(), six.port, six.user.as_str()), ("fd00::1", 2201, "six"));
    let middle = six.via.unwrap();
    assert_eq!((middle.port, middle.user.as_str()), (2200, "ops"));
    assert!(middle.keys[0].ends_with("middle"));
    let outer = middle.via.unwrap();
    assert_eq!(outer.address, "outer.example.com");
    assert!(outer.via.is_none());
}

#[test]
fn jump_host_cycle_is_rejected() {
    let circle = resolve_host("Host *\n ProxyJump bastion\n", "a").unwrap_err();
    assert!(circle.contains("circle"), "{circle}");
    let two = resolve_host("Host a\n ProxyJump b\nHost b\n ProxyJump a\n", "a").unwrap_err();
    assert!(two.contains("circle"), "{two}");
}

#[test]
fn ssh_proxy_command_is_treated_as_a_jump() {
    for command in ["ssh -W %h:%p ops@gate", "/usr/bin/ssh -q -W '[%h]:%p' -l ops -p 22 gate"] {
        let via = ok(&format!("ProxyJump none\nHost gate\nHost x\nProxyCommand {command}\n"), "x");
        assert!(via.via.is_none(), "the earlier ProxyJump wins: {via:?}");
        let via = ok(&format!("Host x\nProxyCommand {command}\n"), "x").via.unwrap();
        assert_eq!((via.address.as_str(), via.user.as_str()), ("gate", "ops"));
    }
}

#[test]
fn any_other_proxy_command_reaches_the_shell_as_written() {
    for command in [
        "sh -c \"nc '%h'  %p\" # a\\ b",
        "ssh -W %h:%p -o X=y gate",
        "ssh -W %h:%p $GATE",
        "ssh -W other:22 gate",
    ] {
        let (target, route) = resolve_route(&format!("ProxyCommand = {command}\n"), "x").unwrap();
        assert!(target.via.is_none());
        assert_eq!(route.proxy.unwrap().line, command.replace("%h", "x").replace("%p", "22"));
    }
}

#[test]
fn names_are_never_syntax_in_a_command() {
    for text in
        ["ProxyCommand true %h", "Match exec \"true '%n'\"", "KnownHostsCommand /bin/true %H"]
    {
        for name in ["a;b", "$(true)", "`true`", "a b", "a\nb", "a'b", "-v", "*", "{a,b}", "~"] {
            let error = resolve_host(text, name).unwrap_err();
            assert!(error.contains("config:1) was not run: the name"), "{error}");
        }
        for name in ["i-0a_b.example", "fe80::1%eth0"] {
            assert_eq!(ok(text, name).address, name);
        }
    }
    assert!(resolve_host("User a*\nProxyCommand true %r", "x").is_err());
    assert!(resolve_host("User a*\nProxyCommand true %h", "x").is_ok());
}

#[test]
fn an_untrusted_file_supplies_no_command() {
    for text in ["ProxyCommand true", "Match exec true", "KnownHostsCommand /bin/true"] {
        let home = home(text);
        let config = SshConfig::read(me(home.path()), Some("~/.ssh/config")).unwrap();
        let error = config.untrusted().route("x", Settings::default()).unwrap_err();
        assert!(error.contains("untrusted data"), "{error}");
    }
}

#[test]
fn a_destination_does_not_drop_the_proxy_of_its_jump_host() {
    let home = home("Host x\nProxyJump gate\nHost gate\nProxyCommand true\n");
    let config = SshConfig::read(me(home.path()), Some("~/.ssh/config")).unwrap();
    assert!(config.destination("x", Options::default()).unwrap_err().contains("route"));
}

#[test]
fn match_conditions_select_blocks() {
    let text = "\
Match originalhost a,b user root
  Port 1
Match host *.lan !user nobody
  Port 2
Match final host *.example.com
  Port 3
Match all
  HostName %h.example.com
";
    assert_eq!(ok(text, "x.lan").port, 2);
    assert_eq!(ok(text, "x").port, 3);
    for (condition, port) in [
        ("exec true", 1),
        ("exec false", 22),
        ("localnetwork 127.0.0.0/8,::2", 1),
        ("localnetwork ::2", 22),
        ("command k3sup*", 1),
        ("command \"\"", 22),
        ("version OpenSSH_1.*", 22),
    ] {
        assert_eq!(ok(&format!("Match {condition}\n  Port 1\n"), "a").port, port, "{condition}");
    }
    let tagged = "Host a\n  Tag lab\nMatch tagged lab sessiontype exec\n  Port 4\n";
    assert_eq!((ok(tagged, "a").port, ok(tagged, "b").port), (4, 22));
}

#[test]
fn include_applies_within_its_block() {
    let home = home("Host a\n  Include more/*.conf\nInclude ~/last\nHost *\n  Port 9\n");
    std::fs::create_dir(home.path().join(".ssh/more")).unwrap();
    write(&home.path().join(".ssh/more/1.conf"), "Port 1\nHost b\n  Port 2\n");
    write(&home.path().join("last"), "User last\n");
    let config = SshConfig::read(me(home.path()), None).unwrap();
    let resolve_host = |host| config.destination(host, Options::default()).unwrap();
    assert_eq!(resolve_host("a").port, 1);
    // A file included in the block for `a` does not apply to `b`.
    assert_eq!(resolve_host("b").port, 9);
    assert_ne!(resolve_host("c").user, "last");
    assert_eq!(resolve_host("a").user, "last");
    write(&home.path().join(".ssh/config"), "Include config\n");
    let endless = SshConfig::read(me(home.path()), None).unwrap_err();
    assert!(endless.contains("16 files deep"), "{endless}");
}

#[test]
fn a_file_that_others_can_write_is_refused() {
    let home = home("User mallory\n");
    let file = home.path().join(".ssh/config");
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o620)).unwrap();
    let error = SshConfig::read(me(home.path()), None).unwrap_err();
    assert!(error.contains("others can write it"), "{error}");
    assert!(SshConfig::read(me(home.path()), Some("/no/such/file")).is_err());
    assert!(SshConfig::read(me(home.path()), Some("none")).is_ok());
}

#[test]
fn mistakes_are_named_with_their_line() {
    for (text, part) in [
        ("\nPort none\n", "config:2: `none` is not a valid port"),
        ("User a b\n", "config:1: user takes one value"),
        ("IdentitiesOnly maybe\n", "`yes` or `no`"),
        ("StrictHostKeyChecking perhaps\n", "cannot be `perhaps`"),
        ("ProxyCommand\n", "config:1: proxycommand has no value"),
        ("ProxyCommand nc %q\n", "config:1): unsupported token %q"),
        ("Match localnetwork lan\n", "config:1: `lan` is not a valid network"),
        ("Match weather fine\n", "config:1: Match weather is not supported"),
        ("ConnectTimeout soon\n", "not a valid duration"),
        ("IdentityFile ~/%q\n", "unsupported token %q"),
        ("ProxyJump a;b\n", "`a;b` is not a valid host"),
        ("Match\n", "no condition"),
    ] {
        let error = resolve_host(text, "h").unwrap_err();
        assert!(error.contains(part), "{text}: {error}");
    }
    let home = home("Host \"a\n");
    let error = SshConfig::read(me(home.path()), None).unwrap_err();
    assert!(error.contains("config:1: a quote is not closed"), "{error}");
}

#[test]
fn jump_hosts_are_parsed() {
    for (text, host) in [
        ("h", "h"),
        ("u@h:22", "h"),
        ("u@d@h", "h"),
        ("[::1]:22", "::1"),
        ("::1", "::1"),
        ("ssh://u@h:22/", "h"),
    ] {
        assert_eq!(Hop::parse(text).unwrap().host, host, "{text}");
    }
    for text in ["", "-oX", "h:0", "h:x", "a b", "$(id)", "[::1", "u@", "@h"] {
        assert!(Hop::parse(text).is_none(), "{text}");
    }
}

/// Configuration files whose results are compared with the output of `ssh -G`.
const FILES: &[&str] = &[
    "Host a\n HostName %h.x\n Port 22\n User u\nHost *\n Port 23\n User v\n",
    "Host a b\n Port 1\nHost !a *\n Port 2\nHost *\n Port 3\n",
    "Host=a\n\tPort = 5\n  User=\"some body\" # end\nHost ?\nPort 6\n",
    "Host \"a\" 'b'\n Port 7\n  # Port 8\nHost A\n Port 9\n",
    "Match host a\n Port 1\nMatch host a.x,b user root\n Port 2\nMatch !host b\n Port 3\n",
    "HostName %h.x\nMatch host a.x\n Port 4\nMatch originalhost a\n User o\n",
    "Match final host *.x\n Port 8\nMatch all\n HostName %h.x\n User m\n",
    "Match user root\n Port 2\nHost b\n User b\nMatch user b\n Port 3\n",
    "Host a b A\nProxyCommand none\nProxyJump g\n",
    "Host a b A\nProxyJump g:2,h\nProxyJump i\n",
    "IdentityFile /x\nIdentityFile /y\nIdentityFile /x\nIdentitiesOnly yes\n",
    "IdentityFile /k/%h-%r-%p-%n\nHost a\n HostName c\n User r\n Port 77\n",
    "UserKnownHostsFile /a /b\nUserKnownHostsFile /c\nStrictHostKeyChecking accept-new\n",
    "StrictHostKeyChecking off\nHostKeyAlias k\nHashKnownHosts yes\n",
    "AddressFamily inet\nConnectTimeout 90\nHost b\nConnectTimeout 5\n",
    "Match exec \"test %h = a\"\n Port 1\nMatch !exec \"test %n = b\" exec true\n User e\n",
    "HostName %h.x\nPort 5\nUser u\nMatch exec \"test %k,%p,%r = a.x,5,u\"\n HashKnownHosts yes\n",
    "Match host none exec \"kill $$\"\n Port 1\nMatch final exec \"test %h = a\"\n Port 2\n",
    "CanonicalizeHostname yes\nHostName %h.x\nHost a.x\n Port 3\nMatch canonical\n User c\n",
];

#[test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
fn results_match_openssh() {
    let found = Command::new("ssh").arg("-V").stderr(Stdio::null()).status();
    assert!(
        found.is_ok_and(|status| status.success()),
        "ssh is not installed: install it with `cargo xtask tools`"
    );
    for text in FILES {
        let home = home(text);
        let file = home.path().join(".ssh/config");
        let config = SshConfig::read(LocalUser::current(), file.to_str()).unwrap();
        for host in ["a", "b", "A"] {
            let output = Command::new("ssh").arg("-G").arg("-F").arg(&file).arg(host).output();
            let output = output.unwrap();
            let ssh_output = String::from_utf8_lossy(&output.stdout).into_owned();
            assert!(output.status.success(), "{text}\n{}", String::from_utf8_lossy(&output.stderr));
            let ours = config.destination(host, Options::default()).unwrap();
            compare(&ssh_output, &ours, &format!("{host} in\n{text}"));
        }
    }
}

fn compare(ssh_output: &str, ours: &SshTarget, about: &str) {
    let all = |keyword: &str| -> Vec<&str> {
        let lines = ssh_output.lines().filter_map(|line| line.split_once(' '));
        lines.filter(|(word, _)| *word == keyword).map(|(_, value)| value).collect()
    };
    let one = |keyword: &str| all(keyword).first().copied().unwrap_or_default();
    let keys = ours.host_keys.as_ref().unwrap();
    assert_eq!(ours.address, one("hostname"), "{about}");
    assert_eq!(ours.port.to_string(), one("port"), "{about}");
    assert_eq!(ours.user, one("user"), "{about}");
    assert_eq!(ours.identities_only, one("identitiesonly") == "yes", "{about}");
    if !ours.keys.is_empty() {
        let files: Vec<PathBuf> = all("identityfile").iter().map(PathBuf::from).collect();
        // `ssh -G` prints tokens unexpanded.
        let shown = files.iter().any(|file| file.to_string_lossy().contains('%'));
        assert!(shown || ours.keys == files, "{about}: {files:?}");
    }
    assert_eq!(ours.host_key_alias.as_deref().unwrap_or_default(), one("hostkeyalias"), "{about}");
    assert_eq!(keys.hashed, one("hashknownhosts") == "yes", "{about}");
    let mode = match one("stricthostkeychecking") {
        "false" => HostKeyMode::Off,
        // OpenSSH reports `ask` if the option is unset.
        "accept-new" | "ask" => HostKeyMode::AcceptNew,
        other => panic!("{other}"),
    };
    assert_eq!(keys.mode, mode, "{about}");
    let first = one("userknownhostsfile").split(' ').next().unwrap();
    assert_eq!(keys.files[0].display().to_string(), first, "{about}");
    let family = match one("addressfamily") {
        "inet" => Family::V4,
        "any" => Family::Any,
        other => panic!("{other}"),
    };
    assert_eq!(ours.family, family, "{about}");
    let timeout = ours.connect_timeout.map_or("none".to_owned(), |time| time.as_secs().to_string());
    assert_eq!(timeout, one("connecttimeout"), "{about}");
    let mut hops = Vec::new();
    let mut next = ours.via.as_deref();
    while let Some(hop) = next {
        let port = if hop.port == 22 { String::new() } else { format!(":{}", hop.port) };
        hops.insert(0, format!("{}{port}", hop.address));
        next = hop.via.as_deref();
    }
    assert_eq!(hops.join(","), one("proxyjump"), "{about}");
}

#[test]
fn match_canonical_holds_only_where_there_is_a_last_pass() {
    let port = |more: &str| {
        resolve_host(&format!("Match canonical\n Port 2\n{more}"), "web").unwrap().port
    };
    assert_eq!((port(""), port("Match final\n")), (22, 2));
}
