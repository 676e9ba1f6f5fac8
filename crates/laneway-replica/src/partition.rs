//! One partition: the actor that alone touches its machine, and the handle through which the rest of the node asks it.

mod apply;
mod ask;
mod bundle;
mod checkpoint;
mod gate;
mod gather;
mod group_deletion;
mod leadership;
mod messages;
mod open;
mod overlay;
mod pause;
mod plan;
mod ready;
mod retention;
mod running;
mod scan;
mod split;
mod timers;

use ractor::{Actor, ActorProcessingErr, ActorRef};

pub use ask::{Ask, ClaimAsk, PartitionHandle, PushAsk, PushAskItem, Stores};
pub use bundle::BundleAsk;
pub(crate) use checkpoint::CheckpointPart;
pub use open::OpenError;
pub(crate) use open::Opened;
pub use running::{LogPosition, Running};
pub use scan::LaneVisitor;

use laneway_raft::{FsmMsg, offload};

/// Who waits for a partition's answer.
pub(crate) type Caller = crate::caller::Caller<crate::position::At<laneway_core::reply::Reply>>;

/// What a partition's actor is told.
#[expect(
    clippy::large_enum_variant,
    reason = "moved once; a box would be an allocation per command"
)]
pub(crate) enum PartitionMsg {
    /// A command to plan, propose and answer.
    Ask(Ask, Caller),
    /// Form entries from what is queued by now.
    Flush,
    /// Raft speaks.
    Raft(FsmMsg),
    /// The group is open.
    Opened(laneway_raft::Group),
    /// A deadline may have come.
    Tick,
    /// Propose what retention and sweeping want.
    Retain,
    /// Look at the machine; the closure answers by itself.
    Look(Look),
    /// Cut a checkpoint.
    BeginCheckpoint {
        full: bool,
        to: tokio::sync::mpsc::UnboundedSender<CheckpointPart>,
    },
    /// Send more rows of it.
    CheckpointStep,
    /// It was not written; its rows count as changed again.
    AbandonCheckpoint,
    /// It is complete on disk.
    CheckpointWritten(laneway_raft::CheckpointName),
}

/// A read of the machine.
pub(crate) type Look = Box<dyn FnOnce(&Running) + Send>;

/// The actor of one partition.
pub(crate) struct PartitionActor;

impl Actor for PartitionActor {
    type Msg = PartitionMsg;
    type State = Running;
    type Arguments = Box<Opened>;

    async fn pre_start(
        &self,
        myself: ActorRef<PartitionMsg>,
        opened: Box<Opened>,
    ) -> Result<Running, ActorProcessingErr> {
        let mut running = Running::new(myself, *opened);
        running.publish_loaded();
        Ok(running)
    }

    async fn handle(
        &self,
        _myself: ActorRef<PartitionMsg>,
        message: PartitionMsg,
        running: &mut Running,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            PartitionMsg::Ask(ask, caller) => running.ask(ask, caller),
            PartitionMsg::Flush => {
                if !running.gather().await {
                    offload(running.handle.admission.bytes_in_flight(), || running.flush());
                }
            }
            PartitionMsg::Raft(message) => offload(message.bytes(), || running.raft(message)),
            PartitionMsg::Opened(group) => running.opened(group),
            PartitionMsg::Tick => running.tick(),
            PartitionMsg::Retain => running.retain(),
            PartitionMsg::Look(look) => look(running),
            PartitionMsg::BeginCheckpoint { full, to } => running.begin_checkpoint(full, to),
            PartitionMsg::CheckpointStep => running.checkpoint_step(),
            PartitionMsg::AbandonCheckpoint => running.abandon_checkpoint(),
            PartitionMsg::CheckpointWritten(name) => running.checkpoint_written(name),
        }
        Ok(())
    }
}
