//! The `uri` module: sends an HTTP request from the host.
//!
//! A response status of -1 means that no HTTP response was received.

use bytes::Bytes;
use k3sup_rs_protocol::{
    Change, ChangeResult, DownloadTarget, HostHttpResponse, PathKind, Read, ReadResult,
};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::body::{BodyFormat, UriRequestBody, body};
use super::http::{HttpArgs, http_date, http_keys};
use crate::modules::args::{Attributes, text};
use crate::modules::files::edit::file_read;
use crate::modules::files::paths::observe_path;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, path_read,
    unexpected_response,
};

/// The default request timeout, in seconds.
const TIMEOUT_SECONDS_DEFAULT: u64 = 30;

pub(crate) static URI: ModuleSpec = ModuleSpec {
    conclude,
    ..module_spec(
        "uri",
        http_keys![
            "dest",
            "body",
            "body_format",
            "src",
            "method",
            "return_content",
            "follow_redirects",
            "creates",
            "removes",
            "status_code",
            "unix_socket",
            "remote_src",
            "user"
        ],
        &["url"],
        observe,
        plan,
    )
};

#[derive(Deserialize)]
struct Args {
    dest: Option<String>,
    body: Option<Json>,
    #[serde(default)]
    body_format: BodyFormat,
    src: Option<String>,
    method: Option<String>,
    #[serde(default)]
    return_content: bool,
    follow_redirects: Option<String>,
    creates: Option<String>,
    removes: Option<String>,
    #[serde(default)]
    status_code: Vec<u16>,
    unix_socket: Option<String>,
    #[serde(default)]
    remote_src: bool,
}

impl Args {
    fn statuses(&self) -> Vec<u16> {
        if self.status_code.is_empty() { vec![200] } else { self.status_code.clone() }
    }
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let paths = [text(args, &["creates"]), text(args, &["removes"]), text(args, &["dest"])];
    paths
        .into_iter()
        .flat_map(|path| observe_path(path, |path| vec![path_read(path, false)]))
        .collect()
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let http_args: HttpArgs = input.decode()?;
    let mut plan = ModulePlan { changed: Some(false), ..ModulePlan::default() };
    if input.check && input.is_user_playbook() {
        plan.skipped = Some("`uri` does not support check mode".to_owned());
        return Ok(plan);
    }
    for (path, must_exist) in [(&args.creates, false), (&args.removes, true)] {
        let Some(path) = path else { continue };
        if host_state.path(&host_state.expand_path(input, path)?, false)?.is_some() != must_exist {
            let condition = if must_exist { "does not exist" } else { "exists" };
            plan.set_result("stdout", format!("skipped, since '{path}' {condition}"));
            return Ok(plan);
        }
    }
    let mut request = http_args.build_get_request(input, host_state, &http_args.url)?;
    request.method = args.method.as_deref().unwrap_or("GET").to_uppercase();
    request.timeout_ms = http_args.timeout.unwrap_or(TIMEOUT_SECONDS_DEFAULT) * 1000;
    let follow = match args.follow_redirects.as_deref().unwrap_or("safe") {
        "all" | "yes" | "True" => "all",
        "none" | "no" | "False" => "none",
        "safe" | "urllib2" => "safe",
        other => {
            let why = format!("`follow_redirects` must be all, safe or none, not `{other}`");
            return Err(PlanError::failed(why));
        }
    };
    follow.clone_into(&mut request.follow);
    request.unix_socket.clone_from(&args.unix_socket);
    if let Some(body) = request_body(input, host_state, &args)? {
        request.body = Some(body.bytes);
        let is_content_type =
            |(name, _): &(String, String)| name.eq_ignore_ascii_case("content-type");
        // Only the generated content type has the correct multipart boundary.
        if args.body_format == BodyFormat::FormMultipart {
            request.headers.retain(|header| !is_content_type(header));
        }
        let kind = body.content_type.filter(|_| !request.headers.iter().any(is_content_type));
        request.headers.extend(kind.map(|kind| ("Content-Type".to_owned(), kind)));
    }
    let mut corrections = ModulePlan::default();
    if let Some(dest) = &args.dest {
        let attributes = Attributes::from_input(input, host_state)?;
        let (path, existing) =
            host_state.resolve_links(&host_state.expand_path(input, dest)?, false)?;
        let is_directory = existing.is_some_and(|existing| existing.kind == PathKind::Directory);
        if let Some(existing) = existing.filter(|_| !is_directory && !http_args.force) {
            let since = http_date(existing.inode.modified_ns);
            request.headers.push(("If-Modified-Since".to_owned(), since));
        }
        if let Some(existing) = existing.filter(|_| !is_directory) {
            attributes.plan_correction(&mut corrections, &path, existing);
        }
        http_args.require_uncompressed(&mut request);
        request.save = Some(DownloadTarget {
            path: if is_directory { format!("{}/", path.trim_end_matches('/')) } else { path },
            digest: None,
            mode: attributes.download_mode(existing),
            owner: attributes.owner(),
            group: attributes.group(),
            backup: false,
            statuses: args.statuses(),
        });
    }
    let reason = format!("the request {} {} is always sent", request.method, request.url);
    plan.change(Change::Http(Box::new(request)), reason);
    plan.merge(corrections);
    plan.warn_unused(input, &["unsafe_writes"], "a download always replaces `dest` atomically");
    Ok(plan)
}

/// Returns the request body: the `src` file, or `body` in its format.
fn request_body(
    input: &ModuleInput,
    host_state: &HostState,
    args: &Args,
) -> Result<Option<UriRequestBody>, PlanError> {
    let raw_body =
        |bytes: Option<Bytes>| bytes.map(|bytes| UriRequestBody { bytes, content_type: None });
    match (&args.src, &args.body) {
        (Some(_), Some(_)) => Err(PlanError::failed("`body` and `src` are mutually exclusive")),
        (Some(_), _) if !args.remote_src => Ok(raw_body(input.content.clone())),
        (Some(src), _) => match host_state.get(&file_read(&host_state.expand_path(input, src)?))? {
            ReadResult::File(Some(bytes)) => Ok(raw_body(Some(bytes.clone()))),
            ReadResult::File(None) => Err(PlanError::failed(format!("{src} does not exist"))),
            other => Err(unexpected_response(other)),
        },
        (None, Some(value)) => body(input, host_state, value, args.body_format).map(Some),
        (None, None) => Ok(None),
    }
}

fn conclude(input: &ModuleInput, result: &mut Map<String, Json>, change_results: &[ChangeResult]) {
    let response = change_results.iter().find_map(|change_results| match change_results {
        ChangeResult::Http(response) => Some(response),
        _ => None,
    });
    let (Some(response), Ok(args)) = (response, input.decode::<Args>()) else { return };
    set_response_fields(result, response);
    let request_url = input.args.get("url").and_then(Json::as_str).unwrap_or_default();
    result.insert("redirected".to_owned(), (response.url != request_url).into());
    set_cookie_fields(result, response);
    let statuses = args.statuses();
    let is_expected = statuses.iter().any(|status| i32::from(*status) == response.status);
    let content_type = header(response, "content-type").unwrap_or_default().to_lowercase();
    let content_type = content_type.split(';').next().unwrap_or_default();
    let json_suffixes = ["/json", "+json", "/javascript", "/x-javascript"];
    let text = String::from_utf8_lossy(&response.body);
    if json_suffixes.iter().any(|end| content_type.ends_with(end))
        && let Ok(json) = serde_json::from_str::<Json>(&text)
    {
        result.insert("json".to_owned(), json);
    }
    if args.return_content && response.body.is_empty() && response.size > 0 {
        let warning = format!(
            "the response ({} bytes) is too large to return as `content`; read `dest` with `slurp`",
            response.size
        );
        add_warning(result, warning);
    } else if args.return_content {
        result.insert("content".to_owned(), text.as_ref().into());
    }
    if let Some(path) = &response.path {
        result.insert("path".to_owned(), path.as_str().into());
        result.insert("changed".to_owned(), true.into());
    } else if let Some(dest) = args.dest.as_deref().filter(|_| response.status != -1) {
        result.insert("path".to_owned(), dest.into());
        // Any further change has corrected the mode or the owner.
        result.insert("changed".to_owned(), (change_results.len() > 1).into());
        if is_expected && response.status != 304 {
            let warning = format!(
                "{dest} is unchanged: the response ({}) has no new content for it",
                response.status
            );
            add_warning(result, warning);
        }
    }
    if let Ok(http_args) = input.decode::<HttpArgs>()
        && (args.return_content || content_type.ends_with("json"))
    {
        http_args.refuse_compressed(result, response);
    }
    if !is_expected {
        let expected: Vec<String> = statuses.iter().map(ToString::to_string).collect();
        let reason = match response.status {
            -1 => response.reason.clone(),
            status => format!("HTTP Error {status}: {}", response.reason),
        };
        let expected = expected.join(", ");
        let message = format!("Status code was {} and not [{expected}]: {reason}", response.status);
        result.insert("msg".to_owned(), message.into());
        result.insert("failed".to_owned(), true.into());
    }
}

fn add_warning(result: &mut Map<String, Json>, warning: String) {
    if let Json::Array(warnings) = result.entry("warnings").or_insert(Json::Array(Vec::new())) {
        warnings.push(warning.into());
    }
}

pub(crate) fn header<'a>(response: &'a HostHttpResponse, name: &str) -> Option<&'a str> {
    let entry = response.headers.iter().find(|(header_name, _)| header_name == name);
    entry.map(|(_, value)| value.as_str())
}

/// Adds an HTTP response to the result under Ansible's keys.
pub(crate) fn set_response_fields(result: &mut Map<String, Json>, response: &HostHttpResponse) {
    for (name, value) in &response.headers {
        let name = name.replace('-', "_");
        match result.get_mut(&name) {
            Some(Json::String(before)) => *before = format!("{before}, {value}"),
            _ => drop(result.insert(name, value.as_str().into())),
        }
    }
    let size = header(response, "content-length").unwrap_or("unknown");
    result.insert("status".to_owned(), response.status.into());
    result.insert("url".to_owned(), response.url.as_str().into());
    result.insert("elapsed".to_owned(), (response.took_ms / 1000).into());
    result.insert("msg".to_owned(), format!("{} ({size} bytes)", response.reason).into());
    result.insert("changed".to_owned(), false.into());
}

fn set_cookie_fields(result: &mut Map<String, Json>, response: &HostHttpResponse) {
    let cookie_headers = response.headers.iter().filter(|(name, _)| name == "set-cookie");
    let pairs = cookie_headers.filter_map(|(_, value)| value.split(';').next()?.split_once('='));
    let pairs: Vec<(&str, &str)> = pairs.map(|(name, value)| (name.trim(), value)).collect();
    let text: Vec<String> = pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let pairs = pairs.into_iter().map(|(name, value)| (name.to_owned(), value.into()));
    result.insert("cookies".to_owned(), Json::Object(pairs.collect()));
    result.insert("cookies_string".to_owned(), text.join("; ").into());
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn result_of(args: Json, status: i32, kind: &str, body: &'static str) -> Map<String, Json> {
        let Json::Object(args) = args else { panic!() };
        let input = ModuleInput { args, ..ModuleInput::default() };
        let response = HostHttpResponse {
            status,
            reason: "OK".into(),
            url: "http://a/".into(),
            headers: vec![("content-type".into(), kind.into()), ("x-a".into(), "1".into())],
            body: Bytes::from_static(body.as_bytes()),
            ..HostHttpResponse::default()
        };
        let mut result = Map::new();
        conclude(&input, &mut result, &[ChangeResult::Http(response)]);
        result
    }

    #[test]
    fn response_fields_match_ansible() {
        let json = result_of(json!({"url": "http://a/"}), 200, "application/json", "{\"v\": 1}");
        assert_eq!(
            (&json["json"]["v"], &json["status"], &json["x_a"]),
            (&1.into(), &200.into(), &"1".into())
        );
        assert!(!json.contains_key("content") && !json.contains_key("failed"));
        let args = json!({"url": "http://b", "status_code": "200, 201", "return_content": "yes"});
        let failed = result_of(args, 404, "text/html", "no");
        assert_eq!(failed["msg"], "Status code was 404 and not [200, 201]: HTTP Error 404: OK");
        assert_eq!((&failed["content"], &failed["redirected"]), (&"no".into(), &true.into()));
    }

    #[test]
    fn content_that_is_too_large_to_return_is_reported() {
        let args = json!({"url": "http://a/", "dest": "/a", "return_content": true});
        let saved = HostHttpResponse {
            status: 200,
            path: Some("/a".into()),
            size: 2_000_000,
            ..HostHttpResponse::default()
        };
        let mut result = Map::new();
        conclude(&crate::modules::tests::input(args), &mut result, &[ChangeResult::Http(saved)]);
        assert!(!result.contains_key("content"));
        assert!(result["warnings"][0].as_str().unwrap().contains("too large"));
    }
}
