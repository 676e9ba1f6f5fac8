//! Encodes and decodes the bodies of Raft RPCs between nodes. `frame.rs` carries them.
//!
//! The `…Row` types are the wire format. They are ours, so that a new version of openraft cannot change the
//! bytes that older nodes read. Entry bodies are never copied, in either direction.

use bytes::{Buf, Bytes};
use laneway_storage::FileError;
use laneway_storage::codec::{self, DecodeError};
use laneway_storage::snapshot::SnapshotOffer;
use laneway_storage::wal::WalEntry;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use crate::format::{self, FormatError, LogIdRow, VoteRow};
use crate::snapshot::SnapshotPart;
use crate::types::{Entry, LogId, NO_NODE, Types, Vote};

/// The type of a call, and the first byte of its body. The numbers are part of the protocol and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Verb {
    Vote = 1,
    PreVote = 2,
    Append = 3,
    TransferLeader = 4,
    /// A call to the [`PeerService`](super::PeerService). Its body is opaque here.
    Node = 5,
    /// Tells a follower to fetch a snapshot.
    SnapshotOffer = 6,
    /// Asks a follower for its [`SnapshotStatus`].
    SnapshotState = 7,
    /// Asks the leader for a chunk of a snapshot's file.
    SnapshotChunk = 8,
    /// Replaces the heartbeats of many groups; see `keepalive.rs`.
    Keepalive = 9,
    /// Confirms the leaders of many groups; see `confirm.rs`.
    Confirm = 10,
}

impl Verb {
    fn of(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Vote,
            2 => Self::PreVote,
            3 => Self::Append,
            4 => Self::TransferLeader,
            5 => Self::Node,
            6 => Self::SnapshotOffer,
            7 => Self::SnapshotState,
            8 => Self::SnapshotChunk,
            9 => Self::Keepalive,
            10 => Self::Confirm,
            _ => return None,
        })
    }

    pub(crate) fn is_snapshot(self) -> bool {
        matches!(
            self,
            Self::SnapshotOffer | Self::SnapshotState | Self::SnapshotChunk
        )
    }

    /// Removes the verb from the front of a call's body.
    pub(crate) fn take(body: &mut Bytes) -> Result<Self, MessageError> {
        if body.is_empty() {
            return Err(MessageError::Short);
        }
        let byte = body.get_u8();
        Self::of(byte).ok_or(MessageError::Verb(byte))
    }

    /// This verb's byte, then `rest`.
    pub(crate) fn body(self, rest: impl IntoIterator<Item = Bytes>) -> Vec<Bytes> {
        // A static byte saves an allocation per call.
        const BYTES: [u8; 11] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10];
        let verb = Bytes::from_static(std::slice::from_ref(&BYTES[self as usize]));
        std::iter::once(verb).chain(rest).collect()
    }
}

/// Why a body could not be decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MessageError {
    #[error("a message is shorter than it says")]
    Short,
    #[error("a call has the unknown verb {0}")]
    Verb(u8),
    #[error("a message is malformed: {0}")]
    Decode(#[from] DecodeError),
    #[error("a message holds a malformed entry: {0}")]
    Entry(#[from] FormatError),
    #[error("a message holds a malformed offer: {0}")]
    Offer(#[from] FileError),
}

#[derive(Serialize, Deserialize)]
struct AppendRow {
    vote: VoteRow,
    prev: Option<LogIdRow>,
    commit: Option<LogIdRow>,
    entries: Vec<EntryRow>,
}

#[derive(Serialize, Deserialize)]
struct EntryRow {
    at: LogIdRow,
    kind: u8,
    bytes: u32,
}

#[derive(Serialize, Deserialize)]
enum AppendedRow {
    Done(Option<LogIdRow>),
    Conflict(Option<LogIdRow>),
    HigherVote(VoteRow),
}

#[derive(Serialize, Deserialize)]
struct VoteRequestRow {
    vote: VoteRow,
    last: Option<LogIdRow>,
    transfer: bool,
}

#[derive(Serialize, Deserialize)]
struct VoteResponseRow {
    vote: VoteRow,
    granted: bool,
    last: Option<LogIdRow>,
}

#[derive(Serialize, Deserialize)]
struct TransferRow {
    from: VoteRow,
    to: u64,
    last: Option<LogIdRow>,
}

#[derive(Serialize, Deserialize)]
struct SnapshotQueryRow {
    vote: VoteRow,
    index: u64,
    id: u64,
}

#[derive(Serialize, Deserialize)]
struct SnapshotPartRow {
    id: u64,
    file: u32,
    at: u64,
    bytes: u32,
}

#[derive(Serialize, Deserialize)]
enum SnapshotStatusRow {
    Installed(VoteRow),
    HigherVote(VoteRow),
    Receiving(u64),
    Failed(String),
    Unknown,
}

/// A follower's progress with a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotStatus {
    /// It has applied the snapshot's last entry. Carries its vote.
    Installed(Vote),
    /// It follows a newer leader, or has voted for one.
    HigherVote(Vote),
    /// It has received this many bytes.
    Receiving(u64),
    /// The transfer failed, and the next offer resumes it.
    Failed(String),
    /// It is not receiving that snapshot.
    Unknown,
}

type Appended = AppendResult<Types>;

fn row(id: Option<&LogId>) -> Option<LogIdRow> {
    id.map(format::log_id_row)
}

fn id(row: Option<LogIdRow>) -> Option<LogId> {
    row.map(LogIdRow::log_id)
}

/// `u32 LE head bytes ‖ head ‖ the entries' bodies`.
pub(crate) fn encode_append(request: AppendEntriesRequest<Types>) -> Vec<Bytes> {
    let stored: Vec<WalEntry> = request.entries.into_iter().map(format::wal_entry).collect();
    let entries = stored.iter().map(|entry| EntryRow {
        at: LogIdRow::of(entry.index, entry.term, entry.leader),
        kind: entry.kind,
        bytes: u32::try_from(entry.body.len()).expect("an entry is far below 4 GiB"),
    });
    let head = codec::encode(&AppendRow {
        vote: VoteRow::of(&request.vote),
        prev: row(request.prev_log_id.as_ref()),
        commit: row(request.leader_commit.as_ref()),
        entries: entries.collect(),
    });
    let head_bytes = u32::try_from(head.len()).expect("a head is far below 4 GiB");
    let mut buffers = vec![Bytes::from(head_bytes.to_le_bytes().to_vec()), head.into()];
    buffers.extend(stored.into_iter().map(|entry| entry.body));
    buffers
}

pub(crate) fn decode_append(mut body: Bytes) -> Result<AppendEntriesRequest<Types>, MessageError> {
    let head_bytes = body.try_get_u32_le().map_err(|_| MessageError::Short)? as usize;
    let head: AppendRow = codec::decode(&split(&mut body, head_bytes)?)?;
    let mut entries: Vec<Entry> = Vec::with_capacity(head.entries.len());
    for EntryRow { at, kind, bytes } in head.entries {
        let (index, term, leader) = at.parts();
        entries.push(format::entry(WalEntry {
            index,
            term,
            leader,
            kind,
            body: split(&mut body, bytes as usize)?,
        })?);
    }
    if !body.is_empty() {
        return Err(DecodeError::Trailing { bytes: body.len() }.into());
    }
    let vote = head.vote.vote();
    Ok(AppendEntriesRequest {
        vote,
        prev_log_id: id(head.prev),
        entries,
        // A leader of release 0.4 can send a newer term's commit position under its old vote. That position
        // says nothing about the old term's entries.
        leader_commit: id(head.commit).filter(|commit| commit.leader_id <= vote.leader_id),
    })
}

fn split(body: &mut Bytes, bytes: usize) -> Result<Bytes, MessageError> {
    if body.len() < bytes {
        return Err(MessageError::Short);
    }
    Ok(body.split_to(bytes))
}

/// Encodes the response to one append of a stream.
pub(crate) fn encode_appended(appended: &Appended) -> Bytes {
    let row = match appended {
        Ok(matching) => AppendedRow::Done(row(matching.as_ref())),
        Err(AppendError::Conflict { log_id, .. }) => AppendedRow::Conflict(row(Some(log_id))),
        Err(AppendError::HigherVote(vote)) => AppendedRow::HigherVote(VoteRow::of(vote)),
    };
    codec::encode(&row).into()
}

/// Decodes the response to one append of a stream.
pub(crate) fn decode_appended(body: &[u8]) -> Result<Appended, MessageError> {
    Ok(match codec::decode(body)? {
        AppendedRow::Done(matching) => Ok(id(matching)),
        AppendedRow::Conflict(Some(at)) => Err(conflict(at.log_id())),
        AppendedRow::Conflict(None) => return Err(MessageError::Short),
        AppendedRow::HigherVote(vote) => Err(AppendError::HigherVote(vote.vote())),
    })
}

/// The wire format has no room for a hint at where the logs agree.
fn conflict(log_id: LogId) -> AppendError<Types> {
    AppendError::Conflict { log_id, hint: None }
}

/// Encodes the response to a single append without entries. It names no entry, because the leader knows
/// which one it asked about.
pub(crate) fn encode_append_response(response: &Appended) -> Bytes {
    let row = match response {
        Ok(_) => AppendedRow::Done(None),
        Err(AppendError::Conflict { .. }) => AppendedRow::Conflict(None),
        Err(AppendError::HigherVote(vote)) => AppendedRow::HigherVote(VoteRow::of(vote)),
    };
    codec::encode(&row).into()
}

/// Decodes the response to a single append without entries, whose previous entry was `prev`.
pub(crate) fn decode_append_response(body: &[u8], prev: Option<LogId>) -> Result<Appended, MessageError> {
    Ok(match codec::decode(body)? {
        AppendedRow::Done(_) => Ok(prev),
        AppendedRow::Conflict(_) => Err(conflict(prev.ok_or(MessageError::Short)?)),
        AppendedRow::HigherVote(vote) => Err(AppendError::HigherVote(vote.vote())),
    })
}

pub(crate) fn encode_vote(request: &VoteRequest<Types>) -> Bytes {
    let row = VoteRequestRow {
        vote: VoteRow::of(&request.vote),
        last: row(request.last_log_id.as_ref()),
        transfer: request.leadership_transfer_from.is_some(),
    };
    codec::encode(&row).into()
}

pub(crate) fn decode_vote(body: &[u8]) -> Result<VoteRequest<Types>, MessageError> {
    let row: VoteRequestRow = codec::decode(body)?;
    let vote = row.vote.vote();
    // The row does not name the leader that handed over, but its term is the one before the candidate's.
    // `Timers::apply_lease` fills in the node.
    let former_leader = Vote::new_committed(vote.leader_id.term.saturating_sub(1), NO_NODE);
    Ok(VoteRequest {
        vote,
        last_log_id: id(row.last),
        leadership_transfer_from: row.transfer.then_some(former_leader),
    })
}

pub(crate) fn encode_vote_response(response: &VoteResponse<Types>) -> Bytes {
    let row = VoteResponseRow {
        vote: VoteRow::of(&response.vote),
        granted: response.vote_granted,
        last: row(response.last_log_id.as_ref()),
    };
    codec::encode(&row).into()
}

pub(crate) fn decode_vote_response(body: &[u8]) -> Result<VoteResponse<Types>, MessageError> {
    let row: VoteResponseRow = codec::decode(body)?;
    Ok(VoteResponse {
        vote: row.vote.vote(),
        vote_granted: row.granted,
        last_log_id: id(row.last),
    })
}

pub(crate) fn encode_transfer(request: &TransferLeaderRequest<Types>) -> Bytes {
    let row = TransferRow {
        from: VoteRow::of(request.from_leader()),
        to: *request.to_node_id(),
        last: row(request.last_log_id()),
    };
    codec::encode(&row).into()
}

pub(crate) fn decode_transfer(body: &[u8]) -> Result<TransferLeaderRequest<Types>, MessageError> {
    let row: TransferRow = codec::decode(body)?;
    Ok(TransferLeaderRequest::new(row.from.vote(), row.to, id(row.last)))
}

/// `u32 LE head bytes ‖ head ‖ the offer`.
pub(crate) fn encode_snapshot_offer(vote: &Vote, offer: &SnapshotOffer) -> Vec<Bytes> {
    let head = codec::encode(&VoteRow::of(vote));
    let head_bytes = u32::try_from(head.len()).expect("a vote is small");
    vec![
        Bytes::from(head_bytes.to_le_bytes().to_vec()),
        head.into(),
        offer.encode().into(),
    ]
}

pub(crate) fn decode_snapshot_offer(mut body: Bytes) -> Result<(Vote, SnapshotOffer), MessageError> {
    let head_bytes = body.try_get_u32_le().map_err(|_| MessageError::Short)? as usize;
    let vote: VoteRow = codec::decode(&split(&mut body, head_bytes)?)?;
    Ok((vote.vote(), SnapshotOffer::decode(&body)?))
}

pub(crate) fn encode_snapshot_query(vote: &Vote, index: u64, id: u64) -> Bytes {
    let vote = VoteRow::of(vote);
    codec::encode(&SnapshotQueryRow { vote, index, id }).into()
}

/// Returns the sender's vote, and the snapshot's last index and id.
pub(crate) fn decode_snapshot_query(body: &[u8]) -> Result<(Vote, u64, u64), MessageError> {
    let row: SnapshotQueryRow = codec::decode(body)?;
    Ok((row.vote.vote(), row.index, row.id))
}

pub(crate) fn encode_snapshot_part(part: SnapshotPart) -> Bytes {
    let SnapshotPart { id, file, at, bytes } = part;
    codec::encode(&SnapshotPartRow { id, file, at, bytes }).into()
}

pub(crate) fn decode_snapshot_part(body: &[u8]) -> Result<SnapshotPart, MessageError> {
    let SnapshotPartRow { id, file, at, bytes } = codec::decode(body)?;
    Ok(SnapshotPart { id, file, at, bytes })
}

pub(crate) fn encode_snapshot_status(status: &SnapshotStatus) -> Bytes {
    let row = match status {
        SnapshotStatus::Installed(vote) => SnapshotStatusRow::Installed(VoteRow::of(vote)),
        SnapshotStatus::HigherVote(vote) => SnapshotStatusRow::HigherVote(VoteRow::of(vote)),
        SnapshotStatus::Receiving(bytes) => SnapshotStatusRow::Receiving(*bytes),
        SnapshotStatus::Failed(reason) => SnapshotStatusRow::Failed(reason.clone()),
        SnapshotStatus::Unknown => SnapshotStatusRow::Unknown,
    };
    codec::encode(&row).into()
}

pub(crate) fn decode_snapshot_status(body: &[u8]) -> Result<SnapshotStatus, MessageError> {
    Ok(match codec::decode(body)? {
        SnapshotStatusRow::Installed(vote) => SnapshotStatus::Installed(vote.vote()),
        SnapshotStatusRow::HigherVote(vote) => SnapshotStatus::HigherVote(vote.vote()),
        SnapshotStatusRow::Receiving(bytes) => SnapshotStatus::Receiving(bytes),
        SnapshotStatusRow::Failed(reason) => SnapshotStatus::Failed(reason),
        SnapshotStatusRow::Unknown => SnapshotStatus::Unknown,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{EntryBody, Payload, Vote};

    fn at(index: u64) -> LogId {
        format::log_id((index, 7, 9))
    }

    fn request() -> AppendEntriesRequest<Types> {
        let entry = |index, payload| Entry {
            log_id: at(index),
            payload,
        };
        AppendEntriesRequest {
            vote: Vote::new_committed(7, 9),
            prev_log_id: Some(at(4)),
            entries: vec![
                entry(5, Payload::Blank),
                entry(6, Payload::Normal(EntryBody(Bytes::from_static(b"first")))),
                entry(7, Payload::Normal(EntryBody(Bytes::from_static(b"second")))),
            ],
            leader_commit: Some(at(3)),
        }
    }

    fn joined(buffers: &[Bytes]) -> Bytes {
        buffers.concat().into()
    }

    #[test]
    fn append_survives_and_its_bodies_are_shared() {
        let sent = request();
        let buffers = encode_append(sent.clone());
        let Payload::Normal(EntryBody(body)) = &sent.entries[1].payload else {
            panic!("the second entry has a body");
        };
        assert!(buffers.iter().any(|buffer| buffer.as_ptr() == body.as_ptr()));
        let whole = joined(&buffers);
        let received = decode_append(whole.clone()).unwrap();
        assert_eq!(received.entries, sent.entries);
        assert_eq!(
            (received.vote, received.prev_log_id),
            (sent.vote, sent.prev_log_id)
        );
        assert_eq!(received.leader_commit, sent.leader_commit);
        let Payload::Normal(EntryBody(body)) = &received.entries[1].payload else {
            panic!("the second entry has a body");
        };
        assert!(whole.as_ptr_range().contains(&body.as_ptr()));
    }

    #[test]
    fn commit_position_of_a_later_term_is_ignored() {
        for (term, is_kept) in [(6, true), (7, true), (8, false)] {
            let leader_commit = Some(format::log_id((9, term, 9)));
            let sent = encode_append(AppendEntriesRequest {
                leader_commit,
                ..request()
            });
            let received = decode_append(joined(&sent)).unwrap();
            assert_eq!(
                received.leader_commit,
                leader_commit.filter(|_| is_kept),
                "term {term}"
            );
        }
    }

    #[test]
    fn cut_or_lengthened_appends_are_refused() {
        let whole = joined(&encode_append(request()));
        for end in 0..whole.len() {
            assert!(decode_append(whole.slice(..end)).is_err(), "cut at {end}");
        }
        let longer = [&whole[..], b"x"].concat();
        assert!(decode_append(longer.into()).is_err());
    }

    /// The bytes are those of releases 0.2 and 0.3: the codec's version 1, then the row's fields as varints.
    #[track_caller]
    fn assert_golden<T: PartialEq + std::fmt::Debug>(
        encode: fn(&T) -> Bytes,
        decode: fn(&[u8]) -> Result<T, MessageError>,
        cases: &[(T, &[u8])],
    ) {
        for (value, golden) in cases {
            assert_eq!(&encode(value)[..], *golden, "{value:?}");
            assert_eq!(&decode(golden).unwrap(), value);
        }
    }

    #[test]
    fn append_is_golden() {
        let golden: [&[u8]; 8] = [
            &[28, 0, 0, 0, 1],   // length of the head, version
            &[7, 9, 1],          // vote
            &[1, 4, 7, 9],       // previous entry
            &[1, 3, 7, 9],       // commit position
            &[3, 5, 7, 9, 0, 0], // three entries, each with its id, kind and length
            &[6, 7, 9, 1, 5],
            &[7, 7, 9, 1, 6],
            b"firstsecond",
        ];
        assert_eq!(joined(&encode_append(request())), golden.concat());
    }

    #[test]
    fn append_responses_are_golden() {
        let vote = Vote::new(8, 1);
        assert_golden(
            encode_appended,
            decode_appended,
            &[
                (Ok(None), &[1, 0, 0]),
                (Ok(Some(at(5))), &[1, 0, 1, 5, 7, 9]),
                (Err(conflict(at(5))), &[1, 1, 1, 5, 7, 9]),
                (Err(AppendError::HigherVote(vote)), &[1, 2, 8, 1, 0]),
            ],
        );
        assert_golden(
            encode_append_response,
            |body| decode_append_response(body, Some(at(5))),
            &[
                (Ok(Some(at(5))), &[1, 0, 0]),
                (Err(conflict(at(5))), &[1, 1, 0]),
                (Err(AppendError::HigherVote(vote)), &[1, 2, 8, 1, 0]),
            ],
        );
    }

    #[test]
    fn election_messages_are_golden() {
        let vote = Vote::new(8, 1);
        let ask = |last_log_id, is_transfer: bool| VoteRequest {
            vote,
            last_log_id,
            leadership_transfer_from: is_transfer.then(|| Vote::new_committed(7, NO_NODE)),
        };
        assert_golden(
            encode_vote,
            decode_vote,
            &[
                (ask(Some(at(2)), false), &[1, 8, 1, 0, 1, 2, 7, 9, 0]),
                (ask(None, true), &[1, 8, 1, 0, 0, 1]),
            ],
        );
        let voted = VoteResponse {
            vote,
            vote_granted: true,
            last_log_id: Some(at(2)),
        };
        assert_golden(
            encode_vote_response,
            decode_vote_response,
            &[(voted, &[1, 8, 1, 0, 1, 1, 2, 7, 9])],
        );
        let transfer = TransferLeaderRequest::new(Vote::new_committed(7, 9), 3, Some(at(2)));
        assert_golden(
            encode_transfer,
            decode_transfer,
            &[(transfer, &[1, 7, 9, 1, 3, 1, 2, 7, 9])],
        );
    }

    #[test]
    fn snapshot_messages_are_golden() {
        let vote = Vote::new_committed(7, 9);
        assert_golden(
            |(vote, index, id)| encode_snapshot_query(vote, *index, *id),
            decode_snapshot_query,
            &[((vote, 4, 77), &[1, 7, 9, 1, 4, 77])],
        );
        let part = SnapshotPart {
            id: 77,
            file: 2,
            at: 1 << 33,
            bytes: 5,
        };
        assert_golden(
            |part| encode_snapshot_part(*part),
            decode_snapshot_part,
            &[(part, &[1, 77, 2, 253, 0, 0, 0, 0, 2, 0, 0, 0, 5])],
        );
        assert_golden(
            encode_snapshot_status,
            decode_snapshot_status,
            &[
                (SnapshotStatus::Installed(vote), &[1, 0, 7, 9, 1]),
                (SnapshotStatus::HigherVote(vote), &[1, 1, 7, 9, 1]),
                (SnapshotStatus::Receiving(4), &[1, 2, 4]),
                (SnapshotStatus::Failed("why".to_owned()), b"\x01\x03\x03why"),
                (SnapshotStatus::Unknown, &[1, 4]),
            ],
        );
    }

    #[test]
    fn snapshot_messages_survive_and_are_refused_when_cut() {
        let vote = Vote::new_committed(7, 9);
        let file = |name: &str| laneway_storage::snapshot::SnapshotFile {
            name: name.to_owned(),
            bytes: 1 << 40,
            hash: 3,
        };
        let offer = SnapshotOffer {
            id: 77,
            partition: laneway_core::ids::PartitionId(3),
            applied: (9, 7, 9),
            files: vec![file("0000000000000001.backlog"), file("manifest")],
        };
        let sent = joined(&encode_snapshot_offer(&vote, &offer));
        assert_eq!(sent, [&[4, 0, 0, 0, 1, 7, 9, 1], &offer.encode()[..]].concat());
        assert_eq!(decode_snapshot_offer(sent.clone()).unwrap(), (vote, offer));
        for end in 0..sent.len() {
            assert!(decode_snapshot_offer(sent.slice(..end)).is_err(), "cut at {end}");
        }
        assert!(decode_snapshot_status(b"\xff\xff").is_err());
        assert!(decode_snapshot_part(b"").is_err());
    }

    #[test]
    fn unknown_verbs_are_refused() {
        assert!(matches!(Verb::take(&mut Bytes::new()), Err(MessageError::Short)));
        assert!(matches!(
            Verb::take(&mut Bytes::from_static(&[77])),
            Err(MessageError::Verb(77))
        ));
        for (byte, verb) in (1_u8..).zip([
            Verb::Vote,
            Verb::PreVote,
            Verb::Append,
            Verb::TransferLeader,
            Verb::Node,
            Verb::SnapshotOffer,
            Verb::SnapshotState,
            Verb::SnapshotChunk,
            Verb::Keepalive,
            Verb::Confirm,
        ]) {
            let mut body = joined(&verb.body([Bytes::from_static(b"rest")]));
            assert_eq!(body[0], byte);
            assert_eq!(Verb::take(&mut body).unwrap(), verb);
            assert_eq!(&body[..], b"rest");
        }
    }
}
