//! Reads the lists in `tests/audit` and checks their lines.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use regex::Regex;

use super::case_arguments::{self, PassedArguments};
use super::documentation::Documented;

/// The names under which Ansible documents an argument that has no name.
pub(super) const FREE_FORM_NAMES: [&str; 3] = ["free_form", "free-form", "key_value"];

/// The text of the case folders and of the Rust test functions, by name.
static TESTS: LazyLock<BTreeMap<String, String>> = LazyLock::new(read_tests);

/// The arguments that each case passes.
static CASES: LazyLock<BTreeMap<String, PassedArguments>> = LazyLock::new(read_cases);

/// What the product does with a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Status {
    /// The product honours it.
    Implemented,
    /// The product honours it, although Ansible does not document it.
    Extension,
    /// Ansible's Python module runs instead.
    Fallback,
    /// An error names it.
    Refused,
    /// A warning names it.
    Warned,
}

/// One name of one subject in a list.
struct Line {
    status: Status,
    test: Option<String>,
    /// The file and line number.
    position: String,
}

/// The lists of one kind of name, and the problems found in them.
pub(super) struct Audit<'a> {
    kind: &'static str,
    documented: &'a Documented,
    /// The lines by subject and name.
    lines: BTreeMap<(String, String), Line>,
    problems: BTreeSet<String>,
}

impl<'a> Audit<'a> {
    /// Reads the lists of `kind`, and compares them with `documented` and with the tests.
    pub(super) fn new(kind: &'static str, documented: &'a Documented) -> Self {
        let mut audit =
            Self { kind, documented, lines: BTreeMap::new(), problems: BTreeSet::new() };
        for file in files_below(&root().join("tests/audit").join(kind)) {
            let name = file.file_name().unwrap().to_string_lossy();
            for (index, text) in fs::read_to_string(&file).unwrap().lines().enumerate() {
                let position = format!("{kind}/{name}:{}", index + 1);
                if let Err(problem) = audit.add(text.split('#').next().unwrap(), &position) {
                    audit.problems.insert(format!("{position}: {problem}"));
                }
            }
        }
        for (subject, names) in documented {
            let is_missing = |name: &&str| audit.line(subject, name).is_none();
            let missing: Vec<&str> = names.keys().map(String::as_str).filter(is_missing).collect();
            if !missing.is_empty() {
                audit.problems.insert(format!("{kind}: {subject}: not listed: {missing:?}"));
            }
        }
        audit
    }

    fn line(&self, subject: &str, name: &str) -> Option<&Line> {
        self.lines.get(&(subject.to_owned(), name.to_owned()))
    }

    /// Returns the names of `subject` that are listed as `warned`.
    pub(super) fn warned(&self, subject: &str) -> Vec<String> {
        let lines = self
            .lines
            .iter()
            .filter(|(key, line)| key.0 == subject && line.status == Status::Warned);
        lines.map(|((_, name), _)| name.clone()).collect()
    }

    fn add(&mut self, text: &str, position: &str) -> Result<(), String> {
        let (subjects, name, status, test) = match text.split_whitespace().collect::<Vec<_>>()[..] {
            [] => return Ok(()),
            [subjects, name, status] => (subjects, name, status, None),
            [subjects, name, status, test] => (subjects, name, status, Some(test.to_owned())),
            _ => return Err("expected SUBJECTS NAME STATUS [TEST]".to_owned()),
        };
        let status = match status {
            "implemented" => Status::Implemented,
            "extension" => Status::Extension,
            "fallback" => Status::Fallback,
            "refused" => Status::Refused,
            "warned" => Status::Warned,
            other => return Err(format!("unknown status `{other}`")),
        };
        for subject in subjects.split(',') {
            let line = Line { status, test: test.clone(), position: position.to_owned() };
            if let Err(problem) = self.check(subject, name, &line) {
                self.problems.insert(format!("{position}: {subject} {name}: {problem}"));
            }
            if let Some(other) = self.lines.insert((subject.to_owned(), name.to_owned()), line) {
                return Err(format!("{subject} {name} is also listed at {}", other.position));
            }
        }
        Ok(())
    }

    /// Checks that the name of `line` exists, and that its test passes or mentions it.
    fn check(&self, subject: &str, name: &str, line: &Line) -> Result<(), String> {
        let aliases = self.documented.get(subject).and_then(|names| names.get(name));
        match (line.status, aliases, &line.test) {
            (Status::Extension, Some(_), _) => return Err("Ansible documents it".to_owned()),
            (Status::Implemented | Status::Extension, _, None) => return Err("no test".to_owned()),
            (Status::Extension, ..) | (Status::Warned, None, Some(_)) | (_, Some(_), _) => {}
            (_, None, _) => return Err("Ansible does not document it".to_owned()),
        }
        let Some(test) = &line.test else { return Ok(()) };
        let text = TESTS.get(test).ok_or_else(|| format!("there is no test `{test}`"))?;
        let mut spellings = aliases.into_iter().flatten().map(String::as_str).chain([name]);
        if self.kind == "arguments" {
            // `modules::argument_audit` in the `ansible` crate checks the lines that name a unit test.
            let is_passed = CASES.get(test).is_none_or(|passed| {
                spellings.any(|name| passed.contains(&(subject.to_owned(), name.to_owned())))
            });
            return is_passed.ok_or_else(|| format!("`{test}` does not pass it"));
        }
        let pattern = format!(r"(?-u:\b)({})(?-u:\b)", spellings.collect::<Vec<_>>().join("|"));
        // In a Rust string, a name may follow the escape for a line break.
        let is_mentioned = Regex::new(&pattern).unwrap().is_match(&text.replace("\\n", " "));
        is_mentioned.ok_or_else(|| format!("`{test}` does not mention it"))
    }

    /// Compares the lines of `subject` with what the product `accepts`: for each documented name
    /// and alias, for each listed name, and for the other `candidates`.
    pub(super) fn compare<'b>(
        &mut self,
        subject: &str,
        candidates: impl Iterator<Item = &'b str>,
        accepts: impl Fn(&str) -> bool,
    ) {
        let mut names: BTreeMap<String, String> =
            candidates.map(|name| (name.to_owned(), name.to_owned())).collect();
        let listed = self.lines.keys().filter(|(listed, _)| listed == subject);
        names.extend(listed.map(|(_, name)| (name.clone(), name.clone())));
        for (name, aliases) in self.documented.get(subject).into_iter().flatten() {
            names.extend(aliases.iter().chain([name]).map(|alias| (alias.clone(), name.clone())));
        }
        for (spelling, name) in names {
            let problem = match self.line(subject, &name) {
                None if accepts(&spelling) => "accepted, but not listed",
                None => continue,
                Some(line) => match (line.status, accepts(&spelling)) {
                    // With a test, the product may know the name in order to turn it down.
                    (Status::Fallback | Status::Refused, true) if line.test.is_none() => {
                        "accepted, but listed as not implemented"
                    }
                    (Status::Implemented | Status::Extension | Status::Warned, false) => {
                        "listed, but not accepted"
                    }
                    _ => continue,
                },
            };
            self.problems.insert(format!("{}: {subject} {spelling}: {problem}", self.kind));
        }
    }
}

/// Prints the counts per status, and fails if any audit found a problem.
pub(super) fn assert_complete(audits: &[Audit<'_>]) {
    for audit in audits {
        let mut counts = BTreeMap::<Status, usize>::new();
        for line in audit.lines.values() {
            *counts.entry(line.status).or_default() += 1;
        }
        println!("{}: {counts:?}", audit.kind);
    }
    let problems = audits.iter().flat_map(|audit| &audit.problems);
    let problems: Vec<&str> = problems.map(String::as_str).collect();
    assert!(problems.is_empty(), "tests/audit is out of date:\n{}", problems.join("\n"));
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().map(Result::unwrap) {
        if entry.file_type().unwrap().is_dir() {
            files.extend(files_below(&entry.path()));
        } else {
            files.push(entry.path());
        }
    }
    files
}

fn read_cases() -> BTreeMap<String, PassedArguments> {
    let mut cases = BTreeMap::new();
    for case in fs::read_dir(root().join("tests/cases")).unwrap().map(Result::unwrap) {
        let mut files = files_below(&case.path());
        files.retain(|file| file.extension().is_some_and(|ending| ending == "yml"));
        let texts = files.iter().filter_map(|file| fs::read_to_string(file).ok());
        let passed = texts.flat_map(|text| case_arguments::in_file(&text)).collect();
        cases.insert(case.file_name().to_string_lossy().into_owned(), passed);
    }
    cases
}

fn read_tests() -> BTreeMap<String, String> {
    let mut tests = BTreeMap::<String, String>::new();
    let read = |file: &PathBuf| fs::read_to_string(file).unwrap_or_default();
    for case in fs::read_dir(root().join("tests/cases")).unwrap().map(Result::unwrap) {
        let text = files_below(&case.path()).iter().map(read).collect();
        tests.insert(case.file_name().to_string_lossy().into_owned(), text);
    }
    let header = Regex::new(r"(?ms)^( *)#\[(?:tokio::)?test\b.*?\bfn ([a-z0-9_]+)").unwrap();
    let files = ["crates", "src", "tests"].map(|folder| files_below(&root().join(folder))).concat();
    for file in files.iter().filter(|file| file.extension().is_some_and(|ending| ending == "rs")) {
        let source = read(file);
        for captures in header.captures_iter(&source) {
            // rustfmt indents a function's closing brace like its attribute.
            let rest = &source[captures.get(0).unwrap().end()..];
            let body = rest.split(&format!("\n{}}}\n", &captures[1])).next().unwrap();
            tests.entry(captures[2].to_owned()).or_default().push_str(body);
        }
    }
    tests
}
