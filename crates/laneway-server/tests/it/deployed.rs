//! A cluster written by `laneway init`, and a load that checks that nothing is lost.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread::JoinHandle;
use std::time::Duration;

use laneway_client::wire::PushStatus;
use laneway_client::{Client, ClientError, Downloader, Pop, Push};
use laneway_rig::{Cluster, cases};
use tempfile::TempDir;

use crate::broker::{Broker, WAIT_MAX, assert_no_internal_error, eventually, laneway, ok_or_retry, temp_dir};

const LANES: usize = 4;

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(future)
}

/// Standard output, or standard error if the command fails.
pub(crate) fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    if output.status.success() {
        Ok(String::from_utf8(output.stdout).unwrap())
    } else {
        let error = String::from_utf8(output.stderr).unwrap();
        assert_no_internal_error(&error);
        Err(error)
    }
}

#[track_caller]
pub(crate) fn assert_fails(result: Result<String, String>, expected: &str) {
    let error = result.unwrap_err();
    assert!(error.contains(expected), "{error}");
}

pub(crate) struct Deployed {
    pub(crate) nodes: BTreeMap<u16, Broker>,
    rig: Cluster,
    dir: TempDir,
    size: u16,
}

impl Deployed {
    pub(crate) fn init(size: u16) -> Self {
        let dir = temp_dir();
        let rig = Cluster::init(laneway().args(["init", "--partitions", "1"]), dir.path(), size).unwrap();
        Self {
            nodes: BTreeMap::new(),
            rig,
            dir,
            size,
        }
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    pub(crate) fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap()
    }

    pub(crate) fn write(&self, file: &str, text: &str) {
        fs::write(self.path("next"), text).unwrap();
        fs::rename(self.path("next"), self.path(file)).unwrap();
    }

    /// Runs `laneway` in the cluster's directory.
    pub(crate) fn run(&self, line: &str) -> Result<String, String> {
        run(laneway().current_dir(&self.dir).args(line.split_whitespace()))
    }

    pub(crate) fn ctl(&self, node: u16, line: &str) -> Result<String, String> {
        let (url, token) = (self.url("https", node), self.read("admin.token"));
        self.run(&format!(
            "ctl --timeout 60 --url {url} --ca-file ca.crt --token {token} {line}"
        ))
    }

    /// Writes `node-N/test.toml`: the generated file with further top-level and `[tls]` keys.
    pub(crate) fn configure(&self, node: u16, top: &str, tls: &str) -> PathBuf {
        let generated = self.read(&format!("node-{node}/node.toml"));
        let file = format!("node-{node}/test.toml");
        let rest = "[storage]\nwal_segment_bytes = 1048576\n[limits]\nleader_wait_ms = 30000\noutcome_wait_ms = 30000\ndisk_free_bytes_min = 0";
        self.write(&file, &format!("{top}\n{generated}{tls}\n{rest}"));
        self.path(&file)
    }

    /// Starts a node, after killing it if it runs.
    pub(crate) fn start(&mut self, node: u16, top: &str, tls: &str) {
        self.nodes.remove(&node);
        let file = self.configure(node, top, tls);
        self.nodes
            .insert(node, Broker::serve(&file, &file.with_file_name("data"), &[]));
    }

    pub(crate) fn url(&self, scheme: &str, node: u16) -> String {
        format!("{scheme}://{}", self.rig.address(node))
    }

    /// A new client, which therefore makes a new connection.
    pub(crate) fn client(&self, scheme: &str, node: u16) -> Client {
        let client = Client::new(&self.url(scheme, node))
            .unwrap()
            .with_answer_wait(WAIT_MAX);
        client
            .with_token(self.read("admin.token").trim())
            .with_ca_certificates(&self.read("ca.crt"))
            .unwrap()
    }

    pub(crate) fn get(&self, url: &str) -> String {
        let downloader = Downloader::new(url)
            .unwrap()
            .with_roots(&self.read("ca.crt"))
            .unwrap();
        String::from_utf8(block_on(downloader.fetch(1 << 20, WAIT_MAX)).unwrap()).unwrap()
    }

    pub(crate) fn metric(&self, node: u16, series: &str) -> u64 {
        let page = self.get(&(self.url("https", node) + "/metrics/prometheus"));
        page.lines()
            .find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
            .unwrap()
    }

    /// Waits until each running node is ready and reaches all other running ones.
    #[track_caller]
    pub(crate) fn wait_ready(&self, scheme: &str) {
        for node in self.nodes.keys() {
            eventually(|| {
                block_on(async {
                    let client = self.client(scheme, *node);
                    client.ready().await.ok()?;
                    let members = client.features().await.ok()?.nodes;
                    (members.iter().filter(|member| member.error.is_none()).count() == self.nodes.len())
                        .then_some(())
                })
            });
        }
    }

    /// Waits until `node` has logged `message` with this text in its reason.
    #[track_caller]
    pub(crate) fn wait_for_reason(&self, node: u16, message: &str, reason: &str) {
        eventually(|| {
            self.nodes[&node]
                .logged(message)
                .into_iter()
                .find(|fields| fields["reason"].to_string().contains(reason))
        });
    }

    /// Pushes 0, 1, 2... through all nodes in turn, retrying each number until it is acknowledged.
    pub(crate) fn load(&self, scheme: &str) -> Load {
        let mut clients: Vec<_> = (1..=self.size).map(|node| self.client(scheme, node)).collect();
        let (progress, ca) = (Arc::new(Progress::default()), self.read("ca.crt"));
        let shared = Arc::downgrade(&progress);
        let pushing = async move {
            let (mut errors, mut attempt) = (Vec::new(), 0);
            while let Some(progress) = shared.upgrade() {
                attempt += 1;
                clients.rotate_left(1);
                // Mixes new connections with kept ones.
                let client = match attempt % 4 {
                    0 => clients[0].clone().with_ca_certificates(&ca).unwrap(),
                    _ => clients[0].clone(),
                };
                let number = progress.acked.load(SeqCst);
                let push = Push::new("load", &number)
                    .unwrap()
                    .lane(&(number % LANES).to_string());
                match client.push(&[push.transaction_id(&number.to_string())]).await {
                    Ok(results) if results[0].status != PushStatus::Error => {
                        progress.acked.fetch_add(1, SeqCst);
                        if progress.stop.load(SeqCst) {
                            break;
                        }
                    }
                    Err(ClientError::Refused(refusal)) if refusal.status != 503 => {
                        panic!("push {number}: {refusal}")
                    }
                    failed => errors.push(format!("{failed:?}")),
                }
                tokio::time::sleep(Duration::from_millis(cases(80, 15))).await;
            }
            errors
        };
        let load = Load {
            progress,
            thread: std::thread::spawn(move || block_on(pushing)),
        };
        load.advance();
        load
    }
}

#[derive(Default)]
struct Progress {
    acked: AtomicUsize,
    stop: AtomicBool,
}

pub(crate) struct Load {
    progress: Arc<Progress>,
    thread: JoinHandle<Vec<String>>,
}

impl Load {
    /// Waits for more acknowledged pushes.
    #[track_caller]
    pub(crate) fn advance(&self) {
        let goal = self.progress.acked.load(SeqCst) + cases(LANES, 12);
        eventually(|| (self.progress.acked.load(SeqCst) >= goal).then_some(()));
    }

    /// Stops, and checks that each lane delivers exactly its pushes, in order. Returns the failed requests.
    pub(crate) fn verify(self, client: impl Fn() -> Client) -> Vec<String> {
        self.progress.stop.store(true, SeqCst);
        eventually(|| self.thread.is_finished().then_some(()));
        let errors = self.thread.join().unwrap();
        for lane in 0..LANES {
            let expected: Vec<_> = (lane..self.progress.acked.load(SeqCst))
                .step_by(LANES)
                .map(|number| number.to_string())
                .collect();
            let pop = Pop {
                lane: Some(lane.to_string()),
                batch: Some(10_000),
                lease_seconds: Some(10),
                ..Pop::new("load")
            };
            let batch = eventually(|| ok_or_retry(block_on(client().pop(&pop)), &[])?);
            let received: Vec<_> = batch.messages.iter().map(|message| message.data.get()).collect();
            assert_eq!(received, expected, "lane {lane}");
        }
        errors
    }
}
