//! The outbox table, and every statement on it.

use std::str::FromStr;
use std::time::{Duration, Instant};

use tokio_postgres::types::Type;
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::error::Error;
use crate::row::{BATCH_BYTES_MAX, QueueName, Row};

const BATCH_ROWS_MAX: usize = 1_000;

/// PostgreSQL cuts names at 63 bytes, and those of the indexes have a suffix.
const NAME_BYTES_MAX: usize = 55;

/// The first key of the advisory lock, "lane" in ASCII. The second is the table's oid.
const LOCK_CLASS: i32 = 0x6c61_6e65;

/// The bits of `pg_trigger.tgtype` for BEFORE and DELETE.
const BEFORE_DELETE: u8 = 2 | 8;

/// The name of an outbox table, with or without its schema.
#[derive(Clone, Debug)]
pub struct Table {
    quoted: String,
    /// Without the schema and the quotes.
    name: String,
}

impl FromStr for Table {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts: Vec<_> = text.split('.').collect();
        let is_name = |part: &&str| {
            (1..=NAME_BYTES_MAX).contains(&part.len())
                && part
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        };
        match parts[..] {
            [name] | [_, name] if parts.iter().all(is_name) => Ok(Self {
                quoted: format!("\"{}\"", parts.join("\".\"")),
                name: name.to_owned(),
            }),
            _ => Err(format!(
                "expected TABLE or SCHEMA.TABLE, each of 1 to {NAME_BYTES_MAX} letters, digits and underscores"
            )),
        }
    }
}

/// The rows of one round, by queue and then by id.
pub(crate) struct Batch {
    pub(crate) queues: Vec<(QueueName, Vec<Row>)>,
    /// A limit cut it short, so more rows may be waiting.
    pub(crate) is_full: bool,
}

/// What a round learns when it begins.
pub(crate) struct Turn {
    pub(crate) has_lock: bool,
    pub(crate) has_row_security: bool,
    /// Whether a policy, trigger or rule can make a `DELETE` skip a row without an error.
    pub(crate) may_keep_rows: bool,
}

/// The first waiting row of a queue.
pub(crate) struct Head {
    pub(crate) queue: QueueName,
    pub(crate) id: i64,
    pub(crate) age_seconds: f64,
}

impl Table {
    /// The SQL that creates the table. Running it again changes nothing.
    pub fn schema(&self) -> String {
        let Self { quoted, name } = self;
        format!(
            r#"CREATE TABLE IF NOT EXISTS {quoted} (
    -- A larger cache would let a later transaction draw a lower id.
    id bigint GENERATED ALWAYS AS IDENTITY (CACHE 1) PRIMARY KEY,
    uid uuid NOT NULL DEFAULT gen_random_uuid(),
    kind text NOT NULL DEFAULT 'message' CHECK (kind IN ('message', 'lane')),
    queue text NOT NULL,
    key text,
    body text NOT NULL,
    options jsonb,
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    error text
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000);
CREATE INDEX IF NOT EXISTS "{name}_waiting" ON {quoted} (kind, queue, id) WHERE error IS NULL;
CREATE INDEX IF NOT EXISTS "{name}_failed" ON {quoted} (id) WHERE error IS NOT NULL;
"#
        )
    }

    /// An SQL expression for the table's oid.
    pub(crate) fn oid(&self) -> String {
        format!("'{}'::regclass::oid", self.quoted)
    }

    /// Fails unless the relay could finish a round. Otherwise it would send the same rows for ever.
    pub(crate) async fn check(&self, client: &Client, turn: Duration) -> Result<(), Error> {
        let table = &self.quoted;
        let statements = format!(
            "{}; SELECT id, uid, kind, queue, key, body, options, created_at FROM {table} WHERE false;
             UPDATE {table} SET error = error WHERE false; DELETE FROM {table} WHERE false; COMMIT",
            begin(turn)
        );
        Ok(client.batch_execute(&statements).await?)
    }

    /// Begins a transaction, and tries to get the table's lock. A hot standby refuses it.
    pub(crate) async fn try_lock(&self, client: &Client, turn: Duration) -> Result<Turn, Error> {
        let oid = self.oid();
        let statements = format!(
            "{}; SET TRANSACTION READ WRITE;
             SELECT pg_try_advisory_xact_lock({LOCK_CLASS}, {oid}::int), row_security_active({oid}),
                EXISTS (SELECT FROM pg_trigger WHERE tgrelid = {oid} AND tgtype & {BEFORE_DELETE} = {BEFORE_DELETE})
                    OR EXISTS (SELECT FROM pg_rewrite WHERE ev_class = {oid})",
            begin(turn)
        );
        let messages = client.simple_query(&statements).await?;
        let is_true = |column: usize| {
            let mut messages = messages.iter();
            messages.any(
                |message| matches!(message, SimpleQueryMessage::Row(row) if row.get(column) == Some("t")),
            )
        };
        Ok(Turn {
            has_lock: is_true(0),
            has_row_security: is_true(1),
            may_keep_rows: is_true(1) || is_true(2),
        })
    }

    /// Reads an equal share of the first rows of each queue that is not `held`.
    ///
    /// It is one statement, because a second snapshot could show a row without one that was committed before
    /// it.
    pub(crate) async fn read(&self, client: &Client, held: &[&QueueName]) -> Result<Batch, Error> {
        let columns = format!(
            "kind, queue, id, uid::text, extract(epoch FROM created_at)::float8,
                CASE WHEN fits THEN key END, CASE WHEN fits THEN body END, CASE WHEN fits THEN options::text END,
                (SELECT bool_or(place = share OR total > {BATCH_BYTES_MAX}) FROM summed)"
        );
        let found = self.select_batch(client, held, &columns).await?;
        let mut batch = Batch {
            queues: Vec::new(),
            is_full: found.first().map_or(Ok(false), |row| row.try_get(8))?,
        };
        for columns in found {
            let queue = QueueName {
                kind: columns.try_get(0)?,
                name: columns.try_get(1)?,
            };
            let row = Row {
                id: columns.try_get(2)?,
                uid: columns.try_get(3)?,
                created_seconds: columns.try_get(4)?,
                key: columns.try_get(5)?,
                body: columns.try_get(6)?,
                options: columns.try_get(7)?,
            };
            match batch.queues.last_mut() {
                Some((last, rows)) if *last == queue => rows.push(row),
                _ => batch.queues.push((queue, vec![row])),
            }
        }
        Ok(batch)
    }

    async fn select_batch(
        &self,
        client: &Client,
        held: &[&QueueName],
        columns: &str,
    ) -> Result<Vec<tokio_postgres::Row>, Error> {
        let (table, heads) = (&self.quoted, self.heads_query());
        // With `queue = q.queue` the planner could walk the primary key instead, through the rows of all
        // other queues.
        let query = format!(
            "{heads}, queues AS (
                SELECT kind, queue, id, greatest({BATCH_ROWS_MAX} / count(*) OVER (), 1) AS share FROM heads
                WHERE (kind, queue) NOT IN (SELECT * FROM unnest($1, $2)) ORDER BY id LIMIT {BATCH_ROWS_MAX}
            ), picked AS (
                SELECT r.*, q.share, row_number() OVER (PARTITION BY r.kind, r.queue ORDER BY r.id) AS place,
                    octet_length(body)::bigint + coalesce(octet_length(key), 0) + coalesce(octet_length(options::text), 0) AS bytes
                FROM queues q, LATERAL (
                    SELECT id, uid, kind, queue, key, body, options, created_at FROM {table}
                    WHERE error IS NULL AND kind = q.kind AND queue BETWEEN q.queue AND q.queue
                    ORDER BY queue, id LIMIT q.share
                ) r
            ), summed AS (
                SELECT *, bytes <= {BATCH_BYTES_MAX} AS fits,
                    sum(CASE WHEN bytes <= {BATCH_BYTES_MAX} THEN bytes ELSE 0 END) OVER (ORDER BY place, id) AS total
                FROM picked
            )
            SELECT {columns}
            FROM summed WHERE total <= {BATCH_BYTES_MAX} ORDER BY kind, queue, id"
        );
        let (kinds, names): (Vec<_>, Vec<_>) = held.iter().map(|queue| (&queue.kind, &queue.name)).unzip();
        let found = client
            .query_typed(&query, &[(&kinds, Type::TEXT_ARRAY), (&names, Type::TEXT_ARRAY)])
            .await?;
        Ok(found)
    }

    /// Bisects a batch that could not be read as UTF-8, and returns the rows at fault with their errors. It
    /// replaces the failed transaction with one that has no lock.
    pub(crate) async fn find_unreadable(
        &self,
        client: &Client,
        held: &[&QueueName],
        turn: Duration,
    ) -> Result<Vec<(i64, String)>, Error> {
        let started = Instant::now();
        client.batch_execute("ROLLBACK").await?;
        client
            .batch_execute(&format!("{}; SAVEPOINT trial", begin(turn)))
            .await?;
        let rows = self.select_batch(client, held, "id").await?;
        let ids = rows
            .iter()
            .map(|row| row.try_get(0))
            .collect::<Result<Vec<i64>, _>>()?;
        let convert = format!(
            "SELECT count(convert_to(concat_ws(' ', kind, queue, key, options,
                CASE WHEN octet_length(body) <= {BATCH_BYTES_MAX} THEN body END), 'UTF8'))
            FROM {} WHERE id = ANY($1)",
            self.quoted
        );
        let mut unreadable = Vec::new();
        let mut parts = vec![&ids[..]];
        while started.elapsed() < turn / 2
            && let Some(part) = parts.pop()
        {
            let converted = client.query_typed(&convert, &[(&part, Type::INT8_ARRAY)]).await;
            match (converted.map_err(Error::from), part) {
                (Ok(_), _) => continue,
                (Err(error), _) if !error.is_encoding() => return Err(error),
                (Err(error), [id]) => unreadable.push((*id, error.to_string())),
                (Err(_), _) => parts.extend(part.chunks(part.len().div_ceil(2))),
            }
            client.batch_execute("ROLLBACK TO trial").await?;
        }
        Ok(unreadable)
    }

    /// Deletes the batch and undoes that. It fails if a row stays, which would be sent again in every round.
    pub(crate) async fn check_deletable(&self, client: &Client, batch: &Batch) -> Result<(), Error> {
        let rows = batch.queues.iter().flat_map(|(_, rows)| rows);
        let ids: Vec<_> = rows.map(|row| row.id).collect();
        client.batch_execute("SAVEPOINT trial").await?;
        let kept = self.delete(client, &ids).await?;
        client.batch_execute("ROLLBACK TO trial; RELEASE trial").await?;
        kept.map_or(Ok(()), Err)
    }

    /// Deletes the rows that were stored, sets the errors of those that were rejected, and commits. It then
    /// fails if the database has left a row as it was.
    pub(crate) async fn finish(
        &self,
        client: &Client,
        stored: &[i64],
        rejected: &[(i64, String)],
    ) -> Result<(), Error> {
        let mut kept = self.delete(client, stored).await?;
        if !rejected.is_empty() {
            let table = &self.quoted;
            let (ids, errors): (Vec<_>, Vec<_>) = rejected.iter().map(|(id, error)| (*id, error)).unzip();
            let update = format!("UPDATE {table} SET error = $2[array_position($1, id)] WHERE id = ANY($1)");
            client
                .execute_typed(&update, &[(&ids, Type::INT8_ARRAY), (&errors, Type::TEXT_ARRAY)])
                .await?;
            let unmarked = self.find_waiting(client, &ids, "setting the error of").await?;
            kept = kept.or(unmarked);
        }
        client.batch_execute("COMMIT").await?;
        kept.map_or(Ok(()), Err)
    }

    /// Returns the error for a row that stayed. The transaction can go on.
    async fn delete(&self, client: &Client, ids: &[i64]) -> Result<Option<Error>, Error> {
        let delete = format!("DELETE FROM {} WHERE id = ANY($1)", self.quoted);
        if ids.is_empty()
            || client.execute_typed(&delete, &[(&ids, Type::INT8_ARRAY)]).await? == ids.len() as u64
        {
            return Ok(None);
        }
        // Someone else may have deleted the others.
        self.find_waiting(client, ids, "deleting").await
    }

    /// Returns the error for the first of these rows that still waits after `action`.
    async fn find_waiting(
        &self,
        client: &Client,
        ids: &[i64],
        action: &'static str,
    ) -> Result<Option<Error>, Error> {
        let query = format!(
            "SELECT min(id) FROM {} WHERE id = ANY($1) AND error IS NULL",
            self.quoted
        );
        let found = client
            .query_typed_one(&query, &[(&ids, Type::INT8_ARRAY)])
            .await?;
        let id: Option<i64> = found.try_get(0)?;
        Ok(id.map(|id| Error::RowKept { action, id }))
    }

    /// The number of rows with an error, and the first waiting row of each queue. It reads no other waiting
    /// row.
    pub(crate) async fn inspect(&self, client: &Client, turn: Duration) -> Result<(i64, Vec<Head>), Error> {
        client.batch_execute(&begin(turn)).await?;
        let count = format!("SELECT count(*) FROM {} WHERE error IS NOT NULL", self.quoted);
        let failed = client.query_typed_one(&count, &[]).await?.try_get(0)?;
        // A name is read as bytes, because an SQL_ASCII database stores any.
        let query = format!(
            "{} SELECT kind, convert_to(queue, CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END),
                id, extract(epoch FROM clock_timestamp())::float8 - extract(epoch FROM created_at)::float8 FROM heads",
            self.heads_query()
        );
        let mut heads = Vec::new();
        for columns in client.query_typed(&query, &[]).await? {
            heads.push(Head {
                queue: QueueName {
                    kind: columns.try_get(0)?,
                    name: String::from_utf8_lossy(columns.try_get(1)?).into_owned(),
                },
                id: columns.try_get(2)?,
                age_seconds: columns.try_get(3)?,
            });
        }
        client.batch_execute("COMMIT").await?;
        Ok((failed, heads))
    }

    /// Steps from queue to queue in the index, so the length of a backlog costs nothing.
    fn heads_query(&self) -> String {
        let select = format!(
            "SELECT kind, queue, id, created_at FROM {} WHERE error IS NULL",
            self.quoted
        );
        format!(
            "WITH RECURSIVE heads AS (
                ({select} ORDER BY kind, queue, id LIMIT 1)
                UNION ALL
                SELECT n.* FROM heads h, LATERAL (
                    {select} AND (kind, queue) > (h.kind, h.queue) ORDER BY kind, queue, id LIMIT 1
                ) n
            )"
        )
    }
}

/// The server ends the transaction of a relay that hangs for `turn`, also in the middle of a response. Scans
/// are off because the statistics of a table that fills and empties within seconds are always wrong.
fn begin(turn: Duration) -> String {
    let turn_ms = turn.as_millis();
    format!(
        "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = {};
         SET LOCAL idle_in_transaction_session_timeout = {turn_ms}; SET LOCAL tcp_user_timeout = {turn_ms};
         SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL jit = off",
        turn_ms / 4
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_names_reach_the_sql() {
        assert_eq!(
            "shop.Outbox".parse::<Table>().unwrap().quoted,
            r#""shop"."Outbox""#
        );
        for name in ["", "a.", "a.b.c", "a b", "a\"b", "a'b", &"a".repeat(56)] {
            assert!(name.parse::<Table>().is_err(), "{name}");
        }
    }
}
