//! Routes for API keys, quotas and the audit trail.

use super::Kind::{Number, Text};
use super::{Operation, Parameter, describe, doc};
use crate::access::{AuditPage, IssuedKey, KeyPage, NewKey};
use crate::quotas::{ProjectQuotas, QuotaList, QuotaPatch};

const LIMIT: Parameter = ("limit", Number, "Page size, 1 to 100. Default 20.");
const CURSOR: Parameter = ("cursor", Text, "nextCursor of the previous page.");

const AUDIT: &[Parameter] = &[
    LIMIT,
    CURSOR,
    ("action", Text, "Filter by action, such as purge."),
    ("category", Text, "data for reads of payloads, or management."),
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
                doc("Create an API key").body::<NewKey>().created::<IssuedKey>();
            get "/v1/keys" => queues::access::list_keys, Keys, "keys",
                doc("List API keys").query(&[LIMIT, CURSOR]).json::<KeyPage>();
            delete "/v1/keys/{key}" => queues::access::revoke_key, Keys, "keys",
                doc("Revoke an API key");
            get "/v1/audit" => queues::access::list_events, Audit, "audit",
                doc("List audit events, newest first").query(AUDIT).json::<AuditPage>();
            get "/v1/quotas" => queues::quotas::list, QuotasRead, "quotas",
                doc("List the limits and usage of projects").query(&[LIMIT, CURSOR]).json::<QuotaList>();
            patch "/v1/quotas/{project}" => queues::quotas::set, Cluster, "quotas",
                doc("Change the given limits of a project").body::<QuotaPatch>().json::<ProjectQuotas>();
        }
    };
}

pub(super) const OPERATIONS: &[Operation] = access_routes!(describe);
