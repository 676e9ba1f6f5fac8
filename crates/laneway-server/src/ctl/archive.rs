//! `laneway ctl archive`

use std::time::{Duration, SystemTime};

use anyhow::Result;
use clap::Subcommand;
use laneway_client::Client;
use laneway_client::wire::archive::{ArchiveState, ArchiveStatus, BaseRequest};

use super::facts::add_facts;
use super::{fail_after_printing, shown};

/// A hand-over waits for an upload, and a promotion for the standby to catch up.
pub(super) const RESPONSE_WAIT: Duration = Duration::from_secs(3600);

#[derive(Debug, Subcommand)]
pub(super) enum ArchiveCommand {
    /// Show whether the archive works, and what a disaster would lose now. Exits 1 unless its state is ok.
    Status,
    /// Start a new base now, as after `laneway archive verify` has found damage. Returns before it is
    /// uploaded.
    Base {
        /// Begin a new archive if the directory of a file:// archive is missing or empty. Check first that it
        /// is mounted.
        #[arg(long)]
        start_over: bool,
    },
    /// Stop serving and write a last point, so that promoting a standby loses nothing. Safe to retry.
    HandOver,
    /// Serve again after a hand-over. Rejected if a standby was promoted.
    Resume,
}

impl ArchiveCommand {
    pub(super) fn changes(&self) -> bool {
        !matches!(self, Self::Status)
    }

    pub(super) fn question(&self) -> Option<String> {
        let question = match self {
            Self::HandOver => "Hand over? Clients get 503 until you promote a standby or resume.",
            Self::Base { start_over: true } => {
                "Start over? If the archive is only unmounted, the new one is on a node's own disk, and no promotion reaches it."
            }
            _ => return None,
        };
        Some(question.to_owned())
    }

    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let waiting = client.clone().with_answer_wait(RESPONSE_WAIT);
        match self {
            Self::Status => {
                let status = client.archive_status().await?;
                let text = shown(json, &status, report)?;
                match problem(status.state) {
                    Some(problem) => fail_after_printing(&text, problem),
                    None => Ok(text),
                }
            }
            Self::Base { start_over } => {
                let mut request = BaseRequest::default();
                request.start_over = *start_over;
                shown(json, &client.request_base(&request).await?, |_| {
                    "A new base was requested. laneway ctl archive status shows the request until the base is in the archive.\n".to_owned()
                })
            }
            Self::HandOver => shown(json, &waiting.hand_over().await?, |status| {
                format!(
                    "Handed over at {}. This cluster serves no clients now.\n\
                     Promote the standby with laneway ctl standby promote, or undo this with laneway ctl archive resume.\n",
                    status.newest_point_at.as_deref().unwrap_or("its last point")
                )
            }),
            Self::Resume => shown(json, &waiting.resume_after_hand_over().await?, |_| {
                "This cluster serves clients.\n".to_owned()
            }),
        }
    }
}

/// The line of `ctl overview` about an archive that does not work.
pub(super) fn warning(status: &ArchiveStatus) -> Option<String> {
    let problem = problem(status.state)?;
    Some(format!(
        "new writes are not archived, because {problem}; see laneway ctl archive status"
    ))
}

fn problem(state: ArchiveState) -> Option<&'static str> {
    Some(match state {
        ArchiveState::Ok => return None,
        ArchiveState::Off => "this node has no archive: set archive.url",
        ArchiveState::Starting => "the archive is still starting",
        ArchiveState::Foreign => "the prefix belongs to another cluster: give this one its own archive.url",
        ArchiveState::Unsupported => "the store does not support conditional writes: use another",
        ArchiveState::Superseded => "a standby was promoted, so this cluster never serves again",
        _ => "the archive is failing",
    })
}

fn report(status: &ArchiveStatus) -> String {
    let mut state = status.state.as_str().to_owned();
    if status.handed_over {
        state += ", handed over";
    }
    if status.base_requested {
        state += ", base requested";
    }
    let mut text = String::new();
    add_facts(&mut text, &[("state", Some(&state))]);
    if status.state != ArchiveState::Off {
        let held = indicatif::HumanBytes(status.held_bytes).to_string();
        add_facts(
            &mut text,
            &[
                ("newest point", Some(&with_age(status.newest_point_at.as_deref()))),
                ("oldest point", status.oldest_point_at.as_ref()),
                ("newest base", status.newest_base_at.as_ref()),
                ("held log", Some(&held)),
                ("waiting for", status.waiting_for.as_ref()),
                ("last error", status.last_error.as_ref()),
            ],
        );
    }
    text
}

/// A time with its age by this machine's clock.
pub(super) fn with_age(time: Option<&str>) -> String {
    let Some(time) = time else {
        return "none".to_owned();
    };
    let parsed = humantime::parse_rfc3339(time).ok();
    match parsed.and_then(|at| SystemTime::now().duration_since(at).ok()) {
        Some(age) => {
            let age = humantime::format_duration(Duration::from_secs(age.as_secs()));
            format!("{time} ({age} ago)")
        }
        None => time.to_owned(),
    }
}
