//! Records how each container asks to be stopped, for `templates/stop-containers.sh.j2`.
//!
//! That script runs when the kubelet can no longer restart containers. The runtime, which alone
//! knows their stop signals and hooks, has ended by then too.

use std::io;
use std::path::Path;

use serde_json::Value as Json;

use super::cri::{self, Container};

/// Each line has a container's ID, its signal, and the quoted command of its hook.
const RECORD: &str = "/run/k3sup-stop-requests";

/// The kubelet's copy of a `preStop` hook (`pkg/kubelet/kuberuntime/labels.go`).
const HOOK_ANNOTATION: &str = "io.kubernetes.container.preStopHandler";

/// Records the containers of the runtime at `socket`.
pub async fn record(socket: &Path) -> io::Result<()> {
    let lines: String = cri::containers(socket).await?.iter().map(line).collect();
    k3sup_rs_core::pki::files::write_private(Path::new(RECORD), lines.as_bytes())
}

fn line(container: &Container) -> String {
    let field = |text: Option<&String>, pointer| {
        serde_json::from_str::<Json>(text?).ok()?.pointer_mut(pointer).map(Json::take)
    };
    let signal = field(container.image.as_ref(), "/imageSpec/config/StopSignal");
    let signal = signal.as_ref().and_then(Json::as_str).unwrap_or_default().to_ascii_uppercase();
    let is_signal = !signal.is_empty()
        && signal.chars().all(|it| it.is_ascii_alphanumeric() || "+-".contains(it));
    let signal = if is_signal { signal.trim_prefix("SIG") } else { "TERM" };
    let hook = field(container.annotations.get(HOOK_ANNOTATION), "/exec/command");
    let hook: Vec<String> = hook.and_then(|it| serde_json::from_value(it).ok()).unwrap_or_default();
    // The script defines `newline`, so that no argument can add a line.
    let quote = |word: &String| {
        format!("'{}'", word.replace('\'', r"'\''").replace('\n', r#"'"$newline"'"#))
    };
    format!("{} {signal} {}\n", container.id, hook.iter().map(quote).collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_line_has_the_images_signal_and_the_hook_as_text() {
        let container = |signal: &str, hook: Json| Container {
            id: "c1".to_owned(),
            image: Some(json!({"imageSpec": {"config": {"StopSignal": signal}}}).to_string()),
            annotations: [(HOOK_ANNOTATION.to_owned(), hook.to_string())].into(),
        };
        assert_eq!(line(&container("SIGINT", json!({"sleep": {"seconds": 1}}))), "c1 INT \n");
        let hook = json!({"exec": {"command": ["sh", "it's\n$(x)"]}});
        assert_eq!(line(&container("$(x)", hook)), "c1 TERM 'sh' 'it'\\''s'\"$newline\"'$(x)'\n");
    }
}
