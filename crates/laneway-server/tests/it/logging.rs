//! A node whose standard error is not read.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, ChildStderr, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::broker::{WAIT_MAX, laneway, temp_dir, wait};

struct Node {
    child: Child,
    log: BufReader<ChildStderr>,
    address: String,
    _dir: tempfile::TempDir,
}

impl Node {
    fn start() -> Self {
        let dir = temp_dir();
        let mut command = laneway();
        command.args(["serve", "--log-format", "json", "--listen", "127.0.0.1:0"]);
        command.args(["--log-level", "laneway_http=debug", "--data-dir"]);
        let mut child = command
            .arg(dir.path().join("data"))
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let log = BufReader::new(child.stderr.take().unwrap());
        let mut node = Self {
            child,
            log,
            address: String::new(),
            _dir: dir,
        };
        node.address = node.read_until("listening")["address"]
            .as_str()
            .unwrap()
            .to_owned();
        node
    }

    fn read_until(&mut self, message: &str) -> serde_json::Value {
        let line = (&mut self.log)
            .lines()
            .map(Result::unwrap)
            .find(|line| line.contains(message));
        serde_json::from_str::<serde_json::Value>(&line.unwrap()).unwrap()["fields"].take()
    }

    /// Sends `count` pipelined requests and returns all responses.
    fn get(&self, path: &str, count: usize) -> String {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n");
        let requests = format!("{request}\r\n").repeat(count - 1) + &request + "connection: close\r\n\r\n";
        stream.write_all(requests.as_bytes()).unwrap();
        let mut responses = String::new();
        stream.read_to_string(&mut responses).unwrap();
        responses
    }

    /// Each rejected request logs a line. Returns the number of dropped lines.
    fn overflow_log(&self) -> u64 {
        let dropped = (0..100).find_map(|_| {
            for _ in 0..10 {
                assert_eq!(self.get("/nowhere", 200).matches("404 Not Found").count(), 200);
            }
            let metrics = self.get("/metrics/prometheus", 1);
            let dropped = metrics
                .lines()
                .find_map(|line| line.strip_prefix("laneway_log_lines_dropped_total "));
            Some(dropped.unwrap().parse().unwrap()).filter(|dropped| *dropped > 0)
        });
        dropped.expect("200,000 lines overflow the log")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn node_serves_and_stops_while_its_log_is_not_read() {
    let mut node = Node::start();
    let dropped = node.overflow_log();
    let reported = node.read_until("log lines were dropped")["lines"]
        .as_u64()
        .unwrap();
    assert!(reported >= dropped, "{reported} < {dropped}");

    for _ in 0..10 {
        node.get("/nowhere", 200);
    }
    kill_process(Pid::from_child(&node.child), Signal::TERM).unwrap();
    assert!(wait(&mut node.child).success());
}

#[test]
fn peer_that_has_not_started_gets_a_warning_only_later() {
    let mut cluster = crate::deployed::Deployed::init(3);
    cluster.start(1, "", "");
    cluster.wait_for_reason(1, "cannot connect to peer", "refused");
    assert_eq!(cluster.nodes[&1].logged("waiting for peer to start").len(), 2);
}
