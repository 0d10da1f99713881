//! A simulated host for the tests of modules.

use bytes::Bytes;
use k3sup_rs_protocol::{
    Change, ChangeResult, CommandSpec, Facts, FileContent, HostHttpResponse, Output, PackageFacts,
    PathFacts, PathKind, Read, ReadResult, ServiceFacts, UserFacts,
};
use serde_json::{Map, Value as Json};

use super::tests::{file_facts, input, plan_with};
use super::{ModuleInput, ModulePlan, find};

/// The state of a host. A query command that is not listed fails.
#[derive(Clone, Default)]
pub(super) struct TestHost {
    pub(super) facts: Facts,
    /// Paths with their content. A path that ends with `/` is a directory.
    pub(super) files: Vec<(&'static str, &'static str)>,
    /// Parts of command lines with their output.
    pub(super) commands: Vec<(&'static str, &'static str)>,
    pub(super) user: Option<UserFacts>,
    pub(super) service: ServiceFacts,
    pub(super) package_manager: Option<&'static str>,
}

impl TestHost {
    pub(super) fn with_file(mut self, path: &'static str, content: &'static str) -> Self {
        self.files.push((path, content));
        self
    }

    pub(super) fn with_command(mut self, part: &'static str, stdout: &'static str) -> Self {
        self.commands.push((part, stdout));
        self
    }

    /// Plans `module` as a task of a user's playbook.
    pub(super) fn try_plan(&self, module: &str, args: &Json) -> Result<ModulePlan, String> {
        plan_with(module, &task_input(args), |read| self.answer(read))
    }

    #[track_caller]
    pub(super) fn plan(&self, module: &str, args: &Json) -> ModulePlan {
        self.try_plan(module, args).unwrap()
    }

    /// Plans `module` as a task with `register`.
    #[track_caller]
    pub(super) fn plan_registered(&self, module: &str, args: &Json) -> ModulePlan {
        let mut input = task_input(args);
        input.is_registered = true;
        plan_with(module, &input, |read| self.answer(read)).unwrap()
    }

    /// Asserts, for each task's arguments, that the [`outline`] of the plan or the error contains
    /// the text. An empty text means that there is nothing to do or to report.
    #[track_caller]
    pub(super) fn assert_plans(&self, module: &str, table: &[(Json, &str)]) {
        let wrong = table.iter().filter_map(|(args, expected)| {
            let plan = self.try_plan(module, args);
            let actual = plan.map_or_else(|error| format!("error: {error}"), |plan| outline(&plan));
            let is_right = actual.contains(expected) && actual.is_empty() == expected.is_empty();
            (!is_right).then(|| format!("{args}\n  expected: {expected}\n  actual: {actual}"))
        });
        let wrong: Vec<String> = wrong.collect();
        assert!(wrong.is_empty(), "{module}:\n{}", wrong.join("\n"));
    }

    /// Returns the result of a task whose commands print `outputs`.
    #[track_caller]
    pub(super) fn result(&self, module: &str, args: &Json, outputs: &[&'static str]) -> Json {
        let outputs = outputs.iter().map(|stdout| ChangeResult::Output(output(stdout, 0)));
        self.result_after(module, args, &outputs.collect::<Vec<_>>())
    }

    /// Returns the result of a task whose changes yield `results`.
    #[track_caller]
    pub(super) fn result_after(&self, module: &str, args: &Json, results: &[ChangeResult]) -> Json {
        let mut result = self.plan(module, args).result;
        (find(module).unwrap().conclude)(&task_input(args), &mut result, results);
        result.into()
    }

    fn content(&self, path: &str) -> Option<Bytes> {
        let file = self.files.iter().find(|(name, _)| *name == path);
        file.map(|(_, content)| Bytes::from_static(content.as_bytes()))
    }

    fn path(&self, path: &str) -> Option<PathFacts> {
        let prefix = format!("{}/", path.trim_end_matches('/'));
        if self.files.iter().any(|(name, _)| name.starts_with(&prefix)) {
            return Some(PathFacts { kind: PathKind::Directory, ..file_facts("", 0o755) });
        }
        self.content(path).map(|_| file_facts("00", 0o644))
    }

    pub(super) fn answer(&self, read: &Read) -> ReadResult {
        let names_in = |prefix: &str| {
            let names = self.files.iter().filter(|(name, _)| name.starts_with(prefix));
            ReadResult::Names(Some(names.map(|(name, _)| (*name).to_owned()).collect()))
        };
        match read {
            Read::Facts => ReadResult::Facts(Box::new(self.facts.clone())),
            Read::Path { path, .. } => ReadResult::Path(self.path(path)),
            Read::File { path, .. } | Read::TcpText { host: path, .. } => {
                ReadResult::File(self.content(path))
            }
            Read::Glob { pattern } => names_in(pattern.split('*').next().unwrap()),
            Read::Directory { .. } => ReadResult::Names(None),
            Read::Digest { .. } => ReadResult::Text("aa".to_owned()),
            Read::TcpProbe { .. } => ReadResult::Reachable(false),
            Read::User { .. } => ReadResult::User(self.user.clone()),
            Read::Service { .. } => ReadResult::Service(self.service.clone()),
            Read::Packages { .. } => ReadResult::Packages(PackageFacts {
                manager: self.package_manager.map(str::to_owned),
                installed: Vec::new(),
            }),
            // The server's certificate is self-signed.
            Read::Http(request) => ReadResult::Http(HostHttpResponse {
                status: if request.insecure { 200 } else { -1 },
                body: self.content(&request.url).unwrap_or_default(),
                ..HostHttpResponse::default()
            }),
            Read::Command(command) => {
                let line = command.argv.join(" ");
                let known = self.commands.iter().find(|(part, _)| line.contains(part));
                ReadResult::Output(known.map_or(output("", 1), |(_, stdout)| output(stdout, 0)))
            }
            other => panic!("unexpected read: {other:?}"),
        }
    }
}

fn task_input(args: &Json) -> ModuleInput {
    ModuleInput { ones_own: true, content: Some("local".into()), ..input(args.clone()) }
}

fn output(stdout: &'static str, status: i32) -> Output {
    Output { stdout: stdout.into(), status, ..Output::default() }
}

/// Returns a command line without the text of a built-in shell script, followed by its input.
fn command_line(command: &CommandSpec) -> String {
    let is_script = |word: &&String| word.starts_with('\n');
    let words: Vec<&str> =
        command.argv.iter().filter(|word| !is_script(word)).map(String::as_str).collect();
    let stdin = command.stdin.as_ref().map(|stdin| format!(" <{}", String::from_utf8_lossy(stdin)));
    words.join(" ") + &stdin.unwrap_or_default()
}

/// Describes the changes, the wait, the warnings and the skip of `plan`, separated by `; `.
pub(super) fn outline(plan: &ModulePlan) -> String {
    let changes = plan.changes.iter().map(|change| match change {
        Change::Run(command) => command_line(command),
        Change::PutFile {
            path, content: FileContent::Bytes(bytes), mode, owner, backup, ..
        } => format!(
            "write {path} {mode:o}{}{}: {}",
            owner.as_ref().map_or_default(|owner| format!(" {owner}")),
            if *backup { " with backup" } else { "" },
            String::from_utf8_lossy(bytes)
        ),
        other => format!("{other:?}"),
    });
    let wait = plan.wait.iter().map(|wait| format!("{wait:?}"));
    let warnings = plan.result.get("warnings").map(|warnings| format!("warnings: {warnings}"));
    let skipped = plan.skipped.iter().map(|reason| format!("skipped: {reason}"));
    changes.chain(wait).chain(warnings).chain(skipped).collect::<Vec<_>>().join("; ")
}

/// Asserts that `result` has all fields of `expected`.
#[track_caller]
pub(super) fn assert_fields(result: &Json, expected: &Json) {
    let keys = expected.as_object().unwrap().keys();
    let actual: Map<String, Json> =
        keys.filter_map(|key| Some((key.clone(), result.get(key)?.clone()))).collect();
    assert_eq!(&Json::from(actual), expected);
}
