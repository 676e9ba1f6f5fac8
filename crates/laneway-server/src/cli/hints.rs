//! Tips for command lines that people try first, where clap's search for a similar spelling does not help.

use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue};

use super::Cli;

const WORKER: &str = "a worker is part of your application: start it with `python -m laneway work MODULE` or `node_modules/.bin/laneway-worker FILE`";
const START: &str = "`laneway dev` starts a broker for development, and `laneway serve` one for production";
const RETRY_JOB: &str = "`laneway ctl job replay` runs the dead jobs of a filter again, `laneway ctl dlq retry --id JOB` one dead job, and `laneway ctl job run-now` ends backoffs";
const RETRY_QUEUE: &str = "`laneway ctl dlq retry --all --queue QUEUE` replays a queue's dead letters";
const LISTEN: &str = "--listen takes the address with its port, such as `--listen 127.0.0.1:7000`";
const URL: &str = "--url takes the node's address with its port, such as `--url 127.0.0.1:7000`";

/// Names the right command or flag in the error that parsing this process's arguments gave.
pub fn add_hint(error: &mut clap::Error) {
    let wrong = error.get(ContextKind::InvalidSubcommand);
    let wrong = wrong.or_else(|| error.get(ContextKind::InvalidArg));
    if let Some(hint) = wrong.and_then(|wrong| hint(&wrong.to_string())) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        let tips = ContextValue::StyledStrs(vec![hint.into()]);
        error.insert(ContextKind::Suggested, tips);
    }
}

fn hint(wrong: &str) -> Option<String> {
    let root = Cli::command();
    let mut command = &root;
    let mut path = Vec::new();
    for arg in std::env::args_os().skip(1) {
        if let Some(inner) = command.find_subcommand(arg) {
            command = inner;
            path.push(inner.get_name());
        } else if path.is_empty() {
            // No flag comes before the first command, so this word is the mistake.
            break;
        }
    }
    let listens = command.get_arguments().any(|it| it.get_long() == Some("listen"));
    let is_address = matches!(wrong, "--port" | "-p" | "--host" | "--bind" | "--address");
    let hint = match (path.as_slice(), wrong) {
        ([] | ["ctl"], "worker" | "workers" | "work") => WORKER,
        ([], "start" | "run" | "server" | "up") => START,
        ([], _) => {
            root.find_subcommand("ctl")?.find_subcommand(wrong)?;
            return Some(format!("use `laneway ctl {wrong}`"));
        }
        (["ctl", "job"], "retry") => RETRY_JOB,
        (["ctl", "queues"], "retry" | "replay") => RETRY_QUEUE,
        (["ctl", ..], _) if is_address => URL,
        _ if is_address && listens => LISTEN,
        _ => return None,
    };
    Some(hint.to_owned())
}
