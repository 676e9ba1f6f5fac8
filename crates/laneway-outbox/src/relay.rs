//! The relay's loop. One round is one database transaction: lock, read, send, delete.

use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use laneway_client::Cluster;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::Client;
use tracing::{info, warn};

use crate::database::{Connection, Database};
use crate::error::Error;
use crate::holds::{Holds, Throttle};
use crate::monitor::{self, Figures};
use crate::row_security::{ADVICE, may_hide_rows};
use crate::send::{Outcome, send};
use crate::table::Table;

const REQUESTS_IN_FLIGHT_MAX: usize = 64;

/// The longest pause of a relay that waits for the lock or the database.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How often the figures that come from the table are read.
const INSPECT_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct Options {
    pub database: Database,
    pub table: Table,
    pub cluster: Cluster,
    /// The pause after a batch that was not full.
    pub poll: Duration,
    /// The longest round. Requests start only in its first half, which leaves time to finish them and commit.
    pub turn: Duration,
    /// The address for probes and metrics.
    pub listen: Option<SocketAddr>,
}

struct Relay {
    options: Options,
    holds: Holds,
    figures: watch::Sender<Figures>,
    next_inspection: Instant,
    rejection_log: Throttle,
    policy_log: Throttle,
    /// Whether the database has ever kept a row, perhaps for a reason that a round does not look for.
    has_kept_rows: bool,
}

/// Runs until `stop` resolves, and then finishes its round. It fails only at the start, if a setting is
/// wrong.
pub async fn relay(options: Options, stop: impl Future) -> Result<(), Error> {
    let (figures, watched) = watch::channel(Figures::default());
    if let Some(address) = options.listen {
        monitor::listen(address, watched).await?;
    }
    // A key that may only send gets 403 here, and a broker that is away may come back.
    if let Err(error) = options.cluster.check_credentials().await
        && matches!(error.status(), Some(400 | 401))
    {
        return Err(Error::Broker(error));
    }
    let mut relay = Relay {
        options,
        holds: Holds::default(),
        figures,
        next_inspection: Instant::now(),
        rejection_log: Throttle::default(),
        policy_log: Throttle::default(),
        has_kept_rows: false,
    };
    let (mut stop, mut log, mut has_started) = (pin!(stop), Throttle::default(), false);
    let mut connection: Option<Connection> = None;
    loop {
        let result = match &connection {
            Some(connection) => timeout(relay.options.turn, Box::pin(relay.round(&connection.client))).await,
            None => tokio::select! {
                _ = &mut stop => return Ok(()),
                connected = timeout(relay.options.turn, relay.connect()) => connected.map(|connected| {
                    connection = Some(connected?);
                    if !std::mem::replace(&mut has_started, true) {
                        info!("relay started");
                    }
                    Ok(Duration::ZERO)
                }),
            },
        };
        let pause = match result.unwrap_or(Err(Error::Timeout)) {
            Ok(pause) => pause,
            Err(error) if !has_started && !error.is_transient() => return Err(error),
            Err(error) => {
                if log.allows() {
                    warn!(%error, "cannot use the database, retrying");
                }
                connection = None;
                relay.has_kept_rows |= matches!(error, Error::RowKept { .. });
                relay
                    .figures
                    .send_modify(|figures| figures.is_database_up = false);
                RETRY_INTERVAL
            }
        };
        tokio::select! {
            biased;
            _ = &mut stop => return Ok(()),
            () = sleep(pause) => {}
        }
    }
}

impl Relay {
    async fn connect(&self) -> Result<Connection, Error> {
        let connection = self.options.database.connect().await?;
        self.options
            .table
            .check(&connection.client, self.options.turn)
            .await?;
        may_hide_rows(&connection.client, &self.options.table).await?;
        Ok(connection)
    }

    /// Returns the pause before the next round.
    async fn round(&mut self, client: &Client) -> Result<Duration, Error> {
        let started = Instant::now();
        let turn = self.options.table.try_lock(client, self.options.turn).await?;
        let is_filtered = turn.has_row_security && may_hide_rows(client, &self.options.table).await?;
        if is_filtered && self.policy_log.allows() {
            warn!(
                advice = ADVICE,
                "row-level security may hide rows, which are then never sent"
            );
        }
        let pause = if turn.has_lock {
            let is_full = self.move_batch(client, started, turn.may_keep_rows).await?;
            self.holds.forget_due(started, Duration::ZERO);
            if is_full {
                Duration::ZERO
            } else {
                self.options.poll
            }
        } else {
            client.batch_execute("COMMIT").await?;
            // Relays that take turns must keep their backoffs in between.
            self.holds.forget_due(started, self.options.turn);
            self.options.poll.min(RETRY_INTERVAL)
        };
        if self.options.listen.is_some() && started >= self.next_inspection {
            let (failed, heads) = self.options.table.inspect(client, self.options.turn).await?;
            self.next_inspection = started + INSPECT_INTERVAL;
            self.figures.send_modify(|figures| {
                figures.failed_rows = failed;
                figures.oldest_seconds = heads.iter().map(|head| head.age_seconds).fold(0.0, f64::max);
            });
        }
        self.figures.send_modify(|figures| {
            figures.is_database_up = true;
            figures.may_hide_rows = is_filtered;
            figures.is_broker_away = self.holds.is_broker_away();
            figures.held_queues = self.holds.len();
        });
        Ok(pause)
    }

    /// Needs the lock, and commits. Returns whether more rows may be waiting.
    async fn move_batch(
        &mut self,
        client: &Client,
        started: Instant,
        may_keep_rows: bool,
    ) -> Result<bool, Error> {
        let Options {
            table, cluster, turn, ..
        } = &self.options;
        let held = self.holds.waiting(started);
        let batch = match table.read(client, &held).await {
            Err(error) if error.is_encoding() => {
                let rejected = table.find_unreadable(client, &held, *turn).await?;
                let (id, error) = rejected.first().ok_or(error)?;
                if self.rejection_log.allows() {
                    warn!(id, error, "row was rejected and stays in the table");
                }
                table.finish(client, &[], &rejected).await?;
                return Ok(true);
            }
            batch => batch?,
        };
        if (may_keep_rows || self.has_kept_rows) && !batch.queues.is_empty() {
            table.check_deletable(client, &batch).await?;
        }
        let (holds, deadline) = (&self.holds, started + *turn / 2);
        let sends = stream::iter(batch.queues).map(|(queue, rows)| async move {
            let outcome = send(cluster, &queue, rows, holds.contains(&queue), deadline).await;
            (queue, outcome)
        });
        let outcomes: Vec<(_, Outcome)> = sends.buffer_unordered(REQUESTS_IN_FLIGHT_MAX).collect().await;
        let (mut stored, mut rejected) = (Vec::new(), Vec::new());
        for (queue, outcome) in outcomes {
            if let Some((id, error)) = outcome.rejected.first()
                && self.rejection_log.allows()
            {
                warn!(
                    id,
                    queue = queue.name,
                    error,
                    "row was rejected and stays in the table"
                );
            }
            match &outcome.failure {
                Some(error) => self.holds.hold(queue, error, !outcome.stored.is_empty()),
                None => self.holds.release(&queue),
            }
            stored.extend(outcome.stored);
            rejected.extend(outcome.rejected);
        }
        table.finish(client, &stored, &rejected).await?;
        self.figures
            .send_modify(|figures| figures.sent_rows += stored.len());
        Ok(batch.is_full)
    }
}
