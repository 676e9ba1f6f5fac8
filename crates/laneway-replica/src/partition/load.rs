//! Feeds a partition's load meter (`crate::load`) as entries are applied.

use laneway_core::command::Command;
use laneway_core::ids::{LaneId, QueueId};
use laneway_core::messages::MessageCommand;

use super::{PartitionHandle, Running};
use crate::load::{Count, Work};

impl PartitionHandle {
    pub fn work(&self) -> Work {
        self.link.meter.lock().work
    }

    /// The top queue and the top three lanes since the last call, if they got a tenth of the messages.
    pub fn take_hottest(&self) -> Vec<Count> {
        self.link.meter.lock().take_hottest()
    }
}

impl Running {
    pub(super) fn meter_entry(&self, commands: &[Command], bytes: usize) {
        let work = &mut self.handle.link.meter.lock().work;
        work.bytes += bytes as u64;
        for command in commands {
            work.commands += u64::from(!matches!(command, Command::Tick));
            if let Command::Messages(MessageCommand::Queue { queue, .. }) = command
                && let Some(queue) = self.machine.messages().queue(*queue)
            {
                work.spread_commands += u64::from(!queue.is_fifo() && !queue.single_slot);
            }
        }
    }

    pub(super) fn meter_messages(&self, queue: QueueId, lane: LaneId, count: u32) {
        let group = || {
            Some(
                self.machine
                    .messages()
                    .lane(queue, lane)?
                    .name
                    .priority_and_key()
                    .1,
            )
        };
        // The state store's values are in neither kind of lane.
        if let Some(name) = group().or_else(|| Some(self.machine.lane(lane)?.name)) {
            let mut meter = self.handle.link.meter.lock();
            meter.record_messages(queue, name, count.into());
        }
    }
}
