//! A database with an outbox table, and a broker with the FIFO queue `fifo`.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use laneway_rig::{Process, free_port};
use serde_json::Value;
use tempfile::TempDir;

use super::postgres::{self, Postgres, Session};
use crate::broker::{Broker, laneway, temp_dir};
use crate::deployed::{block_on, run};
use crate::http::Http;

pub(super) const IS_EMPTY: &str = "NOT EXISTS (SELECT FROM laneway_outbox)";

/// The bodies of each lane or FIFO group, in order.
pub(super) type ByKey = BTreeMap<String, Vec<String>>;

pub(super) struct Shop {
    pub(super) postgres: Postgres,
    pub(super) broker: Option<Broker>,
    pub(super) broker_url: String,
    pub(super) token: String,
    /// The database's URL for relays.
    pub(super) database: String,
    pub(super) dir: TempDir,
}

impl Shop {
    pub(super) fn open() -> Option<Self> {
        let (postgres, dir) = (Postgres::start()?, temp_dir());
        let address = format!("127.0.0.1:{}", free_port().unwrap());
        let node = format!("listen = '{address}'\ndata_dir = 'data'\nstorage.wal_segment_bytes = 1048576\n");
        std::fs::write(dir.path().join("node.toml"), node).unwrap();
        std::fs::write(dir.path().join("cluster.toml"), "name = 'shop'\npartitions = 2\n").unwrap();
        let mut shop = Self {
            database: postgres::url(postgres.port),
            postgres,
            broker: None,
            broker_url: format!("http://{address}"),
            token: String::new(),
            dir,
        };
        shop.start_broker();
        shop.call(201, r#"POST /v1/queues {"name":"fifo","type":"fifo"}"#);
        // Twice, because a migration may run again.
        shop.session()
            .run(&run(&mut shop.command("schema")).unwrap().repeat(2));
        Some(shop)
    }

    pub(super) fn start_broker(&mut self) {
        let dir = self.dir.path();
        self.broker = Some(Broker::serve(&dir.join("node.toml"), &dir.join("data"), &[]));
        self.call(200, "GET /readyz");
    }

    pub(super) fn session(&self) -> Session {
        Session::open(&postgres::url(self.postgres.port)).unwrap()
    }

    /// Repeats a request until it gets `status`.
    pub(super) fn call(&self, status: u16, line: &str) -> Value {
        block_on(Http::new(&self.broker_url, "").until(status, "", line))
    }

    /// `laneway outbox` with these arguments, and none of the developer's variables.
    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = laneway();
        command.env_clear().arg("outbox").args(line.split_whitespace());
        command
            .env("LANEWAY_URL", &self.broker_url)
            .env("LANEWAY_OUTBOX_DATABASE", &self.database);
        command
            .env("LANEWAY_TOKEN", &self.token)
            .env("PGCONNECT_TIMEOUT", "60")
            .env("HOME", self.dir.path());
        command
    }

    pub(super) fn relay(&self, flags: &str) -> Process {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let log = self
            .dir
            .path()
            .join(format!("relay-{}.log", NEXT.fetch_add(1, Ordering::Relaxed)));
        let mut command = self.command(&format!("relay --until-input-ends --log-format json {flags}"));
        Process::spawn(&mut command, &log).unwrap()
    }

    /// Takes all messages of a lane queue of at most 64 lanes.
    pub(super) fn pop(&self, queue: &str) -> Vec<Value> {
        let line = format!("GET /api/v1/pop/queue/{queue}?batch=10000&partitions=64&autoAck=true&wait=false");
        let mut messages = Vec::new();
        loop {
            let (status, page) = block_on(Http::new(&self.broker_url, "").send(&line));
            assert!(matches!(status, 200 | 204), "{status} {page}");
            match page["messages"].as_array() {
                Some(more) if !more.is_empty() => messages.extend(more.iter().cloned()),
                _ => return messages,
            }
        }
    }

    /// All messages of a message queue, in order within each group.
    pub(super) fn peek(&self, queue: &str) -> Vec<Value> {
        let (mut messages, mut cursor) = (Vec::new(), Some(String::new()));
        while let Some(query) = cursor {
            let page = self.call(200, &format!("GET /v1/queues/{queue}/messages?limit=100{query}"));
            messages.extend(page["messages"].as_array().unwrap().iter().cloned());
            cursor = page["nextCursor"]
                .as_str()
                .map(|cursor| format!("&cursor={cursor}"));
        }
        messages.sort_by_key(|message| message["seq"].as_u64());
        messages
    }

    pub(super) fn lanes(&self, queue: &str) -> ByKey {
        by_key(self.pop(queue).iter().map(|message| {
            (
                message["partition"].as_str().unwrap(),
                message["data"].to_string(),
            )
        }))
    }

    pub(super) fn groups(&self, queue: &str) -> ByKey {
        by_key(self.peek(queue).iter().map(|message| {
            (
                message["groupId"].as_str().unwrap_or_default(),
                message["body"].as_str().unwrap().to_owned(),
            )
        }))
    }
}

pub(super) fn by_key<'a>(messages: impl IntoIterator<Item = (&'a str, String)>) -> ByKey {
    let mut by_key = ByKey::new();
    for (key, body) in messages {
        by_key.entry(key.to_owned()).or_default().push(body);
    }
    by_key
}

/// The SQL that inserts the numbers `first` to `last` with the key `k`, for the lane queue `lanes` and for
/// `fifo`.
pub(super) fn insert(first: u32, last: u32) -> String {
    format!(
        "INSERT INTO laneway_outbox (kind, queue, key, body) SELECT kind, queue, 'k', n
         FROM (VALUES ('lane', 'lanes'), ('message', 'fifo')) q (kind, queue), generate_series({first}, {last}) n ORDER BY n"
    )
}

/// What [`insert`] becomes in each queue.
pub(super) fn numbers(first: u32, last: u32) -> ByKey {
    by_key((first..=last).map(|n| ("k", n.to_string())))
}
