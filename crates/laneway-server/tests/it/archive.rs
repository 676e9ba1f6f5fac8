//! Disaster recovery on real processes: the archive, restores to a time, standbys and the fence.
//!
//! The loss of a site is tested on MinIO if that is installed, and the rest on `file://`.
//! `ARCHIVE_TEST_STORE=s3` moves all that can to MinIO.

mod bucket;
mod credentials;
mod damage;
mod failover;
mod full;
mod load;
#[cfg(target_os = "linux")]
mod memory;
mod permissions;
mod reach;
mod restore;
mod secured;
mod serving;
mod site;
mod state;
