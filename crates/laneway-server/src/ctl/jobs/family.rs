//! What a job waits for, and its children, in `job get` and `job follow`.

use laneway_client::Client;
use laneway_client::wire::queues::{OpenWait, WaitKind};
use laneway_client::wire::workflows::{ChildPage, Job};

use crate::ctl::table::Table;
use crate::ctl::terminal::note;

const CHILDREN_SHOWN_MAX: usize = 20;

/// `None` if there are none.
pub(super) fn describe_waits(waits: &[OpenWait]) -> Option<String> {
    let describe = |wait: &OpenWait| {
        let what = match wait.kind {
            WaitKind::Sleep => "the sleep",
            WaitKind::Children => "the children",
            _ => "the wake",
        };
        let until = wait.timeout_at.as_ref().map(|time| format!(" until {time}"));
        format!("{what} {:?}{}", wait.key, until.unwrap_or_default())
    };
    (!waits.is_empty()).then(|| Vec::from_iter(waits.iter().map(describe)).join(", "))
}

/// The first page. The rest of a job stays readable if this fails.
pub(super) async fn children(client: &Client, job: &Job) -> Option<ChildPage> {
    job.children?;
    let page = client.job_children(&job.id, CHILDREN_SHOWN_MAX, None).await;
    page.inspect_err(|error| note(&format!("the job's children cannot be listed: {error}")))
        .ok()
}

pub(super) fn describe_children(page: &ChildPage) -> String {
    let mut table = Table::new(["CHILD", "KEY", "QUEUE", "NAME", "STATE"]);
    for job in &page.jobs {
        let key = job.parent.as_ref().map(|it| format!("{}[{}]", it.key, it.index));
        let (name, state) = (
            job.name.clone().unwrap_or_default(),
            job.state.as_str().to_owned(),
        );
        table.row([
            job.id.clone(),
            key.unwrap_or_default(),
            job.queue.clone(),
            name,
            state,
        ]);
    }
    let mut text = format!("\n{table}");
    if page.next_cursor.is_some() {
        text += "Only the first children are shown.\n";
    }
    for wait in &page.waits {
        text += &format!(
            "{} of the {} children {:?} have ended.\n",
            wait.ended, wait.count, wait.key
        );
    }
    text
}
