//! Errors as the process reports them: for people, or with `--json` as
//! `{"error":{"code","message","status"}}`.

use laneway_client::ClientError;
use serde_json::json;

use super::terminal::{Exit, escaped};

/// An error that is reported as JSON.
#[derive(Debug, thiserror::Error)]
#[error("{line}")]
pub(super) struct JsonError {
    line: String,
    pub(super) exit: Option<Exit>,
}

/// `advise` words the message.
pub(super) fn as_json(
    error: anyhow::Error,
    advise: impl FnOnce(anyhow::Error) -> anyhow::Error,
) -> anyhow::Error {
    let exit = error.downcast_ref::<Exit>().copied();
    let (code, status) = match (exit, error.downcast_ref::<ClientError>()) {
        (Some(Exit::Usage(_)), _) => ("usage", None),
        (Some(Exit::Empty), _) => ("no_messages", None),
        (Some(Exit::Unsuccessful(_)), _) => ("unsuccessful", None),
        (Some(Exit::Unfinished(_)), _) => ("unfinished", None),
        (_, Some(ClientError::Refused(refusal))) if refusal.code.is_empty() => {
            ("failed", Some(refusal.status))
        }
        (_, Some(ClientError::Refused(refusal))) => (refusal.code.as_str(), Some(refusal.status)),
        (_, Some(ClientError::Connect { .. })) => ("cannot_connect", None),
        (_, Some(ClientError::NoAnswer { .. })) => ("no_response", None),
        _ => ("failed", None),
    };
    let code = code.to_owned();
    let line = json_line(&code, &format!("{:#}", advise(error)), status);
    JsonError { line, exit }.into()
}

/// The line for standard error.
pub fn error_line(error: &anyhow::Error) -> String {
    match error.downcast_ref::<JsonError>() {
        Some(json) => json.line.clone(),
        None => format!("laneway: {error:#}"),
    }
}

/// The line for a command line that cannot be parsed, if it asks for JSON.
pub fn usage_error_line(error: &clap::Error) -> Option<String> {
    let mut flags = std::env::args_os().take_while(|arg| arg != "--");
    (error.use_stderr() && flags.any(|arg| arg == "--json")).then(|| {
        let message = error.to_string();
        json_line("usage", message.trim_start_matches("error: ").trim_end(), None)
    })
}

fn json_line(code: &str, message: &str, status: Option<u16>) -> String {
    escaped(&json!({"error": {"code": code, "message": message, "status": status}}).to_string())
}
