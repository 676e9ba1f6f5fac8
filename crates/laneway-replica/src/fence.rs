//! The fence stops a cluster from serving after a hand-over or a standby's promotion.
//!
//! It is a row of the catalog's registry under the cluster's id. A restored copy has a new id, and no fence.

use std::sync::atomic::{AtomicBool, AtomicU64};

use tokio::sync::watch;

use crate::error::{ErrorClass, ErrorCode, RequestError};

/// Why a cluster serves no clients. The number is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Fence {
    /// A hand-over has begun, but the last restore point is not in the archive yet.
    HandingOver = 1,
    HandedOver = 2,
    /// The archive has yet to confirm that no promotion came first.
    Resuming = 3,
    /// A standby was promoted. This is final.
    Superseded = 4,
}

impl Fence {
    pub fn encode(self) -> [u8; 1] {
        [self as u8]
    }

    /// An unknown value counts as `Superseded`.
    pub fn decode(value: &[u8]) -> Self {
        [Self::HandingOver, Self::HandedOver, Self::Resuming]
            .into_iter()
            .find(|fence| fence.encode() == value)
            .unwrap_or(Self::Superseded)
    }

    /// The error that clients get.
    pub fn error(self) -> RequestError {
        let message = match self {
            Self::Superseded => "a standby was promoted in place of this cluster: send requests there",
            _ => "this cluster was handed over to its standby: send requests there",
        };
        RequestError::of(ErrorClass::Unavailable, ErrorCode::Superseded, message)
    }
}

/// The fence as this node's catalog has it, shared with the partitions.
#[derive(Debug, Default)]
pub(crate) struct FenceState {
    pub(crate) cluster_id: AtomicU64,
    /// This node has seen the promotion in the archive. The catalog may have no quorum to record it.
    pub(crate) saw_promotion: AtomicBool,
    pub(crate) current: watch::Sender<Option<Fence>>,
    /// `current` is at least as new as this version of the catalog.
    pub(crate) catalog_version: AtomicU64,
}
