//! Reads everything that a restore would.

use std::io::{self, Read};

use laneway_core::time::WallTime;
use laneway_node::backup;
use tokio::runtime::Handle;

use crate::chain::Chain;
use crate::error::Error;
use crate::plan::Plan;
use crate::read_ahead::ReadAhead;

/// What was read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    pub points: u64,
    /// In the points.
    pub entries: u64,
    /// Data objects, including the base's.
    pub objects: u64,
    /// Before compression.
    pub bytes: u64,
}

/// Keeps the store's error, of which the backup's reader would keep only the text.
struct Watched<R> {
    reader: R,
    error: Option<Error>,
}

impl Chain {
    /// Checks every checksum, and that no index is missing. It uses a thread, so it is not for the
    /// simulation.
    ///
    /// A damaged base is an error even if an older one stands in for it. The last good point is then the
    /// plan's own.
    pub async fn verify(&self, plan: &Plan) -> Result<Verified, Error> {
        match self.verify_base(plan).await {
            Ok(()) => self.verify_points(plan).await,
            Err(error) if error.is_damage() => Err(error.after(self.last_good_without_base(plan).await?)),
            Err(error) => Err(error.after(self.point_before_base(plan).await)),
        }
    }

    /// The newest point that a restore reaches although the base of `plan` is damaged.
    async fn last_good_without_base(&self, plan: &Plan) -> Result<Option<WallTime>, Error> {
        let mut plan = plan.clone();
        while let Some(older) = self.plan_without_base(&plan).await? {
            match self.verify_base(&older).await {
                Err(error) if error.is_damage() => plan = older,
                Err(error) => return Err(error),
                Ok(()) => {
                    return match self.verify_points(&older).await {
                        Ok(_) => Ok(Some(older.time)),
                        Err(Error::Incomplete { last_good, .. }) => Ok(last_good),
                        Err(error) => Err(error),
                    };
                }
            }
        }
        Ok(self.point_before_base(&plan).await)
    }

    async fn verify_points(&self, plan: &Plan) -> Result<Verified, Error> {
        let mut verified = Verified {
            objects: plan.base.data.objects.into(),
            bytes: plan.base.data.bytes,
            ..Verified::default()
        };
        let mut points = ReadAhead::new(self, plan.start.clone(), plan.last);
        let mut last_good = Some(plan.start.time);
        while let Some(mut open) = points.next().await.map_err(|error| error.after(last_good))? {
            while let Some((_, entries)) = open
                .entries
                .next()
                .await
                .map_err(|error| error.after(last_good))?
            {
                verified.entries += entries.len() as u64;
            }
            verified.points += 1;
            verified.objects += u64::from(open.point.data.objects);
            verified.bytes += open.point.data.bytes;
            last_good = Some(open.position.time);
        }
        Ok(verified)
    }

    async fn verify_base(&self, plan: &Plan) -> Result<(), Error> {
        let mut reader = self.reader(&plan.base.data);
        reader.read_ahead(self.objects.read_ahead_bytes());
        let reader = reader.blocking(Handle::current());
        let name = plan.base.data.name.clone();
        let verify = move || {
            let mut watched = Watched { reader, error: None };
            match (backup::verify(&mut watched), watched.error) {
                (_, Some(error)) => Err(error),
                (Err(error), None) => Err(Error::damaged(&name, error.to_string())),
                (Ok(summary), None) if backup::too_new(&summary.header).is_some() => {
                    Err(Error::TooNew { name })
                }
                (Ok(_), None) => Ok(()),
            }
        };
        let verified = tokio::task::spawn_blocking(verify).await;
        verified.map_err(|error| Error::Store(error.to_string()))?
    }
}

impl<R: Read> Read for Watched<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reader.read(buffer).inspect_err(|error| {
            self.error = error.get_ref().and_then(|inner| inner.downcast_ref()).cloned();
        })
    }
}
