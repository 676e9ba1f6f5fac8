//! The node's memory account. The replicas hold it, because they charge it before the rest of the node
//! exists.

pub use laneway_replica::memory::{
    Cap, Class, MemoryAccount, MemoryCharge, MemoryKind, MemoryPlan, Peak, ProcessLimit, READ_BYTES_MIN,
    ReaderCharge, Reservation, Size,
};
