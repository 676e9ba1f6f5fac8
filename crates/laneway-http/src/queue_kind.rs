//! The words for the kinds of queue.

use laneway_node::inspect::Kind;

pub(crate) fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Lane => "lane",
        Kind::Message => "message",
        Kind::Realm => "realm",
    }
}
