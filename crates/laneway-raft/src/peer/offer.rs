//! The protocol versions and feature levels that a node supports, which it *offers* in each handshake.
//!
//! Nodes connect only if both ranges overlap, which makes rolling upgrades safe. Feature levels are described
//! in `docs/upgrading.md`.

use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::handshake::{NodeIntroduction, Refused};
use super::{Inner, Peers};

/// Versions of the frames after the handshake. A release must support the previous release's newest version.
const PROTOCOLS: Range = Range { min: 8, max: 8 };

/// Which commands, rows and peer calls a cluster may use. It only rises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FeatureLevel(pub u16);

impl FeatureLevel {
    /// Every stored form and peer call that release 0.10 adds.
    pub const RELEASE_0_10: Self = Self(10);
    /// The previous release's level. A node never acts below it, and migrates data that is older.
    pub const FLOOR: Self = Self(9);
    /// The highest level of this build.
    pub const LATEST: Self = Self::RELEASE_0_10;
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Includes both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Range {
    min: u16,
    max: u16,
}

impl Range {
    /// No level has the number 0.
    pub(super) const NONE: Self = Self { min: 0, max: 0 };

    pub(super) fn levels(self) -> RangeInclusive<FeatureLevel> {
        FeatureLevel(self.min)..=FeatureLevel(self.max)
    }

    fn overlaps(self, other: Self) -> bool {
        self.min.max(other.min) <= self.max.min(other.max)
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.min, self.max)
    }
}

/// What a node supports, as sent in its handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offer {
    protocols: Range,
    levels: Range,
}

impl Offer {
    pub(super) const GREETING: Self = Self {
        protocols: PROTOCOLS,
        levels: Range::NONE,
    };

    pub(super) fn new(FeatureLevel(min): FeatureLevel, FeatureLevel(max): FeatureLevel) -> Self {
        Self {
            protocols: PROTOCOLS,
            levels: Range { min, max },
        }
    }

    pub(super) fn check(self, theirs: Self) -> Result<(), Refused> {
        if !self.protocols.overlaps(theirs.protocols) {
            return Err(Refused::Protocols {
                ours: self.protocols,
                theirs: theirs.protocols,
            });
        }
        if !self.levels.overlaps(theirs.levels) {
            return Err(Refused::Levels {
                ours: self.levels,
                theirs: theirs.levels,
            });
        }
        Ok(())
    }
}

impl Peers {
    /// Disconnects and rejects peers that do not support `level`.
    pub fn require_level(&self, level: FeatureLevel) {
        self.inner
            .offer
            .send_modify(|offer| offer.levels.min = offer.levels.min.max(level.0));
    }

    /// Whether only peers that support `level` may connect.
    #[must_use]
    pub fn requires_level(&self, level: FeatureLevel) -> bool {
        self.inner.offer().levels.min >= level.0
    }
}

impl Inner {
    pub(super) fn offer(&self) -> Offer {
        *self.offer.borrow()
    }

    /// Resolves once this node requires a level that a connected peer lacks, or has joined another cluster.
    pub(super) async fn incompatible_with(&self, peer: &NodeIntroduction, theirs: Offer) -> Refused {
        let mut changes = self.offer.subscribe();
        loop {
            if let Err(refused) = self.offer().check(theirs).and_then(|()| self.check_cluster(peer)) {
                return refused;
            }
            // `self` holds the sender, so the channel stays open.
            let _ = changes.changed().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::handshake::{Class, Hello};

    /// Every later release must read these bytes.
    #[test]
    fn hello_format_is_fixed() {
        let bytes = [1, 2, 3, 1, b'c', 4, 5, 6, 7, 1, 0, 8, 9, 1, 2];
        let Hello {
            class,
            to,
            from,
            offer,
        } = laneway_storage::codec::decode(&bytes).unwrap();
        assert_eq!(
            (class, to, &*from.cluster, from.founded),
            (Class::Bulk, 3, "c", true)
        );
        assert_eq!(
            [from.cluster_id, from.fingerprint, from.raft_id, from.process],
            [4, 5, 6, 7]
        );
        assert_eq!(offer.protocols, Range { min: 8, max: 9 });
        assert_eq!(offer.levels, Range { min: 1, max: 2 });
    }

    #[test]
    fn offers_need_a_common_protocol_and_level() {
        let range = |(min, max)| Range { min, max };
        let offer = |protocols, levels| Offer {
            protocols: range(protocols),
            levels: range(levels),
        };
        let ours = offer((8, 9), (2, 3));
        for (theirs, expected) in [
            (offer((8, 8), (1, 2)), Ok(())),
            (offer((9, 12), (3, 7)), Ok(())),
            (offer((10, 11), (2, 3)), Err("protocols")),
            (offer((9, 8), (2, 3)), Err("protocols")),
            (offer((8, 9), (1, 1)), Err("levels")),
            (offer((8, 9), (4, 4)), Err("levels")),
        ] {
            assert_eq!(ours.check(theirs).map_err(|why| why.kind()), expected);
            assert_eq!(theirs.check(ours).map_err(|why| why.kind()), expected);
        }
    }
}
