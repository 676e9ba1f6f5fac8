use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{LaneId, LeaseId, MessageId, Offset, PartitionId, QueueId};
use laneway_core::journal::Position;
use laneway_core::settings::{QueueRow, QueueSettings};
use laneway_core::time::WallTime;
use laneway_replica::partition::{PushAsk, PushAskItem};
use laneway_storage::codec::push_frame;

use super::*;
use crate::NodeConfig;
use crate::api::{ErrorClass, ErrorCode, PoppedLane, PoppedMessage, RequestError};
use crate::lanes::pop::{Claim, Delivered};
use crate::lanes::push::PushLanes;
use crate::routing::parts::Part;
use crate::routing::wire::*;
use crate::routing::{AskError, AtNode, Body};
use crate::test_util::TestCluster;

fn push() -> PushAsk {
    let mut block = bytes::BytesMut::new();
    let mut items = Vec::new();
    for payload in ["{\"n\":1}", "2"] {
        let before = block.len();
        push_frame(&mut block, "id", None, None, payload.as_bytes());
        items.push(PushAskItem {
            key: None,
            same_as: None,
            frame_bytes: u32::try_from(block.len() - before).unwrap(),
        });
    }
    PushAsk {
        request: None,
        first_sent: None,
        queue: Arc::new(QueueRow {
            id: QueueId(1),
            name: "q".to_owned(),
            version: laneway_core::ids::CatalogVersion(1),
            settings: QueueSettings::implicit("q"),
            created: WallTime(1),
            listed: true,
        }),
        lane: "lane".into(),
        items,
        block: block.freeze(),
    }
}

fn delivered() -> Delivered {
    let message = |offset, payload: &'static str| PoppedMessage {
        id: MessageId::new(WallTime(1), LaneId(1), Offset(offset)),
        offset: Offset(offset),
        transaction_id: "t".to_owned(),
        trace_id: None,
        producer: None,
        created: WallTime(1),
        payload: Bytes::from_static(payload.as_bytes()),
    };
    let lane = PoppedLane {
        queue: "q".into(),
        name: "lane".into(),
        lane: LaneId(1),
        attempt: 1,
        messages: vec![message(0, "first"), message(1, ""), message(2, "third")],
    };
    let position = Position {
        partition: PartitionId(0),
        term: 3,
        index: 41,
    };
    Delivered::new(position, LeaseId(7), vec![lane])
}

fn joined(pieces: Vec<Bytes>) -> Bytes {
    pieces.concat().into()
}

#[test]
fn push_survives_and_its_payload_is_shared() {
    let sent = push();
    let block = sent.block.clone();
    let pieces = encode_request(PartitionId(3), sent);
    assert!(pieces.iter().any(|piece| piece.as_ptr() == block.as_ptr()));
    let (verb, group, _, rest) = open_request(joined(pieces)).unwrap();
    assert_eq!((verb, group), (PushAsk::NUMBER, PartitionId(3)));
    assert_eq!(decode_request::<PushAsk, _>(rest).unwrap().block, block);
}

#[test]
fn push_to_several_lanes_survives_only_whole() {
    let pushes = [push(), push()];
    let sent = joined(encode_request(PartitionId(3), PushAsk::call(pushes.iter())));
    let (.., request) = open_request(sent.clone()).unwrap();
    let received = decode_request::<PushLanes, _>(request.clone()).unwrap();
    assert_eq!(joined(encode_request(PartitionId(3), received)), sent);
    let longer = Bytes::from([&request, &b"x"[..]].concat());
    for changed in (0..request.len()).map(|end| request.slice(..end)).chain([longer]) {
        assert!(decode_request::<PushLanes, _>(changed).is_err());
    }
}

#[test]
fn claimed_messages_survive() {
    let whole = joined(encode_answer::<Claim, _>(Ok(Some(delivered()))));
    let answer = decode_answer::<Claim, _>(whole).unwrap().unwrap().unwrap();
    let payloads = |delivered: &Delivered| -> Vec<Bytes> {
        let messages = delivered.lanes.iter().flat_map(|lane| &lane.messages);
        messages.map(|message| message.payload.clone()).collect()
    };
    assert_eq!(payloads(&answer), payloads(&delivered()));
}

#[test]
fn refusals_survive_with_their_codes() {
    let refusal = RequestError::of(ErrorClass::Overloaded, ErrorCode::Overloaded, "why");
    let whole = joined(encode_answer::<Claim, _>(Err(refusal.clone())));
    assert_eq!(decode_answer::<Claim, _>(whole).unwrap().unwrap_err(), refusal);
}

#[test]
fn cut_lengthened_or_flipped_messages_are_refused_or_harmless() {
    let (.., request) = open_request(joined(encode_request(PartitionId(3), push()))).unwrap();
    let answer = joined(encode_answer::<Claim, _>(Ok(Some(delivered()))));
    for end in 0..request.len() {
        assert!(
            decode_request::<PushAsk, _>(request.slice(..end)).is_err(),
            "cut at {end}"
        );
    }
    for end in 0..answer.len() {
        assert!(
            decode_answer::<Claim, _>(answer.slice(..end)).is_err(),
            "cut at {end}"
        );
    }
    let longer = |bytes: &Bytes| Bytes::from([bytes, &b"x"[..]].concat());
    assert!(decode_request::<PushAsk, _>(longer(&request)).is_err());
    assert!(decode_answer::<Claim, _>(longer(&answer)).is_err());
    for at in 0..request.len().max(answer.len()) {
        for bit in 0..8 {
            let flipped = |bytes: &Bytes| {
                let mut bytes = bytes.to_vec();
                if let Some(byte) = bytes.get_mut(at) {
                    *byte ^= 1 << bit;
                }
                Bytes::from(bytes)
            };
            // Whatever they say, nobody panics; what passes is consistent in itself.
            if let Ok(push) = decode_request::<PushAsk, _>(flipped(&request)) {
                let bytes: usize = push.items.iter().map(|item| item.frame_bytes as usize).sum();
                assert_eq!(bytes, push.block.len());
            }
            drop(decode_answer::<Claim, _>(flipped(&answer)));
        }
    }
}

#[tokio::test]
async fn unknown_and_retired_verbs_are_refused() {
    assert!(matches!(open_request(Bytes::new()), Err(WireError::Short)));
    let dir = tempfile::tempdir().unwrap();
    let (node, _) = crate::Node::start(NodeConfig::new(dir.path().into()))
        .await
        .unwrap();
    for &verb in [0, ESCAPE].iter().chain(RETIRED) {
        let refused = dispatch(&node.inner, 2, Bytes::from(vec![verb, 0, 0])).await;
        assert_eq!(refused, Err(WireError::Verb(verb).to_string()));
    }
    for verb in [0, PushAsk::NUMBER, fanout::VERB] {
        let envelope = Bytes::from(vec![fanout::VERB, 1, 0, 0, 0, verb]);
        let refused = dispatch(&node.inner, 2, envelope).await;
        assert_eq!(refused.unwrap_err(), "an envelope may hold only reads");
    }
    node.shutdown().await;
}

#[cfg(debug_assertions)]
async fn start_at_floor(dir: &tempfile::TempDir) -> crate::Node {
    let mut settings = crate::NodeSettings::default();
    settings.feature_level_max = FeatureLevel::FLOOR;
    let options = NodeConfig::new(dir.path().into());
    crate::Node::start(NodeConfig { settings, ..options })
        .await
        .unwrap()
        .0
}

#[cfg(debug_assertions)]
#[tokio::test]
#[should_panic(expected = "verb 178 needs feature level 10")]
async fn local_call_above_the_level_panics() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_at_floor(&dir).await;
    let nothing = laneway_storage::codec::encode(&Vec::<u128>::new());
    let request: messages::records::repeats::FindAllChosen =
        laneway_storage::codec::decode(&nothing).unwrap();
    drop(node.inner.router.ask_all(request).await);
}

#[cfg(debug_assertions)]
#[tokio::test]
#[should_panic(expected = "verb 178 needs feature level 10")]
async fn received_call_above_the_level_panics() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_at_floor(&dir).await;
    for verb in [
        encryption::ListMasterKeys::NUMBER,
        messages::records::repeats::FindAllChosen::NUMBER,
    ] {
        dispatch(&node.inner, 2, vec![verb].into()).await.unwrap();
    }
}

/// Decodes the body of a call and its response, and encodes both again.
pub(super) type Recode = fn([Bytes; 2]) -> Result<[Bytes; 2], String>;

pub(super) fn recode<R: AtNode>([request, response]: [Bytes; 2]) -> Result<[Bytes; 2], String> {
    Ok([
        R::from_bytes(request)?.to_bytes(),
        R::Answer::from_bytes(response)?.to_bytes(),
    ])
}

pub(in crate::node) fn from_hex(text: &str) -> Bytes {
    let byte = |at| u8::from_str_radix(&text[2 * at..2 * at + 2], 16).unwrap();
    (0..text.len() / 2).map(byte).collect()
}

#[test]
fn every_call_to_a_node_keeps_its_golden_bytes() {
    let lines = include_str!("at_node.golden")
        .lines()
        .filter(|line| !line.starts_with('#'));
    let mut verbs = BTreeSet::new();
    for line in lines {
        let (call, response) = line.split_once(' ').unwrap();
        let (call, response) = (from_hex(call), from_hex(response));
        if RETIRED.contains(&call[0]) {
            continue;
        }
        let (verb, recode) = AT_NODE.iter().find(|(verb, _)| *verb == call[0]).expect(line);
        let recorded = [call.slice(1..), response];
        assert_eq!(recode(recorded.clone()), Ok(recorded), "{line}");
        verbs.insert(*verb);
    }
    assert_eq!(
        verbs,
        AT_NODE.iter().map(|(verb, _)| *verb).collect(),
        "a verb has no golden line"
    );
}

#[derive(serde::Serialize, serde::Deserialize)]
struct NewCall;

impl Verb for NewCall {
    const NUMBER: u8 = 0;
    const LEVEL: FeatureLevel = FeatureLevel::LATEST;
}

impl AtNode for NewCall {
    type Host = ();
    type Answer = ();

    async fn run(self, (): &(), _: u16) -> Result<(), String> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn call_to_a_node_is_not_made_below_its_level() {
    let mut cluster = TestCluster::new(2, |options| options.partitions = 1);
    for at in 0..2 {
        let mut settings = crate::NodeSettings::default();
        settings.feature_level_max = FeatureLevel::FLOOR;
        let node = cluster.try_start_with(at, cluster.options(at), settings).await;
        cluster.nodes[at] = Some(node.unwrap());
    }
    cluster.ready().await;
    let router = &cluster.node(0).inner.router;
    assert_eq!(router.learn_level().await, Ok(FeatureLevel::FLOOR));
    let within = Duration::from_secs(1);
    let refused = router.ask_node(2, within, &NewCall).await;
    assert_eq!(refused.unwrap_err(), AskError::Level(FeatureLevel::LATEST));

    let usage = router
        .ask_nodes(vec![2, 3], within, &crate::inspect::nodes::ReadUsage)
        .await;
    assert_eq!(usage.missing(vec![2, 3, 4]), [3, 4]);
    assert_eq!(Vec::from_iter(usage.received().map(|usage| usage.node)), [2]);
}
