//! The faults as data: their names, what they need, what they do.

use clap::ValueEnum;
use laneway_sim::oracle::history::FaultKind;

use crate::host::Hosts;
use crate::host::tools::{Need, OWN_HOSTS, missing};

/// What is done to the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
#[expect(missing_docs, reason = "the table below says what each does")]
pub enum Fault {
    KillLeader,
    KillAny,
    KillAll,
    StopLeader,
    RollingRestart,
    Transfer,
    JoinLeave,
    Wipe,
    Lag,
    LagKill,
    Mix,
    BitFlip,
    Truncate,
    SwapData,
    Delay,
    Reorder,
    SlowLink,
    PowerOne,
    PowerMinority,
    PowerAll,
    PowerPart,
    PowerPause,
    FreezeLeader,
    IsolateLeader,
    DeafLeader,
    MuteLeader,
    Bridge,
    Split,
    Reset,
    Loss,
    RateLimit,
    LinkDown,
    ClockJump,
    DiskFull,
    ReadOnly,
    SlowSync,
    SlowSyncPower,
    FailSync,
}

/// Where a fault can be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Anywhere,
    /// Between nodes that find each other through relays.
    Relayed,
    /// On hosts of their own.
    Own,
}

/// A line of the table.
#[derive(Debug)]
struct Row {
    fault: Fault,
    place: Place,
    also: &'static [Need],
    words: &'static str,
}

const fn row(fault: Fault, place: Place, words: &'static str) -> Row {
    Row {
        fault,
        place,
        also: &[],
        words,
    }
}

const STRACE: &[Need] = &[Need::Program("strace", "strace")];

const TABLE: [Row; 38] = [
    row(
        Fault::KillLeader,
        Place::Anywhere,
        "kill -9 of the node that leads a partition, each partition in turn",
    ),
    row(Fault::KillAny, Place::Anywhere, "kill -9 of any node"),
    row(
        Fault::KillAll,
        Place::Anywhere,
        "kill -9 of all nodes at once; all start again",
    ),
    row(
        Fault::StopLeader,
        Place::Anywhere,
        "SIGSTOP of a leader; another takes over; SIGCONT, with questions to it at that moment",
    ),
    row(
        Fault::RollingRestart,
        Place::Anywhere,
        "SIGTERM to one node after the other; each must end well, and starts again",
    ),
    row(
        Fault::Transfer,
        Place::Anywhere,
        "leadership of a partition is handed to another node",
    ),
    row(
        Fault::JoinLeave,
        Place::Anywhere,
        "a node is removed from the cluster and added again, every other time with empty data",
    ),
    row(
        Fault::Wipe,
        Place::Anywhere,
        "kill -9 of a node, and its data directory is removed",
    ),
    row(
        Fault::Lag,
        Place::Anywhere,
        "a node is down while much is pushed; then it must lead every group once",
    ),
    row(
        Fault::LagKill,
        Place::Anywhere,
        "the same, and kill -9 five times in the middle of the snapshots that it gets",
    ),
    row(
        Fault::Mix,
        Place::Anywhere,
        "kills of one, two and all, stops, transfers and wipes at random",
    ),
    row(
        Fault::BitFlip,
        Place::Anywhere,
        "a bit of a file turns while its node is down",
    ),
    row(
        Fault::Truncate,
        Place::Anywhere,
        "a file is cut while its node is down",
    ),
    row(
        Fault::SwapData,
        Place::Anywhere,
        "two nodes start with each other's data: both must refuse; they get their own back",
    ),
    row(
        Fault::Delay,
        Place::Relayed,
        "all between nodes is held up 10 to 50 ms each way",
    ),
    row(
        Fault::Reorder,
        Place::Relayed,
        "held up 0 to 60 ms, and connections break: what was under way comes after what the next one brings",
    ),
    row(
        Fault::SlowLink,
        Place::Relayed,
        "64 to 256 KiB/s between a leader and the others",
    ),
    row(
        Fault::PowerOne,
        Place::Own,
        "power loss of one node: what it had not synced is gone",
    ),
    row(
        Fault::PowerMinority,
        Place::Own,
        "power loss of as many as a quorum can do without, at once, three times in a row",
    ),
    row(Fault::PowerAll, Place::Own, "power loss of all nodes at once"),
    row(
        Fault::PowerPart,
        Place::Own,
        "a leader is cut off from the others, and loses its power then",
    ),
    row(
        Fault::PowerPause,
        Place::Own,
        "a leader is stopped, and loses its power once another has taken over",
    ),
    Row {
        fault: Fault::FreezeLeader,
        place: Place::Own,
        also: &[Need::Freezer],
        words: "a cgroup freezes a leader; another takes over; it is thawed",
    },
    row(
        Fault::IsolateLeader,
        Place::Own,
        "a leader and the others get nothing of each other; clients reach all",
    ),
    row(
        Fault::DeafLeader,
        Place::Own,
        "a leader gets nothing from the others, and they get all of it",
    ),
    row(
        Fault::MuteLeader,
        Place::Own,
        "the others get nothing of a leader, and it gets all of them",
    ),
    row(
        Fault::Bridge,
        Place::Own,
        "two halves do not see each other, and one node sees both",
    ),
    row(
        Fault::Split,
        Place::Own,
        "a leader and its minority on one side, the majority on the other",
    ),
    row(
        Fault::Reset,
        Place::Own,
        "connections between nodes are reset again and again",
    ),
    row(
        Fault::Loss,
        Place::Own,
        "5 to 20 % of all packets are lost, those of clients too",
    ),
    row(
        Fault::RateLimit,
        Place::Own,
        "a leader gets 100 to 400 packets a second, the rest is lost",
    ),
    row(
        Fault::LinkDown,
        Place::Own,
        "a leader's cable is out; not even clients reach it",
    ),
    Row {
        fault: Fault::ClockJump,
        place: Place::Own,
        also: &[Need::Faketime],
        words: "the wall clock of a running leader jumps five minutes, ahead or back, and later back again",
    },
    row(
        Fault::DiskFull,
        Place::Own,
        "a leader's disk is low, or full to the last block, or all disks are; then there is space again",
    ),
    row(
        Fault::ReadOnly,
        Place::Own,
        "the kernel makes a leader's file system read-only",
    ),
    Row {
        fault: Fault::SlowSync,
        place: Place::Own,
        also: STRACE,
        words: "each sync of a leader takes 50 to 400 ms longer",
    },
    Row {
        fault: Fault::SlowSyncPower,
        place: Place::Own,
        also: STRACE,
        words: "each sync of two nodes takes 300 ms longer, then both lose their power",
    },
    Row {
        fault: Fault::FailSync,
        place: Place::Own,
        also: STRACE,
        words: "every sync of a leader fails: it must end by itself; then it loses its power",
    },
];

impl Fault {
    fn row(self) -> &'static Row {
        let row = TABLE.iter().find(|row| row.fault == self);
        row.expect("a test holds that every fault has a row")
    }

    /// As on the command line.
    pub fn name(self) -> String {
        let value = self.to_possible_value();
        value.map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// What it does, for people.
    pub fn words(self) -> &'static str {
        self.row().words
    }

    /// Where its nodes must be; `None` = anywhere.
    pub fn hosts(self) -> Option<Hosts> {
        (self.row().place == Place::Own).then_some(Hosts::Own)
    }

    /// Whether no node loses anything that it wrote. Where one does, a journal, which is never synced, may
    /// have gaps on all nodes.
    pub fn keeps_data(self) -> bool {
        match self {
            Self::KillLeader
            | Self::KillAny
            | Self::KillAll
            | Self::StopLeader
            | Self::RollingRestart
            | Self::Transfer
            | Self::Delay
            | Self::Reorder
            | Self::SlowLink
            | Self::FreezeLeader
            | Self::IsolateLeader
            | Self::DeafLeader
            | Self::MuteLeader
            | Self::Bridge
            | Self::Split
            | Self::Reset
            | Self::Loss
            | Self::RateLimit
            | Self::LinkDown
            | Self::ClockJump
            | Self::SlowSync => true,
            Self::JoinLeave
            | Self::Wipe
            | Self::Lag
            | Self::LagKill
            | Self::Mix
            | Self::BitFlip
            | Self::Truncate
            | Self::SwapData
            | Self::PowerOne
            | Self::PowerMinority
            | Self::PowerAll
            | Self::PowerPart
            | Self::PowerPause
            | Self::DiskFull
            | Self::ReadOnly
            | Self::SlowSyncPower
            | Self::FailSync => false,
        }
    }

    /// What sort of thing the judge takes it for. What does several says the one that takes most.
    pub(super) fn kind(self) -> FaultKind {
        match self {
            Self::KillLeader | Self::KillAny | Self::KillAll | Self::Lag | Self::LagKill => FaultKind::Kill,
            Self::StopLeader | Self::FreezeLeader => FaultKind::Pause,
            Self::RollingRestart => FaultKind::Restart,
            Self::Transfer => FaultKind::Transfer,
            Self::JoinLeave => FaultKind::Membership,
            Self::Wipe | Self::Mix => FaultKind::Wipe,
            Self::BitFlip | Self::Truncate | Self::SwapData => FaultKind::Damage,
            Self::PowerOne
            | Self::PowerMinority
            | Self::PowerAll
            | Self::PowerPart
            | Self::PowerPause
            | Self::SlowSyncPower
            | Self::FailSync => FaultKind::PowerLoss,
            Self::Delay
            | Self::Reorder
            | Self::SlowLink
            | Self::IsolateLeader
            | Self::DeafLeader
            | Self::MuteLeader
            | Self::Bridge
            | Self::Split
            | Self::Reset
            | Self::Loss
            | Self::RateLimit
            | Self::LinkDown => FaultKind::Network,
            Self::ClockJump => FaultKind::Clock,
            Self::DiskFull | Self::ReadOnly | Self::SlowSync => FaultKind::Disk,
        }
    }

    /// Whether more than half of the nodes go on untouched.
    pub(super) fn leaves_quorum(self) -> bool {
        !matches!(
            self,
            Self::KillAll
                | Self::PowerAll
                | Self::SlowSyncPower
                | Self::Mix
                | Self::SwapData
                | Self::DiskFull
                | Self::Delay
                | Self::Reorder
                | Self::Reset
                | Self::Loss
        )
    }

    /// Whether nodes must find each other through relays.
    pub(super) fn relayed(self) -> bool {
        self.row().place == Place::Relayed
    }

    /// Whether nodes need clocks of their own.
    pub(super) fn turns_clocks(self) -> bool {
        self.row().also.contains(&Need::Faketime)
    }

    /// What the machine lacks for it on such hosts; empty when nothing.
    pub fn missing(self, hosts: Hosts) -> Vec<String> {
        let own = match hosts {
            Hosts::Own => OWN_HOSTS,
            Hosts::Loopback => &[],
        };
        missing(&[own, self.row().also].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_has_one_row() {
        for fault in Fault::value_variants() {
            let rows = TABLE.iter().filter(|row| row.fault == *fault).count();
            assert_eq!(rows, 1, "{fault:?}");
        }
        assert_eq!(TABLE.len(), Fault::value_variants().len());
    }
}
