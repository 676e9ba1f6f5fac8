//! The protocol, against a node in this process.

mod access;
mod dead_letters;
mod delivery;
mod limits;
mod socket;

use std::sync::Arc;
use std::time::{Duration, Instant};

use laneway_node::test_util::one_partition;
use laneway_node::{Node, NodeConfig};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::broker::Broker;
use crate::budget::BUFFERS_BYTES_MIN;
use crate::{AuthSettings, Options, sign_command};
use socket::Socket;

const ADMIN_TOKEN: &str = "admin";

struct Server {
    broker: Arc<Broker>,
    address: String,
    listener: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
    runtime: Runtime,
    _directory: TempDir,
}

impl Server {
    /// Takes the `auth` block of a settings file.
    fn start(auth: &Value) -> Self {
        Self::start_with(auth, |_| {})
    }

    fn start_with(auth: &Value, configure: impl FnOnce(&mut NodeConfig)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let runtime = Runtime::new().unwrap();
        let mut node_options = one_partition(directory.path());
        configure(&mut node_options);
        let (node, _) = runtime.block_on(Node::start(node_options)).unwrap();
        eventually(|| node.readiness().ready);
        let mut options = Options {
            auth: AuthSettings::from_json(&json!({"auth": auth}).to_string()).unwrap(),
            buffers_bytes_max: BUFFERS_BYTES_MIN,
            shutdown_timeout: Duration::from_secs(60),
            ..Options::default()
        };
        options.auth.add_admin_token(ADMIN_TOKEN);
        let mut server = Self {
            broker: Arc::new(Broker::new(node, options)),
            address: String::new(),
            listener: None,
            runtime,
            _directory: directory,
        };
        server.listen();
        server
    }

    fn listen(&mut self) {
        let listener = self.runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        self.address = listener.local_addr().unwrap().to_string();
        let (stop, stopped) = oneshot::channel();
        let serving = crate::transport::run(listener, Arc::clone(&self.broker), stopped);
        self.listener = Some((stop, self.runtime.spawn(serving)));
    }

    /// Shuts the adapter down, and starts a new one on the same node.
    fn restart(&mut self) {
        let (stop, serving) = self.listener.take().unwrap();
        drop(stop);
        self.runtime.block_on(serving).unwrap();
        self.broker = Arc::new(Broker::new(self.broker.node.clone(), self.broker.options.clone()));
        self.listen();
    }

    fn connect(&self) -> Socket {
        Socket::connect(&self.address)
    }

    #[track_caller]
    fn login(&self, credentials: &Value) -> Socket {
        let mut socket = self.connect();
        socket.confirm("AUTHENTICATION", credentials);
        socket
    }

    #[track_caller]
    fn manage(&self, body: &Value) -> Value {
        self.connect()
            .confirm("AUTH_MANAGEMENT_COMMAND", &sign_command(ADMIN_TOKEN, body))
    }

    fn queue_count(&self) -> usize {
        self.runtime.block_on(self.broker.store.queues()).unwrap().len()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.runtime.block_on(self.broker.node.shutdown());
    }
}

#[track_caller]
fn eventually(mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "the condition never held");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn subscription(event: &str, attempts_max: u32) -> Value {
    let retry = json!({"max_attempts": attempts_max, "delay": 0});
    json!({"consumer": "c", "producer": "p", "event": event, "ack": true, "ack_timeout": 600, "retry": retry})
}

fn message(event: &str, body: impl Into<Value>) -> Value {
    json!({"from": "p", "event": event, "message": body.into()})
}
