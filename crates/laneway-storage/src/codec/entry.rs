//! Encodes and decodes the body of a partition's log entry: a header, its commands, and a *blob* with the
//! payloads that the commands refer to. Integers are little-endian.
//!
//! ```text
//! u8 version ‖ u8 kind (0 partition, 1 catalog) ‖ u64 node ‖ u64 proposal ‖ u64 lease time ‖ u64 wall time
//! ‖ u32 length of the commands ‖ commands (each: u8 tag ‖ u32 length ‖ bincode) ‖ blob
//! ```

use std::cell::RefCell;

use bytes::{Buf, Bytes};
use laneway_core::command::{Block, Bundle, Command, Entry, WithNacks};
use laneway_core::slots::Split;
use laneway_core::state::{LaneWork, StateCommand, Transaction};
use laneway_core::time::{LeaseTime, Stamps, WallTime};

use super::{DecodeError, decode_from, encode_into};
use crate::buffer::Buffer;

/// Bytes in front of the commands.
pub const ENTRY_HEADER_BYTES: usize = 38;

const ENTRY_VERSION: u8 = 1;
const KIND_PARTITION: u8 = 0;
const SPLIT_TAG: u8 = 80;

/// Tag and length in front of each command.
const COMMAND_HEADER_BYTES: usize = 5;

/// Scratch space larger than this is not kept.
const SCRATCH_BYTES_MAX: usize = 1024 * 1024;

thread_local! {
    /// Commands are encoded here first, so that an entry is allocated once at its exact size.
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Identifies an entry's proposal, so that the proposing node can find the callers that wait for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Origin {
    /// Raft node id of the proposer.
    pub node: u64,
    /// The number that the proposer gave the proposal.
    pub proposal: u64,
}

/// Encodes a partition's entry, with one allocation and one copy of the blob.
///
/// Panics if the commands take 4 GiB or more. The limits on batches are far lower.
pub fn encode_entry(origin: Origin, entry: &Entry) -> Bytes {
    encode_entry_from(
        origin,
        entry.stamps,
        &entry.commands,
        std::slice::from_ref(&entry.blob),
    )
}

/// Like [`encode_entry`], for a blob that is still in parts.
pub fn encode_entry_from(origin: Origin, stamps: Stamps, commands: &[Command], blob: &[Bytes]) -> Bytes {
    let encode = |out: &mut Vec<u8>| {
        for command in commands {
            push_command(out, command.tag(), |out| encode_command(out, command));
        }
    };
    assemble(KIND_PARTITION, origin, stamps, encode, blob)
}

/// Decodes a partition's entry. Its blob is a slice of `body`, and the `u32` is the blob's position there.
///
/// It checks that every payload block that a command refers to is in bounds.
pub fn decode_entry(body: &Bytes) -> Result<(Origin, Entry, u32), DecodeError> {
    let header = Header::read(body, KIND_PARTITION)?;
    let blob = body.slice(header.blob_at..);
    let mut commands = Vec::new();
    for_each_command(&body[ENTRY_HEADER_BYTES..header.blob_at], |tag, bytes| {
        let mut command = decode_command(tag, bytes)?;
        check_block(&mut command, blob.len())?;
        commands.push(command);
        Ok(())
    })?;
    let blob_at = u32::try_from(header.blob_at).map_err(|_| DecodeError::Block)?;
    Ok((
        header.origin,
        Entry {
            stamps: header.stamps,
            commands,
            blob,
        },
        blob_at,
    ))
}

/// Returns the split if that is the entry's only command. Other entries are rejected cheaply, by their tag.
pub fn decode_split(body: &Bytes) -> Option<Split> {
    if body.get(ENTRY_HEADER_BYTES) != Some(&SPLIT_TAG) {
        return None;
    }
    match decode_entry(body).ok()?.1.commands[..] {
        [Command::Split(split)] => Some(split),
        _ => None,
    }
}

fn encode_command(out: &mut Vec<u8>, command: &Command) {
    match command {
        Command::Push(push) => encode_into(out, push),
        Command::Claim(claim) => encode_into(out, claim),
        Command::Ack(ack) => encode_into(out, ack),
        Command::Extend(extend) => encode_into(out, extend),
        Command::ReleaseClaim(release) => encode_into(out, release),
        Command::ReplayDeadLetter(replay) | Command::ReplayToGroup(replay) => encode_into(out, replay),
        Command::FinishRedirect(finish) => encode_into(out, finish),
        Command::DeleteDeadLetter(delete) => encode_into(out, delete),
        Command::PutQueue(put) => encode_into(out, put),
        Command::DeleteQueue(delete) => encode_into(out, delete),
        Command::RegisterGroup(register) => encode_into(out, register),
        Command::RegisterGroupV2(register) => encode_into(out, register),
        Command::SeekV2(seek, offsets) => encode_into(out, &(seek, offsets)),
        Command::Tick => {}
        Command::Messages(command) => encode_into(out, command),
        Command::Split(split) => encode_into(out, split),
        Command::Recovery(command) => encode_into(out, command),
        Command::State(command) => encode_into(out, command),
        Command::Controls(command) => encode_into(out, command),
        Command::Sweep(sweep) => encode_into(out, sweep),
        Command::Trim(trim) => encode_into(out, trim),
        Command::Nack(nack) | Command::NackV2(nack) => encode_into(out, nack),
        Command::BundleV2(bundle) => encode_into(out, bundle),
        Command::PrepareBundleV2(prepare) => encode_into(out, prepare),
        Command::ReclaimLanes(reclaim) => encode_into(out, reclaim),
        Command::MakeLanesDormant(lanes) => encode_into(out, lanes),
        Command::Seek(seek) => encode_into(out, seek),
        Command::DeleteGroup(delete) => encode_into(out, delete),
        Command::Bundle(bundle) => encode_into(out, bundle),
        Command::PrepareBundle(prepare) => encode_into(out, prepare),
        Command::FinishBundle(finish) => encode_into(out, finish),
        Command::ForgetBundle(forget) => encode_into(out, forget),
    }
}

fn decode_command(tag: u8, bytes: &[u8]) -> Result<Command, DecodeError> {
    Ok(match tag {
        1 => Command::Push(decode_from(bytes)?),
        2 => Command::Claim(decode_from(bytes)?),
        3 => Command::Ack(decode_from(bytes)?),
        4 => Command::Extend(decode_from(bytes)?),
        5 => Command::ReleaseClaim(decode_from(bytes)?),
        6 => Command::ReplayDeadLetter(decode_from(bytes)?),
        7 => Command::DeleteDeadLetter(decode_from(bytes)?),
        8 => Command::PutQueue(decode_from(bytes)?),
        9 => Command::DeleteQueue(decode_from(bytes)?),
        10 => Command::RegisterGroup(decode_from(bytes)?),
        11 if bytes.is_empty() => Command::Tick,
        11 => return Err(DecodeError::Trailing { bytes: bytes.len() }),
        12 => Command::Sweep(decode_from(bytes)?),
        13 => Command::Seek(decode_from(bytes)?),
        14 => Command::DeleteGroup(decode_from(bytes)?),
        15 => Command::Trim(decode_from(bytes)?),
        20 => Command::Bundle(decode_from(bytes)?),
        21 => Command::PrepareBundle(decode_from(bytes)?),
        22 => Command::FinishBundle(decode_from(bytes)?),
        23 => Command::ForgetBundle(decode_from(bytes)?),
        24 => Command::Messages(decode_from(bytes)?),
        40 => Command::Nack(decode_from(bytes)?),
        41 => Command::BundleV2(decode_from(bytes)?),
        42 => Command::PrepareBundleV2(decode_from(bytes)?),
        43 => Command::ReclaimLanes(decode_from(bytes)?),
        44 => Command::MakeLanesDormant(decode_from(bytes)?),
        45 => Command::RegisterGroupV2(decode_from(bytes)?),
        46 => decode_from(bytes).map(|(seek, offsets)| Command::SeekV2(seek, offsets))?,
        SPLIT_TAG => Command::Split(decode_from(bytes)?),
        60 => Command::Controls(decode_from(bytes)?),
        105 => Command::NackV2(decode_from(bytes)?),
        120 => Command::ReplayToGroup(decode_from(bytes)?),
        121 => Command::FinishRedirect(decode_from(bytes)?),
        130 => Command::Recovery(decode_from(bytes)?),
        140 => Command::State(decode_from(bytes)?),
        found => return Err(DecodeError::Tag { found }),
    })
}

/// Checks that a command's payload ranges lie within the blob, or within a prepared transaction's own
/// payload, so that applying it cannot panic. It changes nothing, but the accessors need `&mut`.
fn check_block(command: &mut Command, blob_bytes: usize) -> Result<(), DecodeError> {
    let fits = |block: Block, bytes: usize| {
        let end = u64::from(block.at) + u64::from(block.bytes);
        usize::try_from(end).is_ok_and(|end| end <= bytes)
    };
    let all_fit = |bundle: &Bundle, bytes| bundle.pushes.iter().all(|push| fits(push.block, bytes));
    let is_in_bounds = match command {
        Command::Push(push) => fits(push.block, blob_bytes),
        Command::ReplayDeadLetter(replay) | Command::ReplayToGroup(replay) => fits(replay.block, blob_bytes),
        Command::Bundle(bundle) | Command::BundleV2(WithNacks { command: bundle, .. }) => {
            all_fit(bundle, blob_bytes)
        }
        Command::PrepareBundle(prepare) | Command::PrepareBundleV2(WithNacks { command: prepare, .. }) => {
            all_fit(&prepare.bundle, prepare.payload.len())
        }
        Command::FinishBundle(finish) => fits(finish.block, blob_bytes),
        Command::Messages(command) => command
            .blocks_mut()
            .into_iter()
            .all(|block| fits(*block, blob_bytes)),
        Command::State(StateCommand::TransactMessages(transaction, parts))
            if !parts.iter().all(|part| part.is_sound(transaction.frames.bytes)) =>
        {
            false
        }
        Command::State(
            StateCommand::Transact(transaction) | StateCommand::TransactMessages(transaction, _),
        ) => {
            let Transaction { lanes, state, frames } = &mut **transaction;
            let bytes = match lanes {
                LaneWork::Whole(_) => blob_bytes,
                LaneWork::Prepare(prepare) => prepare.command.payload.len(),
            };
            let mut values = state
                .operations
                .iter_mut()
                .filter_map(|operation| operation.action.frame_mut());
            all_fit(lanes.bundle(), bytes)
                && fits(*frames, bytes)
                && values.all(|value| fits(*value, frames.bytes as usize))
        }
        Command::State(command) => command
            .pack_blocks_mut()
            .into_iter()
            .all(|block| fits(*block, blob_bytes)),
        _ => true,
    };
    if is_in_bounds {
        Ok(())
    } else {
        Err(DecodeError::Block)
    }
}

pub(super) fn push_command(out: &mut Vec<u8>, tag: u8, encode: impl FnOnce(&mut Vec<u8>)) {
    out.push(tag);
    let length_at = out.len();
    out.extend_from_slice(&[0; 4]);
    encode(out);
    let bytes = u32::try_from(out.len() - length_at - 4).expect("a command is far smaller than 4 GiB");
    out[length_at..length_at + 4].copy_from_slice(&bytes.to_le_bytes());
}

pub(super) fn for_each_command(
    commands: &[u8],
    mut each: impl FnMut(u8, &[u8]) -> Result<(), DecodeError>,
) -> Result<(), DecodeError> {
    let mut rest = commands;
    while !rest.is_empty() {
        if rest.len() < COMMAND_HEADER_BYTES {
            return Err(DecodeError::Truncated);
        }
        let tag = rest.get_u8();
        let bytes = usize::try_from(rest.get_u32_le()).map_err(|_| DecodeError::Truncated)?;
        let Some((command, after)) = rest.split_at_checked(bytes) else {
            return Err(DecodeError::Truncated);
        };
        each(tag, command)?;
        rest = after;
    }
    Ok(())
}

/// Builds an entry's body from its header fields, the commands that `encode` writes, and the blob.
pub(super) fn assemble(
    kind: u8,
    origin: Origin,
    stamps: Stamps,
    encode: impl FnOnce(&mut Vec<u8>),
    blob: &[Bytes],
) -> Bytes {
    SCRATCH.with_borrow_mut(|commands| {
        commands.clear();
        encode(commands);
        let is_huge = commands.len() > 4 * SCRATCH_BYTES_MAX;
        if is_huge {
            // The buffers that it has outgrown are as large again.
            crate::release_free_pages();
        }
        let blob_bytes: usize = blob.iter().map(Bytes::len).sum();
        let mut body = Buffer::with_capacity(ENTRY_HEADER_BYTES + commands.len() + blob_bytes);
        body.put(|out| {
            out.put_u8(ENTRY_VERSION);
            out.put_u8(kind);
            out.put_u64_le(origin.node);
            out.put_u64_le(origin.proposal);
            out.put_u64_le(stamps.lease.0);
            out.put_u64_le(stamps.wall.0);
            out.put_u32_le(u32::try_from(commands.len()).expect("commands are far smaller than 4 GiB"));
            out.put_slice(commands);
            for part in blob {
                out.put_slice(part);
            }
        });
        if commands.capacity() > SCRATCH_BYTES_MAX {
            *commands = Vec::new();
        }
        if is_huge {
            crate::release_free_pages();
        }
        body.into()
    })
}

pub(super) struct Header {
    pub(super) origin: Origin,
    pub(super) stamps: Stamps,
    /// Where the commands end.
    pub(super) blob_at: usize,
}

impl Header {
    pub(super) fn read(body: &[u8], kind: u8) -> Result<Self, DecodeError> {
        let mut bytes = body;
        match bytes.first() {
            Some(&ENTRY_VERSION) => {}
            Some(&found) => return Err(DecodeError::Version { found }),
            None => return Err(DecodeError::Truncated),
        }
        if bytes.len() < ENTRY_HEADER_BYTES {
            return Err(DecodeError::Truncated);
        }
        bytes.advance(1);
        let found = bytes.get_u8();
        if found != kind {
            return Err(DecodeError::Kind { found });
        }
        let origin = Origin {
            node: bytes.get_u64_le(),
            proposal: bytes.get_u64_le(),
        };
        let stamps = Stamps {
            lease: LeaseTime(bytes.get_u64_le()),
            wall: WallTime(bytes.get_u64_le()),
        };
        let commands_bytes = usize::try_from(bytes.get_u32_le()).map_err(|_| DecodeError::Truncated)?;
        if commands_bytes > bytes.len() {
            return Err(DecodeError::Truncated);
        }
        Ok(Self {
            origin,
            stamps,
            blob_at: ENTRY_HEADER_BYTES + commands_bytes,
        })
    }
}
