//! How a worker introduces itself, so that the console and `ctl` can list it.

use std::sync::Arc;

use super::Worker;
use crate::failover::unique_id;
use crate::handle::Kind;
use crate::path::push_query;

impl Worker {
    /// The value of the header.
    pub(super) fn identity(&self) -> Option<Arc<str>> {
        Some(
            format!(
                "{}&concurrency={}",
                self.identity.as_ref()?,
                self.concurrency.get()
            )
            .into(),
        )
    }

    /// The part of the header that stays the same during one run.
    pub(super) fn new_identity(&self) -> Arc<str> {
        let mut query = String::new();
        push_query(&mut query, "id", &unique_id()[..16]);
        push_query(&mut query, "host", &host_name());
        push_query(&mut query, "pid", &std::process::id().to_string());
        if self.queue.kind == Kind::Lane {
            push_query(&mut query, "queue", &self.queue.name);
            push_query(&mut query, "group", self.group.as_deref().unwrap_or_default());
        }
        query.trim_start_matches('?').into()
    }
}

/// Empty if neither the kernel nor the environment names the host.
fn host_name() -> String {
    let of_kernel = crate::platform::host_name();
    let of_environment = || {
        ["HOSTNAME", "COMPUTERNAME"]
            .into_iter()
            .find_map(std::env::var_os)
    };
    let bytes = of_kernel.or_else(|| Some(of_environment()?.into_encoded_bytes()));
    let name = String::from_utf8_lossy(bytes.as_deref().unwrap_or_default());
    name.trim().chars().take(255).collect()
}
