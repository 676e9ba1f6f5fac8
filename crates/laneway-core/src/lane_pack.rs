//! The stored form of dormant lanes: up to 256 lanes of one queue and slot, with a column for each field. See
//! `docs/adr/2026-12-31-dormant-lanes.md`.

mod sizes;

use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::column::Column;
use crate::ids::{LaneId, OFFSET_MAX, Offset, QueueId};
use crate::rows::{GroupState, LaneRow, Standing};
use crate::time::WallTime;
pub(crate) use sizes::LanePackSizes;

pub(crate) const PACK_LANES_MAX: usize = 256;

/// A cursor is stored as this, or else as its offset plus one. So it is the same in all lanes that a group
/// has settled, and in all that it has not begun.
const AT_TAIL: u64 = 0;
const AT_ZERO: u64 = 1;

/// The ready order's sequences start at 1.
const NOT_READY: u64 = 0;

/// A *lane pack*: dormant lanes in one row in memory, in the order of their ids. Methods name a lane by its
/// position, `at`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LanePack {
    len: usize,
    /// Shared, as the columns are: a checkpoint in progress copies every pack that a new group changes.
    names: Arc<str>,
    name_bytes: Column,
    id: Column,
    /// The offset at which the lane was created.
    start: Column,
    head: Column,
    /// From the head to the tail.
    messages: Column,
    newest: Column,
    /// By the group's number.
    groups: Vec<PackedGroup>,
}

/// The [`GroupState`] of one group on each lane.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct PackedGroup {
    cursor: Column,
    ready: Column,
    consumed: Column,
    attempt_at: Column,
    attempt: Column,
    retries_used: Column,
}

/// Where a group's cursors go.
pub(crate) enum Cursors {
    Zero,
    Tail,
    /// One for each lane. They stop at its tail.
    Each(Vec<Offset>),
}

/// Reading one lane.
impl LanePack {
    pub(crate) fn positions(&self) -> Range<usize> {
        0..self.len
    }

    /// The position of the first lane from `id` on.
    pub(crate) fn position(&self, id: LaneId) -> usize {
        self.id.count_below(self.len, id.0)
    }

    pub(crate) fn id(&self, at: usize) -> LaneId {
        LaneId(self.id.get(at))
    }

    pub(crate) fn name(&self, at: usize) -> &str {
        &self.names[self.name_start(at)..][..index(self.name_bytes.get(at))]
    }

    pub(crate) fn start(&self, at: usize) -> Offset {
        Offset(self.start.get(at))
    }

    pub(crate) fn head(&self, at: usize) -> Offset {
        Offset(self.head.get(at))
    }

    pub(crate) fn tail(&self, at: usize) -> Offset {
        Offset(self.head.get(at).saturating_add(self.messages.get(at)))
    }

    pub(crate) fn newest(&self, at: usize) -> WallTime {
        WallTime(self.newest.get(at))
    }

    pub(crate) fn group(&self, at: usize, group: usize) -> GroupState {
        let group = &self.groups[group];
        let narrow = |column: &Column| u32::try_from(column.get(at)).unwrap_or(u32::MAX);
        GroupState {
            cursor: match group.cursor.get(at) {
                AT_TAIL => self.tail(at),
                cursor => Offset(cursor - AT_ZERO),
            },
            lease: None,
            retries_used: narrow(&group.retries_used),
            attempt: narrow(&group.attempt),
            attempt_at: Offset(group.attempt_at.get(at)),
            consumed: group.consumed.get(at),
            standing: match group.ready.get(at) {
                NOT_READY => Standing::Idle,
                sequence => Standing::Ready(sequence),
            },
        }
    }

    pub(crate) fn row(&self, queue: QueueId, at: usize) -> LaneRow {
        LaneRow {
            queue,
            name: self.name(at).into(),
            head: self.head(at),
            tail: self.tail(at),
            newest: self.newest(at),
            unripe: None,
            groups: self.groups().map(|group| self.group(at, group)).collect(),
        }
    }

    /// The retained messages that the group has not settled.
    pub(crate) fn unsettled(&self, at: usize, group: usize) -> u64 {
        match self.groups[group].cursor.get(at) {
            AT_TAIL => 0,
            cursor => self.messages.get(at) - (cursor - AT_ZERO).saturating_sub(self.head.get(at)),
        }
    }

    fn name_start(&self, at: usize) -> usize {
        index(self.name_bytes.sum(at))
    }
}

/// Reading all lanes. A uniform column spares the visit of each.
impl LanePack {
    pub(crate) fn groups(&self) -> Range<usize> {
        0..self.groups.len()
    }

    pub(crate) fn messages(&self) -> u64 {
        self.messages.sum(self.len)
    }

    /// The sum over the lanes of the most that one of `groups` has not settled. Without groups, all messages.
    pub(crate) fn pending(&self, groups: impl Iterator<Item = usize> + Clone) -> u64 {
        let cursors = || groups.clone().map(|group| self.groups[group].cursor.uniform());
        if cursors().next().is_none() || cursors().any(|cursor| cursor == Some(AT_ZERO)) {
            return self.messages();
        }
        let is_behind = |group: &usize| self.groups[*group].cursor.uniform() != Some(AT_TAIL);
        let behind: Vec<_> = groups.filter(is_behind).collect();
        if behind.is_empty() {
            return 0;
        }
        let most = |at| behind.iter().map(|group| self.unsettled(at, *group)).max();
        self.positions().filter_map(most).sum()
    }

    /// How many lanes are ready for one of `groups`.
    pub(crate) fn ready_lanes(&self, groups: Range<usize>) -> usize {
        let columns = || self.groups[groups.clone()].iter().map(|group| &group.ready);
        if columns().any(|ready| ready.floor() > NOT_READY) {
            return self.len;
        }
        if columns().all(|ready| ready.uniform().is_some()) {
            return 0;
        }
        self.positions()
            .filter(|at| columns().any(|ready| ready.get(*at) != NOT_READY))
            .count()
    }

    /// The sequence and id of the first lane in the group's ready order.
    pub(crate) fn first_ready(&self, group: usize) -> Option<(u64, LaneId)> {
        let ready = &self.groups[group].ready;
        let candidates = self.positions().take(ready.uniform().map_or(self.len, |_| 1));
        let (sequence, at) = candidates
            .map(|at| (ready.get(at), at))
            .filter(|it| it.0 != NOT_READY)
            .min()?;
        Some((sequence, self.id(at)))
    }

    pub(crate) fn may_have_unsettled(&self) -> bool {
        self.groups.is_empty()
            || self
                .groups
                .iter()
                .any(|group| group.cursor.uniform() != Some(AT_TAIL))
    }

    pub(crate) fn may_have_empty(&self) -> bool {
        self.messages.floor() == 0
    }

    pub(crate) fn bytes(&self) -> usize {
        let columns: usize = self.columns().map(Column::heap_bytes).sum();
        size_of::<Self>() + size_of_val(&*self.groups) + self.names.len() + columns
    }

    /// Whether a pack that was loaded can be read without a panic.
    pub(crate) fn is_sound(&self, ready_next: u64) -> bool {
        let mut names = Some(&*self.names);
        let is_sound = |at| {
            names = names.and_then(|rest| rest.get(index(self.name_bytes.get(at))..));
            let tail = self.tail(at).0;
            let fits = |group: &PackedGroup| {
                group.cursor.get(at) <= tail + AT_ZERO && group.ready.get(at) < ready_next
            };
            (at == 0 || self.id(at - 1) < self.id(at)) && tail <= OFFSET_MAX && self.groups.iter().all(fits)
        };
        (1..=PACK_LANES_MAX).contains(&self.len)
            && self.columns().all(|column| column.has_len(self.len))
            && self.positions().all(is_sound)
            && names == Some("")
    }

    fn columns(&self) -> impl Iterator<Item = &Column> {
        let own = [
            &self.name_bytes,
            &self.id,
            &self.start,
            &self.head,
            &self.messages,
            &self.newest,
        ];
        own.into_iter().chain(self.groups.iter().flat_map(|it| {
            [
                &it.cursor,
                &it.ready,
                &it.consumed,
                &it.attempt_at,
                &it.attempt,
                &it.retries_used,
            ]
        }))
    }
}

/// Changes.
impl LanePack {
    pub(crate) fn new(groups: usize) -> Self {
        Self {
            groups: vec![PackedGroup::default(); groups],
            ..Self::default()
        }
    }

    pub(crate) fn insert(&mut self, id: LaneId, start: Offset, lane: &LaneRow) {
        let (len, at) = (self.len, self.position(id));
        assert!(len < PACK_LANES_MAX, "lane {id}: its pack is full");
        let (before, after) = self.names.split_at(self.name_start(at));
        self.names = [before, &lane.name, after].concat().into();
        let own = [
            lane.name.len() as u64,
            id.0,
            start.0,
            lane.head.0,
            lane.tail.0 - lane.head.0,
            lane.newest.0,
        ];
        let of_groups = lane.groups.iter().flat_map(|state| {
            let ready = match state.standing {
                Standing::Ready(sequence) => sequence,
                Standing::Idle | Standing::Held(_) => NOT_READY,
            };
            let cursor = stored_cursor(state.cursor, lane.tail);
            [
                cursor,
                ready,
                state.consumed,
                state.attempt_at.0,
                state.attempt.into(),
                state.retries_used.into(),
            ]
        });
        for (column, value) in self.columns_mut().zip(own.into_iter().chain(of_groups)) {
            column.insert(len, at, value);
        }
        self.len += 1;
        assert_eq!(self.row(lane.queue, at), *lane, "lane {id} would wake changed");
    }

    pub(crate) fn remove(&mut self, at: usize) {
        let was_empty = self.messages.get(at) == 0;
        self.names = [
            &self.names[..self.name_start(at)],
            &self.names[self.name_start(at + 1)..],
        ]
        .concat()
        .into();
        self.columns_mut().for_each(|column| column.remove(at));
        self.len -= 1;
        if was_empty {
            // Otherwise the search for empty lanes would keep visiting this pack.
            self.messages.shrink(self.len);
        }
    }

    /// Moves the lanes from `at` on to a new pack.
    pub(crate) fn split_off(&mut self, at: usize) -> Self {
        let (mut upper, len) = (Self::new(self.groups.len()), self.len);
        let (before, after) = self.names.split_at(self.name_start(at));
        upper.names = after.into();
        self.names = before.into();
        for (from, to) in self.columns_mut().zip(upper.columns_mut()) {
            *to = from.split_off(len, at);
        }
        upper.len = len - at;
        self.len = at;
        upper
    }

    /// Makes the columns of a group that has caught up uniform again.
    pub(crate) fn shrink(&mut self) {
        for column in self.groups.iter_mut().flat_map(PackedGroup::columns_mut) {
            column.shrink(self.len);
        }
    }

    pub(crate) fn add_group(&mut self, cursors: Cursors) {
        self.groups.reserve_exact(1);
        self.groups.push(PackedGroup::default());
        self.seek(self.groups.len() - 1, cursors);
    }

    pub(crate) fn remove_group(&mut self, group: usize) {
        self.groups.remove(group);
        self.groups.shrink_to_fit();
    }

    pub(crate) fn seek(&mut self, group: usize, cursors: Cursors) {
        self.groups[group].cursor = match cursors {
            Cursors::Zero => Column::filled(AT_ZERO),
            Cursors::Tail => Column::filled(AT_TAIL),
            Cursors::Each(offsets) => self.column_of(|at| stored_cursor(offsets[at], self.tail(at))),
        };
        self.groups[group].attempt = Column::default();
        self.groups[group].retries_used = Column::default();
    }

    /// Makes exactly the lanes with unsettled messages ready for the group. Those that were not ready get
    /// `sequence`. With `None`, for a paused queue, no lane is ready.
    pub(crate) fn refresh(&mut self, group: usize, sequence: Option<u64>) {
        let PackedGroup { cursor, ready, .. } = &self.groups[group];
        self.groups[group].ready = match (sequence, cursor.uniform(), ready.uniform()) {
            (None, ..) | (_, Some(AT_TAIL), _) => Column::filled(NOT_READY),
            (Some(new), Some(AT_ZERO), Some(old)) if !self.may_have_empty() => {
                Column::filled(if old == NOT_READY { new } else { old })
            }
            (Some(new), ..) => self.column_of(|at| match ready.get(at) {
                _ if self.unsettled(at, group) == 0 => NOT_READY,
                NOT_READY => new,
                old => old,
            }),
        };
    }

    fn column_of(&self, value: impl Fn(usize) -> u64) -> Column {
        Column::of(&self.positions().map(value).collect::<Vec<_>>())
    }

    fn columns_mut(&mut self) -> impl Iterator<Item = &mut Column> {
        let own = [
            &mut self.name_bytes,
            &mut self.id,
            &mut self.start,
            &mut self.head,
            &mut self.messages,
            &mut self.newest,
        ];
        own.into_iter()
            .chain(self.groups.iter_mut().flat_map(PackedGroup::columns_mut))
    }
}

impl PackedGroup {
    fn columns_mut(&mut self) -> [&mut Column; 6] {
        [
            &mut self.cursor,
            &mut self.ready,
            &mut self.consumed,
            &mut self.attempt_at,
            &mut self.attempt,
            &mut self.retries_used,
        ]
    }
}

fn stored_cursor(cursor: Offset, tail: Offset) -> u64 {
    if cursor >= tail {
        AT_TAIL
    } else {
        cursor.0 + AT_ZERO
    }
}

fn index(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_for_a_checkpoint_shares_the_names_after_a_new_group() {
        let lane = LaneRow {
            queue: QueueId(1),
            name: "customer".into(),
            head: Offset(0),
            tail: Offset(1),
            newest: WallTime(1),
            unripe: None,
            groups: std::iter::empty().collect(),
        };
        let mut pack = LanePack::new(0);
        pack.insert(LaneId(0), Offset(0), &lane);
        let copy = pack.clone();
        pack.add_group(Cursors::Zero);
        pack.refresh(0, Some(1));
        assert!(std::ptr::eq(pack.name(0), copy.name(0)));
        assert_eq!(copy.row(lane.queue, 0), lane);
    }
}
