//! `laneway outbox status`: what the table alone shows.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::database::Database;
use crate::error::Error;
use crate::row_security::{ADVICE, may_hide_rows};
use crate::table::{Head, Table};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Only a relay knows what it holds. Here a queue counts as held if its first row stays for this long.
const HELD_AFTER: Duration = Duration::from_secs(1);

const QUEUES_LISTED_MAX: usize = 100;

/// A report for people.
pub async fn status(database: &Database, table: &Table) -> Result<String, Error> {
    let report = async {
        let connection = database.connect().await?;
        let (_, earlier) = table.inspect(&connection.client, TIMEOUT).await?;
        if !earlier.is_empty() {
            sleep(HELD_AFTER).await;
        }
        let (failed, heads) = table.inspect(&connection.client, TIMEOUT).await?;
        let mut text = report(failed, &earlier, &heads);
        if may_hide_rows(&connection.client, table).await? {
            let _ = writeln!(
                text,
                "row-level security may hide rows, which are then never sent: {ADVICE}"
            );
        }
        Ok(text)
    };
    timeout(TIMEOUT, report).await.unwrap_or(Err(Error::Timeout))
}

fn report(failed: i64, earlier: &[Head], heads: &[Head]) -> String {
    let earlier: BTreeSet<_> = earlier.iter().map(|head| head.id).collect();
    let held: Vec<_> = heads.iter().filter(|head| earlier.contains(&head.id)).collect();
    let oldest = heads.iter().map(|head| head.age_seconds).reduce(f64::max);
    let oldest = oldest.map_or_else(|| "none".to_owned(), |seconds| format!("{seconds:.1} s"));
    let mut text = format!(
        "rows with an error  {failed}\noldest waiting row  {oldest}\nheld queues         {}\n",
        held.len()
    );
    for Head {
        queue, age_seconds, ..
    } in held.into_iter().take(QUEUES_LISTED_MAX)
    {
        // The debug form escapes characters that could command a terminal.
        let (kind, name) = (queue.kind.escape_debug(), &queue.name);
        let _ = writeln!(text, "  {kind} queue {name:?}, for {age_seconds:.1} s");
    }
    text
}
