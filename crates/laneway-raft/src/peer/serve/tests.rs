//! Tests a node on in-memory connections: its limits on peers that misbehave, and what a panicking task does.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::BoxFuture;
use laneway_storage::vfs::RealVfs;
use laneway_storage::wal::{RecoveredPartition, Wal, WalOptions};
use openraft::raft::VoteRequest;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::sync::watch;

use super::*;
use crate::fsm::{AppliedState, FsmMsg};
use crate::group::{Group, GroupOptions};
use crate::peer::frame::{BODY_BYTES_MAX, write_buffers};
use crate::peer::handshake::{Class, NodeIntroduction, introduce};
use crate::peer::limiter::Limits;
use crate::peer::{
    GENERATION_TAKEOVER, HANDSHAKES_MAX, PeerListener, PeerOptions, PeerService, PeerTransport, Peers,
};
use crate::supervise::tests::PANICKING;
use crate::types::Vote;

const KIB: usize = 1024;
const P: PartitionId = PartitionId(3);

/// Yields until the other tasks are idle.
async fn settle() {
    for _ in 0..10_000 {
        tokio::task::yield_now().await;
    }
}

/// Counts calls, and responds to each with `response_bytes` bytes once the gate is open.
struct Service {
    started: AtomicUsize,
    response_bytes: usize,
    gate: watch::Sender<bool>,
}

impl Service {
    fn new(response_bytes: usize, open: bool) -> Arc<Self> {
        Arc::new(Self {
            started: AtomicUsize::new(0),
            response_bytes,
            gate: watch::Sender::new(open),
        })
    }

    fn started(&self) -> usize {
        self.started.load(Ordering::SeqCst)
    }
}

impl PeerService for Service {
    fn call(&self, _node: u16, _body: Bytes) -> BoxFuture<'_, Result<Vec<Bytes>, String>> {
        Box::pin(async {
            self.started.fetch_add(1, Ordering::SeqCst);
            let mut gate = self.gate.subscribe();
            gate.wait_for(|open| *open).await.unwrap();
            Ok(vec![Bytes::from(vec![7; self.response_bytes])])
        })
    }

    fn reverted(&self, _raft_id: u64, _reason: String) {}
}

/// A transport that accepts the test's in-memory streams and never connects.
#[derive(Debug)]
struct Pipes(Mutex<Option<mpsc::UnboundedReceiver<PeerStream>>>);

#[derive(Debug)]
struct Pipe(tokio::sync::Mutex<mpsc::UnboundedReceiver<PeerStream>>);

impl PeerTransport for Pipes {
    fn connect<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<PeerStream>> {
        Box::pin(std::future::pending())
    }

    fn listen<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        let pipe = self.0.lock().take().unwrap();
        Box::pin(async { Ok(Box::new(Pipe(tokio::sync::Mutex::new(pipe))) as Box<dyn PeerListener>) })
    }
}

impl PeerListener for Pipe {
    fn accept(&self) -> BoxFuture<'_, io::Result<(PeerStream, String)>> {
        Box::pin(async {
            match self.0.lock().await.recv().await {
                Some(stream) => Ok((stream, "192.0.2.1:4000".to_owned())),
                None => std::future::pending().await,
            }
        })
    }

    fn address(&self) -> String {
        "a test".to_owned()
    }
}

fn introduction(node: u16) -> NodeIntroduction {
    NodeIntroduction {
        cluster: "test".to_owned(),
        cluster_id: 7,
        fingerprint: 9,
        raft_id: crate::node_id(node, 42),
        process: 5,
        founded: true,
        has_data_aside: false,
    }
}

/// Node 1, with its peer 2 at the other end of pipes.
struct TestNode {
    peers: Peers,
    pipes: mpsc::UnboundedSender<PeerStream>,
}

impl TestNode {
    async fn start(service: Arc<Service>) -> Self {
        let (pipes, taken) = mpsc::unbounded_channel();
        let options = PeerOptions {
            introduction: introduction(1),
            addresses: BTreeMap::from([(2, "nowhere".to_owned())]),
            listen: "a test".to_owned(),
            takeover: GENERATION_TAKEOVER,
        };
        let transport = Arc::new(Pipes(Mutex::new(Some(taken))));
        let peers = Peers::start(transport, options, service).await.unwrap();
        Self { peers, pipes }
    }

    fn pipe(&self) -> PeerStream {
        let (theirs, ours) = pipe();
        self.pipes.send(ours).unwrap();
        theirs
    }

    /// An accepted connection from node 2.
    async fn connect(&self, class: Class) -> PeerStream {
        let mut stream = self.pipe();
        let hello = Hello {
            class,
            to: 1,
            from: introduction(2),
            offer: self.peers.inner.offer(),
        };
        let (welcome, _) = introduce(&mut stream, &hello).await.unwrap();
        assert_eq!(welcome, introduction(1));
        stream
    }

    /// Serves a connection from node 2 with the given limits. The task returns why it ended.
    fn serve_requests(&self, limits: Limits) -> (PeerStream, tokio::task::JoinHandle<ServeError>) {
        let (theirs, ours) = pipe();
        let inner = Arc::clone(&self.peers.inner);
        let serving = serve_requests(inner, 2, Limiter::new(limits), BODY_BYTES_MAX, ours);
        (theirs, tokio::spawn(serving))
    }
}

/// The two ends of a connection with a tiny buffer.
fn pipe() -> (PeerStream, PeerStream) {
    let side = |(input, output): (ReadHalf<DuplexStream>, WriteHalf<DuplexStream>)| PeerStream {
        input: Box::new(input),
        output: Box::new(output),
    };
    let (near, far) = duplex(4 * KIB);
    (side(split(near)), side(split(far)))
}

fn limits() -> Limits {
    Limits {
        calls: 10_000,
        request_bytes: 1 << 30,
        response_bytes_pause: 1 << 30,
        response_bytes: 2 << 30,
    }
}

fn call(number: u64, body_bytes: usize) -> Frame {
    Frame {
        kind: Kind::Call,
        partition: PartitionId::CATALOG,
        number,
        body: Verb::Node.body([Bytes::from(vec![1; body_bytes - 1])]),
    }
}

fn item(number: u64) -> Frame {
    let request = AppendEntriesRequest::<Types> {
        vote: Vote::new_committed(1, crate::node_id(2, 42)),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    Frame {
        kind: Kind::Item,
        partition: P,
        number,
        body: message::encode_append(request),
    }
}

fn end(number: u64) -> Frame {
    Frame::new(Kind::End, P, number, Bytes::new())
}

/// Writes frames for as long as the other side reads them, and counts them.
fn write(
    mut output: impl tokio::io::AsyncWrite + Send + Unpin + 'static,
    frames: Vec<Frame>,
) -> watch::Receiver<usize> {
    let (count, written) = watch::channel(0);
    tokio::spawn(async move {
        for frame in frames {
            let mut buffers = frame.encode(BODY_BYTES_MAX).unwrap();
            if write_buffers(&mut output, &mut buffers).await.is_err() {
                return;
            }
            count.send_modify(|count| *count += 1);
        }
        // The connection stays open.
        std::future::pending::<()>().await;
    });
    written
}

async fn read_response(stream: &mut (impl tokio::io::AsyncRead + Unpin)) -> Received {
    in_time(read_frame(stream, BODY_BYTES_MAX)).await.unwrap()
}

async fn in_time<T>(what: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(20), what)
        .await
        .expect("it must happen")
}

/// A multi-threaded runtime runs the newest task first, and would respond to the last call first.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn small_calls_that_arrive_together_start_in_order() {
    let node = TestNode::start(Service::new(1, true)).await;
    let frames = (1..=8).flat_map(|number| call(number, 10).encode(BODY_BYTES_MAX).unwrap());
    let (mut theirs, ours) = duplex(64 * KIB);
    write_buffers(&mut theirs, &mut frames.collect::<Vec<_>>())
        .await
        .unwrap();
    let (input, output) = split(ours);
    let stream = PeerStream {
        input: Box::new(input),
        output: Box::new(output),
    };
    let inner = Arc::clone(&node.peers.inner);
    tokio::spawn(serve_requests(
        inner,
        2,
        Limiter::new(limits()),
        BODY_BYTES_MAX,
        stream,
    ));
    for number in 1..=8 {
        assert_eq!(read_response(&mut theirs).await.number, number);
    }
}

#[tokio::test]
async fn peer_that_never_reads_has_few_calls_carried_out() {
    let service = Service::new(100 * KIB, true);
    let node = TestNode::start(Arc::clone(&service)).await;
    let calls = |count| (0..count).map(|number| call(number, 100)).collect();

    let (theirs, _serving) = node.serve_requests(Limits { calls: 8, ..limits() });
    write(theirs.output, calls(200));
    settle().await;
    assert_eq!(service.started(), 8, "a call counts until its answer is written");

    let few_bytes = Limits {
        response_bytes_pause: 1 << 20,
        ..limits()
    };
    service.started.store(0, Ordering::SeqCst);
    let (mut theirs, _serving) = node.serve_requests(few_bytes);
    write(theirs.output, calls(60));
    settle().await;
    let started = service.started();
    assert!(
        (8..=16).contains(&started),
        "{started} calls of 100 KiB each in 1 MiB"
    );
    for _ in 0..60 {
        assert_eq!(read_response(&mut theirs.input).await.body.len(), 100 * KIB);
    }
}

#[tokio::test]
async fn peer_with_too_many_unread_responses_is_cut_off() {
    let service = Service::new(1000 * KIB, false);
    let node = TestNode::start(Arc::clone(&service)).await;
    let (theirs, serving) = node.serve_requests(Limits {
        response_bytes: 2000 * KIB,
        ..limits()
    });
    write(theirs.output, (0..10).map(|number| call(number, 100)).collect());
    settle().await;
    assert_eq!(service.started(), 10);
    service.gate.send_replace(true);
    let error = in_time(serving).await.unwrap();
    assert!(matches!(error, ServeError::Unread), "{error}");
}

#[tokio::test]
async fn big_calls_wait_in_the_connection_while_others_are_carried_out() {
    let service = Service::new(1, false);
    let node = TestNode::start(Arc::clone(&service)).await;
    let (mut theirs, _serving) = node.serve_requests(Limits {
        request_bytes: 1 << 20,
        ..limits()
    });
    write(
        theirs.output,
        (0..16).map(|number| call(number, 256 * KIB)).collect(),
    );
    // The reader holds one more, which waits for a permit.
    settle().await;
    assert_eq!(service.started(), 4);
    service.gate.send_replace(true);
    for _ in 0..16 {
        assert_eq!(read_response(&mut theirs.input).await.kind, Kind::Response);
    }
}

#[tokio::test]
async fn votes_do_not_wait_behind_bulk() {
    let service = Service::new(1, false);
    let node = TestNode::start(Arc::clone(&service)).await;
    let bulk = node.connect(Class::Bulk).await;
    write(bulk.output, (0..5_000).map(|number| call(number, 100)).collect());
    settle().await;
    let started = service.started();
    assert!(started < 5_000, "there is no space for all {started}");
    let mut control = node.connect(Class::Control).await;
    let vote = Frame {
        kind: Kind::Call,
        partition: P,
        number: 1,
        body: Verb::Vote.body([]),
    };
    write(control.output, vec![vote]);
    let response = read_response(&mut control.input).await;
    assert_eq!(response.kind, Kind::Failure);
    assert_eq!(&response.body[..], group_not_open(P).as_bytes());
}

/// Opens a registered group without a leader.
async fn group(node: &TestNode, dir: &std::path::Path) -> (Group, mpsc::UnboundedReceiver<FsmMsg>) {
    let options = WalOptions {
        segment_bytes: 1 << 20,
        segments_max: 2,
        ..WalOptions::default()
    };
    let (wal, _) = Wal::open(Arc::new(RealVfs), dir.to_path_buf(), options).unwrap();
    let (fsm, told) = mpsc::unbounded_channel();
    let (options, found) = (
        GroupOptions::new(P, introduction(1).raft_id),
        RecoveredPartition::default(),
    );
    let peers = Some(node.peers.clone());
    let opening = Group::open(options, wal, found, AppliedState::default(), fsm, peers, None);
    (opening.await.unwrap(), told)
}

#[tokio::test]
async fn peer_that_opens_very_many_streams_is_cut_off() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::start(Service::new(1, true)).await;
    let _group = group(&node, dir.path()).await;

    // Any number of streams is allowed, one after the other.
    let (mut theirs, _serving) = node.serve_requests(limits());
    let mut frames: Vec<Frame> = (1..500).flat_map(|number| [item(number), end(number)]).collect();
    frames.push(call(500, 100));
    write(theirs.output, frames);
    while read_response(&mut theirs.input).await.number != 500 {}

    let (mut theirs, serving) = node.serve_requests(limits());
    write(theirs.output, (1..500).map(item).collect());
    let mut read = Vec::new();
    in_time(theirs.input.read_to_end(&mut read)).await.unwrap();
    let error = in_time(serving).await.unwrap();
    assert!(matches!(error, ServeError::Streams(P)), "{error}");
}

#[tokio::test]
async fn peer_that_never_reads_has_few_appends_taken() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::start(Service::new(1, true)).await;
    let _group = group(&node, dir.path()).await;
    let (mut theirs, _serving) = node.serve_requests(Limits {
        request_bytes: 64 << 10,
        ..limits()
    });
    // Sixteen use up the limit. Some more, and some responses, fit into the connection's buffers.
    let mut written = write(theirs.output, (0..2_000).map(|_| item(1)).collect());
    written.wait_for(|count| *count >= 16).await.unwrap();
    settle().await;
    let taken = *written.borrow();
    assert!(taken <= 300, "{taken} appends were taken");
    for _ in 0..2_000 {
        assert_eq!(read_response(&mut theirs.input).await.kind, Kind::ItemResponse);
    }
}

#[tokio::test]
async fn stream_of_a_group_that_closes_is_told_so() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::start(Service::new(1, true)).await;
    let (group, _told) = group(&node, dir.path()).await;
    let (mut theirs, _serving) = node.serve_requests(limits());
    let mut buffers = item(1).encode(BODY_BYTES_MAX).unwrap();
    write_buffers(&mut theirs.output, &mut buffers).await.unwrap();
    assert_eq!(read_response(&mut theirs.input).await.kind, Kind::ItemResponse);
    group.shutdown().await;
    write(theirs.output, vec![item(1)]);
    assert_eq!(read_response(&mut theirs.input).await.kind, Kind::Failure);
}

#[tokio::test]
async fn newer_connection_of_a_node_ends_the_one_before() {
    let node = TestNode::start(Service::new(1, true)).await;
    let mut first = node.connect(Class::Bulk).await;
    let control = node.connect(Class::Control).await;
    let mut second = node.connect(Class::Bulk).await;
    assert_eq!(
        in_time(first.input.read(&mut [0])).await.unwrap(),
        0,
        "it is closed"
    );
    for stream in [&mut second, &mut { control }] {
        let mut buffers = call(1, 10).encode(BODY_BYTES_MAX).unwrap();
        write_buffers(&mut stream.output, &mut buffers).await.unwrap();
        assert_eq!(read_response(&mut stream.input).await.kind, Kind::Response);
    }
}

#[tokio::test]
async fn silent_handshakes_are_bounded() {
    let node = TestNode::start(Service::new(1, true)).await;
    let silent: Vec<PeerStream> = (0..HANDSHAKES_MAX).map(|_| node.pipe()).collect();
    settle().await;
    let mut one_more = node.pipe();
    let closed = tokio::select! {
        biased;
        read = one_more.input.read_u8() => read.is_err(),
        () = settle() => false,
    };
    assert!(closed);
    drop(silent);
    settle().await;
    node.connect(Class::Bulk).await;
}

#[tokio::test]
async fn panic_in_a_peer_loop_fails_the_node() {
    for name in ["peer listener", "peer keepalive", "peer dialer", "none"] {
        PANICKING.set(name);
        let TestNode { peers, .. } = TestNode::start(Service::new(1, true)).await;
        settle().await;
        peers.shutdown();
        settle().await;
        let expected = (name != "none").then(|| format!("the {name} panicked"));
        assert_eq!(peers.failure(), expected.as_deref());
    }
}

#[tokio::test]
async fn panic_in_a_group_loop_tells_the_state_machine_to_restart() {
    for name in ["election timer", "proposer", "reader", "leadership watcher"] {
        PANICKING.set(name);
        let dir = tempfile::tempdir().unwrap();
        let node = TestNode::start(Service::new(1, true)).await;
        let (group, mut told) = group(&node, dir.path()).await;
        let reason = loop {
            if let FsmMsg::Stopped { reason } = in_time(told.recv()).await.unwrap() {
                break reason;
            }
        };
        assert_eq!(reason, format!("the {name} panicked"));
        in_time(group.shutdown()).await;
    }
}

#[tokio::test]
async fn only_a_transfer_from_the_current_term_overrides_the_lease() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::start(Service::new(1, true)).await;
    let _group = group(&node, dir.path()).await;
    let call = |verb, body| handle_call(&node.peers.inner, 2, P, verb, body);
    let heartbeat = || call(Verb::Append, item(1).body.concat().into());
    let is_granted = async |term| {
        heartbeat().await.unwrap();
        let mut request = VoteRequest::new(Vote::new(term, crate::node_id(3, 42)), None);
        request.leadership_transfer_from = Some(Vote::new_committed(term - 1, 7));
        let response = call(Verb::Vote, message::encode_vote(&request)).await.unwrap();
        message::decode_vote_response(&response[0]).unwrap().vote_granted
    };
    heartbeat().await.unwrap(); // syncs the leader's vote, of term 1
    tokio::time::pause(); // so that the lease cannot run out
    assert!(!is_granted(1).await);
    tokio::time::resume();
    assert!(is_granted(2).await);
}
