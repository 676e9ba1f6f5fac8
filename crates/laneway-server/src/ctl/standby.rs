//! `laneway ctl standby`

use anyhow::Result;
use clap::{Args, Subcommand};
use laneway_client::Client;
use laneway_client::wire::archive::{PromoteRequest, PromoteResponse, StandbyState, StandbyStatus};

use super::archive::{RESPONSE_WAIT, with_age};
use super::facts::add_facts;
use super::{fail_after_printing, shown, terminal};

#[derive(Debug, Subcommand)]
pub(super) enum StandbyCommand {
    /// Show how far the standby has followed the archive. Exits 1 unless it is following.
    Status,
    /// Make the standby the serving cluster, and fence the old one.
    ///
    /// Cannot be undone, and loses the writes after the last point. Reports that point and asks first. Repeat
    /// it if it is interrupted.
    Promote(PromoteArgs),
}

#[derive(Debug, Args)]
pub(super) struct PromoteArgs {
    /// Report what would be lost, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Promote although the old cluster still writes points, or the standby lacks points or an encryption
    /// key.
    #[arg(long)]
    force: bool,
    /// Promote what the node has without writing to the archive, for when that is unreachable. Nothing stops
    /// the old cluster then, and the new one needs a new prefix.
    #[arg(long)]
    without_fence: bool,
}

impl StandbyCommand {
    pub(super) fn changes(&self) -> bool {
        matches!(self, Self::Promote(args) if !args.dry_run)
    }

    pub(super) async fn run(&self, client: &Client, json: bool, yes: bool) -> Result<String> {
        match self {
            Self::Promote(args) => args.run(client, json, yes).await,
            Self::Status => {
                let status = client.standby_status().await?;
                let text = shown(json, &status, status_report)?;
                match status.state {
                    StandbyState::Following => Ok(text),
                    state => fail_after_printing(&text, &format!("the standby is {}", state.as_str())),
                }
            }
        }
    }
}

impl PromoteArgs {
    async fn run(&self, client: &Client, json: bool, yes: bool) -> Result<String> {
        let client = client.clone().with_answer_wait(RESPONSE_WAIT);
        let mut request = PromoteRequest::default();
        request.force = self.force;
        request.without_fence = self.without_fence;
        if self.dry_run || !yes {
            request.dry_run = true;
            let planned = client.promote_standby(&request).await?;
            if self.dry_run {
                return shown(json, &planned, report);
            }
            report(&planned).lines().for_each(terminal::note);
            terminal::confirm("Promote this standby? That cannot be undone.")?;
        }
        request.dry_run = false;
        let done = client.promote_standby(&request).await?;
        shown(json, &done, |done| {
            let id = done.cluster_id.as_deref().unwrap_or("a new id");
            format!(
                "{}\nPromoted as cluster {id}. Start any other nodes empty: until they vote, writes are on one disk only.\n",
                report(done)
            )
        })
    }
}

fn status_report(status: &StandbyStatus) -> String {
    let mut text = String::new();
    add_facts(
        &mut text,
        &[
            ("state", Some(&status.state.as_str().to_owned())),
            ("applied", Some(&with_age(status.applied_point_at.as_deref()))),
            ("newest point", Some(&with_age(status.newest_point_at.as_deref()))),
            ("last error", status.last_error.as_ref()),
        ],
    );
    text
}

fn report(promotion: &PromoteResponse) -> String {
    let mut text = format!(
        "The last point is {}.\n",
        with_age(promotion.last_point_at.as_deref())
    );
    for warning in &promotion.warnings {
        text += &format!("Warning: {warning}.\n");
    }
    if promotion.handed_over && promotion.fenced {
        return text + "The old cluster handed over at that point, so nothing is lost.\n";
    }
    text += "- Writes after it are lost, even acknowledged ones, and their offsets are used again.\n\
             - Messages that were settled after it are delivered again, and schedules and webhooks repeat.\n";
    text += if promotion.fenced {
        "- The old cluster stops at its next contact with the archive. If it cannot reach the archive, it keeps serving, and those writes are lost too.\n"
    } else {
        "- The old cluster is not fenced: stop it yourself. The new cluster needs a new prefix in archive.url.\n"
    };
    text
}
