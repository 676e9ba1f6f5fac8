//! Routes for API keys and the audit trail.

use super::Kind::{Number, Text};
use super::{Operation, Parameter, describe, doc};
use crate::access::{AuditList, CreateKey, CreatedKey, KeyList};

const LIMIT: Parameter = ("limit", Number, "Page size, 1 to 100. Default 20.");
const CURSOR: Parameter = ("cursor", Text, "nextCursor of the previous page.");

const AUDIT: &[Parameter] = &[
    LIMIT,
    CURSOR,
    ("action", Text, "Filter by action, such as purge."),
    ("target", Text, "Filter by queue name or key id."),
    (
        "since",
        Text,
        "Earliest date or time. UTC unless it has an offset.",
    ),
];

#[doc(hidden)]
#[macro_export]
macro_rules! access_routes {
    ($expand:ident) => {
        $expand! {
            post "/v1/keys" => queues::access::create_key, Keys, "keys",
                doc("Create an API key").body::<CreateKey>().created::<CreatedKey>();
            get "/v1/keys" => queues::access::list_keys, Keys, "keys",
                doc("List API keys").query(&[LIMIT, CURSOR]).json::<KeyList>();
            delete "/v1/keys/{key}" => queues::access::revoke_key, Keys, "keys",
                doc("Revoke an API key");
            get "/v1/audit" => queues::access::list_events, Audit, "audit",
                doc("List audit events, newest first").query(AUDIT).json::<AuditList>();
        }
    };
}

pub(super) const OPERATIONS: &[Operation] = access_routes!(describe);
