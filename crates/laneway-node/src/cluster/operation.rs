//! A long operation of the cluster, as operators see and name it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::api::{ErrorClass, ErrorCode, RequestError};

/// Names a running operation. It is sent between nodes, so variants are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationId {
    AddNode(u16),
    ReplaceNode(u16),
    RemoveNode(u16),
    Drain(u16),
    /// A change of the replication factor.
    Configure,
    /// Moves that the planner chose by itself, or that follow a cancellation.
    Rebalance,
    Grow,
    Backup(u32),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    pub id: OperationId,
    /// The node that it changes, or that sends the backup.
    pub node: Option<u16>,
    pub waiting_for: String,
    /// What cancelling does. `None` if it cannot be cancelled.
    pub on_cancel: Option<String>,
}

impl OperationId {
    pub fn kind(self) -> &'static str {
        match self {
            Self::AddNode(_) => "add-node",
            Self::ReplaceNode(_) => "replace-node",
            Self::RemoveNode(_) => "remove-node",
            Self::Drain(_) => "drain",
            Self::Configure => "configure",
            Self::Rebalance => "rebalance",
            Self::Grow => "grow",
            Self::Backup(_) => "backup",
        }
    }

    /// The inverse of `to_string`, in any letter case and with `_` or a space for `-`.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim().to_ascii_lowercase().replace(['_', ' '], "-");
        let number = text.rsplit('-').next()?;
        let of_node = number.parse().into_iter().flat_map(|node| {
            [Self::AddNode, Self::ReplaceNode, Self::RemoveNode, Self::Drain].map(|kind| kind(node))
        });
        of_node
            .chain(number.parse().map(Self::Backup))
            .chain([Self::Configure, Self::Rebalance, Self::Grow])
            .find(|id| id.to_string() == text)
    }

    pub(crate) fn node(self) -> Option<u16> {
        match self {
            Self::AddNode(node) | Self::ReplaceNode(node) | Self::RemoveNode(node) | Self::Drain(node) => {
                Some(node)
            }
            Self::Configure | Self::Rebalance | Self::Grow | Self::Backup(_) => None,
        }
    }

    pub(crate) fn not_running(self) -> RequestError {
        let message = format!("{self} is not running: see laneway ctl cluster operations");
        RequestError::of(ErrorClass::NotFound, ErrorCode::NotFound, message)
    }
}

impl fmt::Display for OperationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind())?;
        match (self, self.node()) {
            (Self::Backup(number), _) => write!(f, "-{number}"),
            (_, Some(node)) => write!(f, "-{node}"),
            (_, None) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::OperationId::{self, *};

    #[test]
    fn ids_are_read_as_people_write_them() {
        for (text, id) in [
            ("add-node-4", AddNode(4)),
            ("Replace_Node 65535", ReplaceNode(65_535)),
            (" remove-node-3\n", RemoveNode(3)),
            ("drain-1", Drain(1)),
            ("configure", Configure),
            ("GROW", Grow),
            ("backup-4294967295", Backup(u32::MAX)),
        ] {
            assert_eq!(OperationId::parse(text), Some(id), "{text}");
        }
        for text in ["", "4", "add-node", "drain-65536", "drain-+1", "grow-8", "backup"] {
            assert_eq!(OperationId::parse(text), None, "{text}");
        }
    }
}
