//! Limits the memory that acks and nacks can take with their error texts and transaction ids, which dead
//! letters store. Those requests must succeed on a full node, so the leader shortens the texts when memory is
//! short. `apply` cannot do that, because all replicas must store the same.

use laneway_core::command::{Ack, Command, Nack, NackContext};
use laneway_core::controls::ControlCommand;
use laneway_core::messages::settlement::SettlePart;
use laneway_core::messages::{MessageCommand, SettleAction};
use laneway_core::parking::{Intervention, LaneAction};
use xxhash_rust::xxh3::xxh3_128;

use super::Ask;
use super::running::Running;
use crate::memory::MemoryCharge;

/// The most that a shortened error takes.
const ERROR_BYTES_MAX: usize = 64;

/// An id up to this length is never shortened.
const ID_BYTES_MAX: usize = 256;

/// Marks where a text was cut.
const ELLIPSIS: &str = "…";

/// A text that is longer than it would be after shortening.
enum LongText<'a> {
    Error(&'a mut String),
    Id(&'a mut String),
}

impl LongText<'_> {
    fn bytes(&self) -> u64 {
        let (Self::Error(text) | Self::Id(text)) = self;
        text.len() as u64
    }

    fn shorten(self) {
        match self {
            Self::Error(error) => *error = cut(error),
            Self::Id(id) => *id = shortened_id(id),
        }
    }
}

impl Running {
    /// Charges memory for the request's long texts, or shortens them if memory is short. It then also leaves
    /// out the class and stack trace of each error.
    pub(super) fn admit_texts(&self, ask: &mut Ask) -> Option<MemoryCharge> {
        let details = settle_parts(ask).map_or(0, |parts| parts.iter().map(SettlePart::text_bytes).sum());
        let mut texts = LongTexts::default();
        texts.add_ask(ask);
        let bytes = details as u64 + texts.0.iter().map(LongText::bytes).sum::<u64>();
        if bytes == 0 {
            return None;
        }
        let charge = self.driver.admit_optional(bytes);
        if charge.is_none() {
            texts.0.into_iter().for_each(LongText::shorten);
            if let Some(parts) = settle_parts(ask) {
                parts.retain(|part| !matches!(part, SettlePart::Details(..)));
            }
        }
        charge
    }
}

fn settle_parts(ask: &mut Ask) -> Option<&mut Vec<SettlePart>> {
    let Ask::Command(Command::Messages(MessageCommand::Queue { operation, .. }), _) = ask else {
        return None;
    };
    operation.settle_parts_mut()
}

/// A transaction id as a dead letter stores it while memory is short. The hash keeps different ids apart.
pub fn shortened_id(id: &str) -> String {
    if id.len() <= ID_BYTES_MAX {
        return id.to_owned();
    }
    format!("{}{:032x}", cut(id), xxh3_128(id.as_bytes()))
}

/// Returns a new string, because truncating would keep the allocation.
fn cut(text: &str) -> String {
    let end = text.floor_char_boundary(ERROR_BYTES_MAX - ELLIPSIS.len());
    [&text[..end], ELLIPSIS].concat()
}

#[derive(Default)]
struct LongTexts<'a>(Vec<LongText<'a>>);

impl<'a> LongTexts<'a> {
    fn add_ask(&mut self, ask: &'a mut Ask) {
        match ask {
            Ask::Command(command, _) => self.add_command(command),
            Ask::Bundle(bundle) => {
                for (ack, context) in &mut bundle.acks {
                    self.add_ack(ack);
                    self.add_context(context);
                }
            }
            Ask::Push(_) | Ask::Claim(_) | Ask::Changes(_) => {}
        }
    }

    fn add_command(&mut self, command: &'a mut Command) {
        match command {
            Command::Ack(ack) => self.add_ack(ack),
            Command::Nack(Nack { ack, context }) | Command::NackV2(Nack { ack, context }) => {
                self.add_ack(ack);
                self.add_context(context);
            }
            Command::Messages(MessageCommand::Queue { operation, .. }) => {
                let settle = operation.as_settle_mut().into_iter();
                for (_, action) in settle.flat_map(|settle| &mut settle.receipts) {
                    if let SettleAction::Nack { error, .. } = action {
                        self.add_error(error.as_mut());
                    }
                }
            }
            Command::Controls(ControlCommand::DeadLetterExpired(expired)) => {
                self.add_id(Some(&mut expired.transaction_id));
            }
            Command::Controls(ControlCommand::Intervene(Intervention {
                action:
                    LaneAction::DeadLetter {
                        transaction_id,
                        reason,
                    },
                ..
            })) => {
                self.add_id(Some(transaction_id));
                self.add_error(Some(reason));
            }
            _ => {}
        }
    }

    fn add_ack(&mut self, ack: &'a mut Ack) {
        for item in &mut ack.items {
            self.add_id(item.transaction_id.as_mut());
            self.add_error(item.error.as_mut());
        }
    }

    fn add_context(&mut self, context: &'a mut NackContext) {
        for (_, id) in &mut context.unacked {
            self.add_id(Some(id));
        }
        self.add_error(context.request_error.as_mut());
    }

    fn add_error(&mut self, error: Option<&'a mut String>) {
        let long = error.filter(|error| error.len() > ERROR_BYTES_MAX);
        self.0.extend(long.map(LongText::Error));
    }

    fn add_id(&mut self, id: Option<&'a mut String>) {
        let long = id.filter(|id| id.len() > ID_BYTES_MAX);
        self.0.extend(long.map(LongText::Id));
    }
}
