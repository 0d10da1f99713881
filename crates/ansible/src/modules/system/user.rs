//! The `user` module: manages a user account.

mod ssh_key;

use bytes::Bytes;
use chrono::DateTime;
use k3sup_rs_protocol::{Change, ChangeResult, CommandSpec, Read, ReadResult, UserFacts};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::args::{State, text as argument};
use crate::modules::files::edit::file_read;
use crate::modules::files::paths::observe_path;
use crate::modules::host_commands::{change_command, outputs, run, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, path_read,
    unexpected_response,
};

/// A script that creates the home directory `$1` of the user `$0` from the skeleton `$2`, unless it
/// was just moved there. `$3` is the umask, or empty for the system's.
const CREATE_HOME_SCRIPT: &str = r#"
[ -e "$1" ] && exit 0
mask=${3:-$(awk '$1 == "UMASK" {print $2}' /etc/login.defs 2>/dev/null)}
mkdir -p "$1" || exit 1
if [ -d "$2" ]; then cp -a "$2/." "$1" || exit 1; fi
chmod "$(printf %o $((0777 & ~0${mask:-022})))" "$1" && chown -hR "$0:" "$1"
"#;

/// The file with the password hashes (shadow(5)).
const SHADOW: &str = "/etc/shadow";

pub(crate) static USER: ModuleSpec = ModuleSpec {
    conclude,
    ..module_spec(
        "user",
        &[
            "name",
            "user",
            "state",
            "uid",
            "non_unique",
            "group",
            "groups",
            "comment",
            "home",
            "shell",
            "password",
            "password_lock",
            "password_expire_max",
            "password_expire_min",
            "password_expire_warn",
            "force",
            "remove",
            "create_home",
            "createhome",
            "skeleton",
            "system",
            "move_home",
            "append",
            "generate_ssh_key",
            "ssh_key_bits",
            "ssh_key_type",
            "ssh_key_file",
            "ssh_key_comment",
            "ssh_key_passphrase",
            "update_password",
            "expires",
            "umask",
            // Arguments for systems other than Linux.
            "authorization",
            "hidden",
            "login_class",
            "profile",
            "role",
        ],
        &["name|user"],
        observe,
        plan,
    )
};

#[derive(Deserialize)]
struct Args {
    #[serde(alias = "user")]
    name: String,
    #[serde(default)]
    state: State,
    uid: Option<u32>,
    #[serde(default)]
    non_unique: bool,
    group: Option<String>,
    groups: Option<Vec<String>>,
    comment: Option<String>,
    home: Option<String>,
    shell: Option<String>,
    password: Option<String>,
    password_lock: Option<bool>,
    password_expire_max: Option<i64>,
    password_expire_min: Option<i64>,
    password_expire_warn: Option<i64>,
    #[serde(default)]
    force: bool,
    #[serde(default)]
    remove: bool,
    #[serde(alias = "createhome")]
    create_home: Option<bool>,
    skeleton: Option<String>,
    #[serde(default)]
    system: bool,
    #[serde(default)]
    move_home: bool,
    #[serde(default)]
    append: bool,
    #[serde(default)]
    generate_ssh_key: bool,
    ssh_key_bits: Option<u32>,
    ssh_key_type: Option<String>,
    ssh_key_file: Option<String>,
    ssh_key_comment: Option<String>,
    ssh_key_passphrase: Option<String>,
    #[serde(default)]
    update_password: UpdatePassword,
    expires: Option<f64>,
    umask: Option<String>,
}

/// When `password` is applied.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum UpdatePassword {
    #[default]
    Always,
    OnCreate,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let name = argument(args, &["name", "user"]);
    let shadow = ["password", "password_lock", "expires"].iter().any(|key| args.contains_key(*key));
    let usual_home = name.map(|name| format!("/home/{name}"));
    let home = argument(args, &["home"]).or(usual_home.as_deref());
    let name = name.map(|name| Read::User { name: name.to_owned() });
    let home = observe_path(home, |home| vec![path_read(home, false)]);
    name.into_iter().chain(shadow.then(|| file_read(SHADOW))).chain(home).collect()
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let mut args: Args = input.decode()?;
    args.home = args.home.map(|home| host_state.expand_user(input, &home)).transpose()?;
    let existing = host_state.user(&args.name)?;
    let mut plan = ModulePlan::default();
    plan.set_result("name", args.name.as_str());
    let other_systems = ["authorization", "hidden", "login_class", "profile", "role"];
    plan.warn_unused(input, &other_systems, "it does not apply to Linux");
    let present = args.state == State::Present;
    plan.set_result("state", if present { "present" } else { "absent" });
    match existing {
        None if !present => {}
        Some(_) if !present => {
            let mut argv = vec!["userdel"];
            argv.extend(args.force.then_some("--force"));
            argv.extend(args.remove.then_some("--remove"));
            argv.extend(["--", &args.name]);
            plan.change(run(&argv), format!("user {} exists", args.name));
            plan.set_result("remove", args.remove);
            plan.set_result("force", args.force);
        }
        Some(existing) => {
            plan_usermod(host_state, &mut plan, &args, existing)?;
            if input.is_user_playbook() {
                plan_missing_home(host_state, &mut plan, &args, existing)?;
            }
            set_user_fields(&mut plan.result, existing);
            plan.set_result("append", args.append);
            plan.set_result("move_home", args.move_home);
        }
        None => {
            let create_home = args.create_home.unwrap_or(true);
            plan.change(
                useradd_change(host_state, &args, create_home)?,
                format!("user {} does not exist", args.name),
            );
            plan.set_result("create_home", create_home);
            plan.set_result("system", args.system);
        }
    }
    if present {
        if let Some(groups) = &args.groups {
            plan.set_result("groups", groups.join(","));
        }
        if let Some(password) = &args.password {
            plan.set_result("password", "NOT_LOGGING_PASSWORD");
            if !password.is_empty() && !password.starts_with(['$', '!', '*']) {
                plan.warn(
                    "`password` appears not to have been hashed; use the `password_hash` filter",
                );
            }
        }
        plan_password(host_state, &mut plan, &args, existing.is_some())?;
        if args.generate_ssh_key {
            ssh_key::plan(host_state, &mut plan, &args, existing)?;
        }
        if !plan.changes.is_empty() {
            // Read the resulting account back from the host.
            let read_back = change_command(&["getent", "passwd", &args.name]);
            plan.changes.push(Change::Run(read_back));
        }
    }
    Ok(plan)
}

fn useradd_change(
    host_state: &HostState,
    args: &Args,
    create_home: bool,
) -> Result<Change, PlanError> {
    let uid = args.uid.map(|uid| uid.to_string());
    let groups = args.groups.as_ref().map(|groups| groups.join(","));
    let umask = args.umask.as_ref().map(|umask| format!("UMASK={umask}"));
    let mut argv = vec!["useradd"];
    argv.extend(args.non_unique.then_some("--non-unique"));
    argv.extend(args.system.then_some("--system"));
    // `useradd` cannot create the user's group if a group of that name already exists.
    if args.group.is_none() && host_state.getent_entry("group", &args.name)?.is_some() {
        argv.push("--no-user-group");
    }
    argv.push(if create_home { "--create-home" } else { "--no-create-home" });
    let options = [
        ("--uid", uid.as_deref()),
        ("--gid", args.group.as_deref()),
        ("--groups", groups.as_deref().filter(|groups| !groups.is_empty())),
        ("--comment", args.comment.as_deref()),
        ("--home-dir", args.home.as_deref()),
        ("--shell", args.shell.as_deref()),
        ("--skel", args.skeleton.as_deref().filter(|_| create_home)),
        ("--key", umask.as_deref().filter(|_| create_home)),
    ];
    for (option, value) in options {
        argv.extend(value.into_iter().flat_map(|value| [option, value]));
    }
    argv.extend(["--", &args.name]);
    Ok(run(&argv))
}

fn plan_usermod(
    host_state: &HostState,
    plan: &mut ModulePlan,
    args: &Args,
    existing: &UserFacts,
) -> Result<(), PlanError> {
    let mut options: Vec<String> = Vec::new();
    let mut reasons = Vec::new();
    let mut record_difference = |option: &str, label: &str, current: &str, wanted: &str| {
        options.extend([option.to_owned(), wanted.to_owned()]);
        reasons.push(format!("{label} is {current:?}, should be {wanted:?}"));
    };
    if let Some(uid) = args.uid.filter(|uid| *uid != existing.uid) {
        record_difference("--uid", "the UID", &existing.uid.to_string(), &uid.to_string());
    }
    if let Some(group) = &args.group
        && *group != existing.group
        && *group != existing.gid.to_string()
    {
        record_difference("--gid", "the group", &existing.group, group);
    }
    if let Some(comment) = args.comment.as_ref().filter(|comment| **comment != existing.comment) {
        record_difference("--comment", "the comment", &existing.comment, comment);
    }
    if let Some(shell) = args.shell.as_ref().filter(|shell| **shell != existing.shell) {
        record_difference("--shell", "the shell", &existing.shell, shell);
    }
    if let Some(home) = &args.home
        && home.trim_end_matches('/') != existing.home.trim_end_matches('/')
    {
        record_difference("--home", "the home directory", &existing.home, home);
    }
    if let Some(wanted) = &args.groups {
        let mut wanted: Vec<String> =
            wanted.iter().filter(|name| !name.is_empty()).cloned().collect();
        for name in &mut wanted {
            // A group may also be given by its GID.
            if name.parse::<u32>().is_ok() {
                let entry = host_state.getent_entry("group", name)?;
                *name = entry.and_then(|entry| entry.into_iter().next()).unwrap_or_default();
            }
        }
        wanted.retain(|name| *name != existing.group);
        if args.append {
            wanted.extend(existing.groups.iter().cloned());
        }
        wanted.sort();
        wanted.dedup();
        if wanted != existing.groups {
            record_difference(
                "--groups",
                "the supplementary group list",
                &existing.groups.join(","),
                &wanted.join(","),
            );
        }
    }
    if !reasons.is_empty() {
        let mut argv = vec!["usermod"];
        argv.extend(options.iter().map(String::as_str));
        let moves = args.move_home && argv.contains(&"--home");
        argv.extend(moves.then_some("--move-home"));
        argv.extend(args.non_unique.then_some("--non-unique"));
        argv.extend(["--", &args.name]);
        plan.change(run(&argv), format!("user {}: {}", args.name, reasons.join(", ")));
    }
    Ok(())
}

/// Creates the home directory of an existing user if it is missing.
fn plan_missing_home(
    host_state: &HostState,
    plan: &mut ModulePlan,
    args: &Args,
    existing: &UserFacts,
) -> Result<(), PlanError> {
    let home = args.home.as_deref().unwrap_or(&existing.home);
    if args.create_home != Some(false)
        && home.starts_with('/')
        && host_state.path(home, false)?.is_none()
    {
        let skeleton = args.skeleton.as_deref().unwrap_or("/etc/skel");
        let umask = args.umask.as_deref().unwrap_or_default();
        let create = run(&["/bin/sh", "-c", CREATE_HOME_SCRIPT, &args.name, home, skeleton, umask]);
        plan.change(create, format!("{home} does not exist"));
    }
    Ok(())
}

/// Plans the password, its lock, and the expiry of the password and the account.
fn plan_password(
    host_state: &HostState,
    plan: &mut ModulePlan,
    args: &Args,
    exists: bool,
) -> Result<(), PlanError> {
    let needs_shadow =
        args.password.is_some() || args.password_lock.is_some() || args.expires.is_some();
    let line = if needs_shadow && exists { shadow(host_state, &args.name)? } else { Vec::new() };
    let field = |index: usize| line.get(index).map_or("", String::as_str);
    let name = args.name.as_str();
    let should_update = args.update_password == UpdatePassword::Always || !exists;
    let mut is_locked = field(1).starts_with('!');
    if let Some(password) = args.password.as_ref().filter(|_| should_update)
        && field(1).trim_start_matches('!') != password.trim_start_matches('!')
    {
        // Use standard input, because all users can read a command's arguments.
        let stdin = Some(Bytes::from(format!("{name}:{password}\n")));
        let change = CommandSpec { stdin, ..change_command(&["chpasswd", "--encrypted"]) };
        plan.change(Change::Run(change), format!("{name} has a different password"));
        // The lock is a `!` in front of the hash, so the new hash replaces it.
        is_locked = password.starts_with('!');
    }
    match args.password_lock {
        Some(true) if !is_locked => {
            plan.change(
                run(&["usermod", "--lock", "--", name]),
                format!("the password of {name} is not locked"),
            );
        }
        Some(false) if is_locked => {
            plan.change(
                run(&["usermod", "--unlock", "--", name]),
                format!("the password of {name} is locked"),
            );
        }
        _ => {}
    }
    if let Some(expires) = args.expires {
        #[expect(
            clippy::cast_possible_truncation,
            reason = "the number of days since 1970 fits in an i64"
        )]
        let days = (expires / 86_400.0).floor() as i64;
        let wanted = if expires < 0.0 { String::new() } else { days.to_string() };
        if field(7) != wanted {
            let date = DateTime::from_timestamp(days * 86_400, 0).unwrap_or_default();
            let date = date.format("%Y-%m-%d").to_string();
            let date = if expires < 0.0 { "" } else { &date };
            let change = run(&["usermod", "--expiredate", date, "--", name]);
            plan.change(change, format!("{name} has a different expiry date"));
        }
    }
    for (option, wanted, index) in [
        ("--mindays", args.password_expire_min, 3),
        ("--maxdays", args.password_expire_max, 4),
        ("--warndays", args.password_expire_warn, 5),
    ] {
        let Some(wanted) = wanted.map(|days| days.to_string()) else { continue };
        let line = if exists { shadow(host_state, name)? } else { Vec::new() };
        if line.get(index) != Some(&wanted) {
            let change = run(&["chage", option, &wanted, "--", name]);
            plan.change(change, format!("the password of {name} has different aging limits"));
        }
    }
    Ok(())
}

/// Returns the fields of the user's line in [`SHADOW`].
fn shadow(host_state: &HostState, name: &str) -> Result<Vec<String>, PlanError> {
    match host_state.get(&file_read(SHADOW))? {
        ReadResult::File(bytes) => {
            let content = text(bytes.as_deref().unwrap_or_default());
            let line = content.lines().find(|line| line.split(':').next() == Some(name));
            Ok(line.unwrap_or_default().split(':').map(str::to_owned).collect())
        }
        other => Err(unexpected_response(other)),
    }
}

fn set_user_fields(result: &mut Map<String, Json>, user: &UserFacts) {
    let mut set = |key: &str, value: Json| result.insert(key.to_owned(), value);
    set("uid", user.uid.into());
    set("group", user.gid.into());
    set("home", user.home.as_str().into());
    set("shell", user.shell.as_str().into());
    set("comment", user.comment.as_str().into());
}

fn conclude(_: &ModuleInput, result: &mut Map<String, Json>, change_results: &[ChangeResult]) {
    let stdouts: Vec<String> = outputs(change_results).map(|output| text(&output.stdout)).collect();
    for output_line in &stdouts {
        let fields: Vec<&str> = output_line.split(':').collect();
        if let [_, _, uid, gid, comment, home, shell] = fields.as_slice() {
            let user = UserFacts {
                uid: uid.parse().unwrap_or_default(),
                gid: gid.parse().unwrap_or_default(),
                home: (*home).to_owned(),
                shell: (*shell).to_owned(),
                comment: (*comment).to_owned(),
                ..UserFacts::default()
            };
            set_user_fields(result, &user);
        } else if output_line.starts_with("ssh-") || output_line.starts_with("ecdsa-") {
            result.insert("ssh_public_key".to_owned(), output_line.as_str().into());
        } else if output_line.contains(" SHA256:") {
            result.insert("ssh_fingerprint".to_owned(), output_line.as_str().into());
        }
    }
    // The first command is the one that adds, modifies or removes the account.
    if let Some(output) = outputs(change_results).next() {
        result.insert("stdout".to_owned(), text(&output.stdout).into());
        result.insert("stderr".to_owned(), text(&output.stderr).into());
    }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::Output;
    use serde_json::json;

    use super::*;
    use crate::modules::tests::{input, plan_with};

    fn ada() -> UserFacts {
        UserFacts {
            uid: 1000,
            gid: 1000,
            home: "/home/ada".into(),
            shell: "/bin/sh".into(),
            group: "ada".into(),
            groups: vec!["adm".into(), "sudo".into()],
            ..UserFacts::default()
        }
    }

    fn commands(args: Json, user: Option<&UserFacts>) -> Vec<String> {
        let plan = plan_with("user", &input(args), |read| match read {
            Read::User { .. } => ReadResult::User(user.cloned()),
            Read::File { .. } => {
                ReadResult::File(Some(Bytes::from_static(b"ada:!$6$x:1:0:99999:7:::\n")))
            }
            Read::Path { .. } => ReadResult::Path(None),
            Read::Command(_) => ReadResult::Output(Output { status: 2, ..Output::default() }),
            other => panic!("{other:?}"),
        });
        let argv = |change: &Change| match change {
            Change::Run(spec) => spec.argv.join(" "),
            other => panic!("{other:?}"),
        };
        let all: Vec<String> = plan.unwrap().changes.iter().map(argv).collect();
        all.into_iter().filter(|line| !line.starts_with("getent")).collect()
    }

    #[test]
    fn accounts_are_created_and_modified_idempotently() {
        for (args, user, wanted) in [
            (
                json!({"name": "ada", "shell": "/bin/bash", "groups": "sudo,adm"}),
                None,
                vec!["useradd --create-home --groups sudo,adm --shell /bin/bash -- ada"],
            ),
            (
                json!({"name": "db", "system": true, "create_home": false}),
                None,
                vec!["useradd --system --no-create-home -- db"],
            ),
            (json!({"name": "ada", "groups": ["sudo", "adm"], "uid": 1000}), Some(ada()), vec![]),
            (
                json!({"name": "ada", "groups": "docker", "append": true}),
                Some(ada()),
                vec!["usermod --groups adm,docker,sudo -- ada"],
            ),
            (
                json!({"name": "ada", "groups": "docker"}),
                Some(ada()),
                vec!["usermod --groups docker -- ada"],
            ),
            (json!({"name": "ada", "groups": "sudo", "append": true}), Some(ada()), vec![]),
            (json!({"name": "ada", "password": "$6$x"}), Some(ada()), vec![]),
            (json!({"name": "ada", "password": "$6$y"}), Some(ada()), vec!["chpasswd --encrypted"]),
            (
                json!({"name": "ada", "password": "$6$y", "update_password": "on_create"}),
                Some(ada()),
                vec![],
            ),
            (
                json!({"name": "ada", "password": "$6$y", "password_lock": true}),
                Some(ada()),
                vec!["chpasswd --encrypted", "usermod --lock -- ada"],
            ),
            (
                json!({"name": "ada", "password_lock": false}),
                Some(ada()),
                vec!["usermod --unlock -- ada"],
            ),
            (
                json!({"name": "ada", "state": "absent", "remove": true}),
                Some(ada()),
                vec!["userdel --remove -- ada"],
            ),
            (json!({"name": "ada", "state": "absent"}), None, vec![]),
        ] {
            assert_eq!(commands(args.clone(), user.as_ref()), wanted, "{args}");
        }
    }
}
