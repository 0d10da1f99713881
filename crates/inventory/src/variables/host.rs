//! Evaluates and normalizes the cluster variables of one host.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_core::yaml::{Document, Node, SourceDiagnostic, SourcePosition, did_you_mean};
use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_template::{Engine, ErrorKind, Trust, UndefinedValue, Var, Vars, detection};
use serde_json::{Map, Value as Json};

use super::super::k3s_ansible::GIVEN_NODE_NAME;
use super::address::Endpoint;
use super::description::{Form, NodeKind, Variable, alternatives};
use super::facts::ALL_FACTS;
use super::input::{Input, contains_template, is_template};
use super::node_settings::{CONFIG, DATASTORE_SETTING, NAME_SETTING, merge};
use super::normalize::{Normalizer, Problems};
use super::profiles::{PROFILE_FILES, Profile};
use super::references::{is_known_later, references, template_of};
use super::syntax::Syntax;

/// The variables that are merged into `config`, from the lowest precedence to the highest.
pub(super) const SETTINGS: [&str; 5] =
    ["server_config_yaml", "agent_config_yaml", "extra_server_args", "extra_agent_args", CONFIG];

/// The variables that a run reads before its first task, taking one that fails for unset.
const READ_BY_RUN: [&str; 9] = [
    "api_endpoint",
    "api_port",
    "api_vip",
    "api_vip_router_id",
    "loadbalancer_address",
    "loadbalancer_vip",
    "node_ip",
    "server_role",
    "service_addresses",
];

/// A template that hides the value in a lower layer.
const UNSET: &str = "{{ undef() }}";

/// The prefix of the variable that holds the [`validation_problem`] of another.
const INVALID_PREFIX: &str = "k3sup_invalid_";

/// Returns the reason why the cluster variable `name` is invalid, if that was only a warning. Such a
/// variable keeps its value as written, for the user's own playbooks.
pub fn validation_problem<'a>(vars: &'a Vars, name: &str) -> Option<&'a str> {
    match vars.get(&format!("{INVALID_PREFIX}{name}"))? {
        Var::Plain(message) => message.as_str(),
        _ => None,
    }
}

/// A cluster variable that the user has set.
pub(super) struct Assignment<'a> {
    pub(super) variable: &'static Variable,
    /// The name as written, which may be an alias.
    pub(super) name: String,
    pub(super) value: Json,
    pub(super) is_secret: bool,
    /// Whether the value contains templates.
    pub(super) is_templated: bool,
    pub(super) mark: SourcePosition,
    pub(super) source: Option<(&'a Node, &'a Document)>,
}

impl Assignment<'_> {
    fn input<'b>(&'b self, value: &'b Json) -> Input<'b> {
        let node = self.source.map(|(node, _)| node);
        Input {
            value,
            path: self.name.clone(),
            mark: node.filter(|node| !node.is_null()).map_or(&self.mark, |node| &node.mark).clone(),
            node,
            document: self.source.map(|(_, document)| document),
            enclosing_text: None,
        }
    }
}

/// The normal form of a variable. Null stands for a variable that is empty, and so not set.
struct NormalValue {
    value: Json,
    is_secret: bool,
    trust: Trust,
    mark: SourcePosition,
    /// Whether the variable as written has another value.
    is_changed: bool,
}

/// The result of checking a host's variables.
#[derive(Default)]
pub(super) struct HostCheck {
    /// The variables whose normal form differs from what was written.
    pub(super) changed: BTreeMap<String, Var>,
    /// The values of the other variables that could be evaluated.
    pub(super) unchanged: BTreeMap<String, Var>,
    pub(super) errors: Vec<SourceDiagnostic>,
    pub(super) warnings: Vec<SourceDiagnostic>,
}

/// Checks the variables of one host.
pub(super) struct HostChecker<'a> {
    pub(super) engine: &'a Engine,
    /// The variables as written, which is how the user's own templates expect them.
    pub(super) vars: &'a Vars,
    pub(super) node: NodeKind,
    /// Whether `vars` includes the host's facts.
    pub(super) has_facts: bool,
}

impl HostChecker<'_> {
    /// Checks `assignments`, and normalizes the parts of their values that are not templates.
    pub(super) fn check(&self, assignments: &mut [Assignment<'_>]) -> HostCheck {
        let mut check = HostCheck::default();
        let mut values = BTreeMap::new();
        for assignment in assignments.iter_mut() {
            let mut problems = Problems::default();
            let value = if assignment.variable.name == "charts" && assignment.is_templated {
                self.normal_charts(assignment, &mut problems)
            } else {
                self.normal_value(assignment, &mut problems)
            };
            if problems.invalid.is_empty() {
                values.extend(value.map(|value| (assignment.variable.name, value)));
            }
            if assignment.variable.tolerates(&assignment.value) {
                if let Some(problem) = problems.invalid.first() {
                    let name = format!("{INVALID_PREFIX}{}", assignment.variable.name);
                    check.changed.insert(name, Var::Plain(problem.message.as_str().into()));
                }
                check.warnings.append(&mut problems.invalid);
            }
            check.errors.extend(problems.invalid.into_iter().chain(problems.unprintable));
            check.warnings.append(&mut problems.warnings);
        }
        let is_complete = |name: &&str| {
            values.contains_key(name) || !assignments.iter().any(|set| set.variable.name == *name)
        };
        if SETTINGS.iter().chain(&["datastore_endpoint"]).all(is_complete) {
            merge_settings(&mut values, self.node.distribution);
            self.add_profile(&mut values);
            check.warnings.extend(missing_datastore(&values));
        }
        check.errors.extend(split_endpoint(&mut values).err());
        // The variables that were merged into `config` stay as they were written.
        values.retain(|name, _| *name == CONFIG || !SETTINGS.contains(name));
        for (name, normal) in values {
            let var = match normal.value {
                Json::Null => Var::Template(UNSET.into()),
                value => Var::derived(value, normal.is_secret, normal.trust),
            };
            let layer = if normal.is_changed { &mut check.changed } else { &mut check.unchanged };
            layer.insert(name.to_owned(), var);
        }
        check
    }

    fn add_profile(&self, values: &mut BTreeMap<&'static str, NormalValue>) {
        let hardening = values.get("cluster_hardened").filter(|it| it.value == true);
        let audit = values.get("cluster_audit").or(hardening).filter(|it| it.value == true);
        let Some(mark) = hardening.or(audit).map(|it| it.mark.clone()) else { return };
        let root =
            self.engine.render("{{ ansible_facts.lab_root | default('', true) }}", self.vars);
        let profile = Profile {
            audits: audit.is_some(),
            is_hardened: hardening.is_some(),
            node: self.node,
            root: root.as_ref().map_or("", |root| &root.text),
        };
        let config = values.remove(CONFIG);
        let is_secret = config.as_ref().is_some_and(|it| it.is_secret);
        let mut config = config.and_then(|it| it.value.as_object().cloned()).unwrap_or_default();
        let files = profile.apply(&mut config);
        for (name, value, is_secret) in
            [(CONFIG, config.into(), is_secret), (PROFILE_FILES, files.into(), false)]
        {
            let (trust, mark) = (Trust::Untrusted, mark.clone());
            values.insert(name, NormalValue { value, is_secret, trust, mark, is_changed: true });
        }
    }

    /// Like [`Self::normal_value`], but keeps the braces of other languages in the charts' values.
    fn normal_charts(
        &self,
        assignment: &mut Assignment<'_>,
        problems: &mut Problems,
    ) -> Option<NormalValue> {
        let written = assignment.value.clone();
        detection::keep_other_braces(
            self.engine,
            self.vars,
            &assignment.name,
            &mut assignment.value,
        );
        let vars = &detection::with_other_braces_kept(self.engine, self.vars);
        let normal = HostChecker { vars, ..*self }.normal_value(assignment, problems);
        // With the host's facts, more names count as variables.
        assignment.value = written;
        normal
    }

    /// Returns the variable's normal form, or `None` if it cannot be evaluated.
    fn normal_value(
        &self,
        assignment: &mut Assignment<'_>,
        problems: &mut Problems,
    ) -> Option<NormalValue> {
        let written = assignment.value.clone();
        let (form, is_secret) = (assignment.variable.form, assignment.is_secret);
        let input = assignment.input(&written);
        let mark = input.mark.clone();
        let partial = self.normalize(form, &input, is_secret, assignment.is_templated, problems);
        let is_changed = partial != written || partial.is_null();
        if !assignment.is_templated || !contains_template(&partial) {
            assignment.value.clone_from(&partial);
            // A timeout reveals nothing, even in an encrypted file, and commands take it as an argument.
            let is_harmless = is_secret && matches!(form, Form::Seconds) && partial.is_number();
            return Some(NormalValue {
                value: partial,
                is_secret: is_secret && !is_harmless,
                trust: Trust::Trusted,
                mark,
                is_changed: is_changed || is_harmless,
            });
        }
        let normal = match self.engine.evaluate_with_trust(&partial, self.vars) {
            _ if !problems.invalid.is_empty() => None,
            Ok((evaluated, trust)) => {
                // The second pass sees the literal parts again.
                let known = std::mem::take(&mut problems.warnings);
                let is_secret = is_secret || evaluated.secret;
                let input = Input { document: None, ..assignment.input(&evaluated.value) };
                let value = self.normalize(form, &input, is_secret, false, problems);
                problems.warnings.retain(|new| known.iter().all(|old| old.message != new.message));
                problems.warnings.extend(known);
                let is_changed = is_changed || value != evaluated.value || value.is_null();
                Some(NormalValue { value, is_secret, trust, mark, is_changed })
            }
            Err(error) => {
                self.report_templates(&input, problems);
                let name = &assignment.variable.name;
                let is_needed = SETTINGS.contains(name) || READ_BY_RUN.contains(name);
                if self.has_facts && is_needed && problems.invalid.is_empty() {
                    problems.invalid.push(mark.finding(format!("`{}`: {error}", input.path)));
                }
                None
            }
        };
        assignment.value = partial;
        normal
    }

    fn normalize(
        &self,
        form: Form,
        input: &Input<'_>,
        is_secret: bool,
        skips_templates: bool,
        problems: &mut Problems,
    ) -> Json {
        if input.value.is_null() || input.value == "" {
            return match form {
                // An empty `snapshot` selects the staggered default schedule.
                Form::Record(_) => Map::new().into(),
                // An empty `firewall_open` opens nothing, not even the default port.
                Form::List(Form::Text(Syntax::FirewallPort)) => Json::Array(Vec::new()),
                _ => Json::Null,
            };
        }
        let value = Normalizer {
            node: self.node,
            is_secret,
            skips_templates,
            is_verbatim: false,
            problems,
        }
        .normalize(form, input);
        if let (Form::Text(Syntax::Endpoint), Some(url)) = (form, input.value.as_str())
            && url.contains("://")
            && Endpoint::parse(url).is_ok_and(|endpoint| endpoint.port.is_none())
            && self.vars.get("api_port").is_none()
        {
            let message =
                format!("`{}`: the URL has no port, so the servers' port is used", input.path);
            problems
                .warnings
                .push(input.mark.finding(message).hint("add the port, such as `:443`"));
        }
        value
    }

    /// Reports the templates in `input` that can never be evaluated. Other failures, such as a
    /// missing vault password, matter only to the commands that use the value, which report them.
    fn report_templates(&self, input: &Input<'_>, problems: &mut Problems) {
        if !is_template(input.value) {
            let entries = input.entries().into_iter().map(|(_, _, value)| value);
            for part in entries.chain(input.items()) {
                self.report_templates(&part, problems);
            }
            return;
        }
        let Err(error) = self.engine.evaluate_with_cause(input.value, self.vars) else { return };
        // The values of a chart may be templates of another language.
        let is_value = input.path.starts_with("charts") && input.path.contains(".values");
        let advice =
            if is_value { "; if the text is not Jinja, tag it with `!unsafe`" } else { "" };
        let finding =
            |reason: &str| input.mark.finding(format!("`{}`: {reason}{advice}", input.path));
        if error.kind == ErrorKind::Syntax {
            problems.invalid.push(finding(&error.message));
        }
        let Some(undefined) = error.undefined_value() else { return };
        let is_named = !undefined.names.is_empty();
        let names = references(input.value, self.vars);
        let (later, missing): (Vec<&str>, Vec<&str>) = names
            .iter()
            .map(String::as_str)
            .filter(|name| self.vars.get(name).is_none() || (*name == ALL_FACTS && !self.has_facts))
            .partition(|name| is_known_later(name));
        let is_blamed = |name: &&str| {
            undefined
                .names
                .iter()
                .any(|path| path.split(['.', '[', '(', '|', ' ']).next() == Some(*name))
        };
        let culprit = match missing.as_slice() {
            [only] if later.is_empty() && !is_named => Some(*only),
            _ => missing.iter().copied().find(is_blamed),
        };
        if let Some(name) = culprit {
            let diagnostic = finding(&format!("`{name}` is undefined"));
            problems.invalid.push(match did_you_mean(name, self.vars.names()) {
                Some(suggestion) => diagnostic.hint(format!("did you mean `{suggestion}`?")),
                None => diagnostic,
            });
        } else if self.has_facts || later.is_empty() {
            // The engine does not name the culprit in a template that has read a secret.
            let candidates =
                later.iter().chain(&missing).copied().filter(|name| *name != "hostvars");
            let candidates = alternatives(candidates);
            let reason = match self.nested_cause(undefined) {
                Some(cause) => cause,
                None if is_named || candidates.is_empty() => error.message,
                None => format!("{candidates} is undefined"),
            };
            let host = self.vars.host().unwrap_or_default();
            let diagnostic = finding(&format!("on {host}, {reason}"));
            problems.invalid.push(if self.has_facts {
                diagnostic.hint(self.missing_fact_hint(input.value, &names))
            } else {
                diagnostic
            });
        }
    }

    /// Returns the advice for a `template` that needs a fact that the host lacks. It refers to the variables `names`.
    fn missing_fact_hint(&self, template: &Json, names: &BTreeSet<String>) -> String {
        let value = |name: &str| {
            self.engine
                .evaluate(&format!("{{{{ {name} }}}}").into(), self.vars)
                .ok()
                .map(|it| it.value)
        };
        let interfaces = value("ansible_interfaces").unwrap_or_default();
        let interfaces = interfaces.as_array().into_iter().flatten().filter_map(Json::as_str);
        let interfaces = interfaces.filter(|it| *it != "lo" && !it.starts_with("veth"));
        let is_literal = |name: &&String| {
            let var = self.vars.get(name).and_then(template_of);
            var.is_some_and(|it| it.is_string() && !is_template(it))
        };
        for name in names.iter().filter(is_literal) {
            let works = |interface: &&str| {
                let mut vars = self.vars.clone();
                vars.set(name, Var::Plain((*interface).into()));
                self.engine.evaluate(template, &vars).is_ok()
            };
            let working: Vec<&str> = interfaces.clone().filter(works).collect();
            if !working.is_empty() {
                return format!(
                    "set `{name}` to an interface of this host: {}",
                    working.join(", ")
                );
            }
        }
        let advice = "a fact that is not available can be given with `-e`, such as \
                      `-e '{ansible_eth1: {ipv4: {address: 192.0.2.11}}}'`";
        match interfaces.collect::<Vec<_>>().join(", ") {
            all if all.is_empty() => advice.to_owned(),
            all => format!(
                "if this names a network interface, use one of the host's: {all}. Otherwise, {advice}"
            ),
        }
    }

    /// Returns the cause of an undefined value, if it lies in the template of another variable.
    fn nested_cause(&self, undefined: &UndefinedValue) -> Option<String> {
        let (name, cause) = undefined.variable.as_ref()?;
        // The engine abbreviates a computed key, as in `ansible_facts[interface]`.
        let is_abbreviated = undefined.names.last().is_some_and(|path| path.contains("..."));
        Some(match self.vars.get(name) {
            Some(Var::Template(Json::String(template))) if is_abbreviated => {
                format!("`{name}` cannot be evaluated: `{}` is undefined", template.trim())
            }
            _ => format!("`{name}` cannot be evaluated: {cause}"),
        })
    }
}

/// Merges the settings in the forms of k3s-ansible into `config`, `datastore_endpoint` and the node's
/// name.
fn merge_settings(values: &mut BTreeMap<&'static str, NormalValue>, distribution: Distribution) {
    let parts: Vec<&NormalValue> = SETTINGS.iter().filter_map(|name| values.get(name)).collect();
    let Some(first) =
        parts.first().filter(|_| parts.len() > usize::from(values.contains_key(CONFIG)))
    else {
        return;
    };
    let mut settings = Map::new();
    for part in &parts {
        merge(&mut settings, part.value.as_object().cloned().unwrap_or_default());
    }
    let is_secret = parts.iter().any(|part| part.is_secret);
    let mark = first.mark.clone();
    let merged = |value, is_secret| NormalValue {
        value,
        is_secret,
        trust: Trust::Untrusted,
        mark: mark.clone(),
        is_changed: true,
    };
    if let Some(endpoint) = settings.shift_remove(DATASTORE_SETTING) {
        let has_password = endpoint.as_str().is_some_and(|url| url.contains('@'));
        values.entry("datastore_endpoint").or_insert(merged(endpoint, is_secret || has_password));
    }
    if distribution == Distribution::K3s
        && let Some(name) = settings.shift_remove(NAME_SETTING)
    {
        values.insert(GIVEN_NODE_NAME, merged(name, false));
    }
    values.insert(CONFIG, merged(settings.into(), is_secret));
}

fn missing_datastore(values: &BTreeMap<&str, NormalValue>) -> Option<SourceDiagnostic> {
    let request = values.get("use_external_database").filter(|request| request.value == true)?;
    let warning = request.mark.finding("`use_external_database` has no effect without an endpoint");
    (!values.contains_key("datastore_endpoint")).then(|| warning.hint("set `datastore_endpoint`"))
}

/// Moves the port in `api_endpoint` to `api_port`.
fn split_endpoint(
    values: &mut BTreeMap<&'static str, NormalValue>,
) -> Result<(), SourceDiagnostic> {
    let configured_port = values.get("api_port").and_then(|port| port.value.as_u64());
    let Some(endpoint) = values.get_mut("api_endpoint") else { return Ok(()) };
    let parsed = endpoint.value.as_str().and_then(|text| Endpoint::parse(text).ok());
    let Some(Endpoint { host, port: Some(port) }) = parsed else { return Ok(()) };
    if let Some(other) = configured_port.filter(|other| *other != u64::from(port)) {
        let message = format!("`api_endpoint` has the port {port}, but `api_port` is {other}");
        return Err(endpoint.mark.finding(message).hint("remove one of them"));
    }
    endpoint.value = host.into();
    endpoint.is_changed = true;
    let port = NormalValue {
        value: port.into(),
        is_secret: false,
        trust: endpoint.trust,
        mark: endpoint.mark.clone(),
        is_changed: true,
    };
    values.insert("api_port", port);
    Ok(())
}
