//! Items that only Laneway's other crates use. They may change in any release.

pub use crate::command::recovery::RecoveryCommand;
pub use crate::command::redirect::FinishRedirect;
pub use crate::messages::on_expired::OnExpired;
