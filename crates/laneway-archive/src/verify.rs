//! Reads everything that a restore would.

use std::io::{self, Read};

use laneway_node::backup;
use tokio::runtime::Handle;

use crate::chain::Chain;
use crate::error::Error;
use crate::plan::Plan;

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
    /// Checks every checksum, and that no index is missing. It uses a thread, so it is not for the simulation.
    pub async fn verify(&self, plan: &Plan) -> Result<Verified, Error> {
        if let Err(error) = self.verify_base(plan).await {
            return Err(error.after(self.point_before_base(plan).await));
        }
        let mut verified = Verified {
            objects: plan.base.data.objects.into(),
            bytes: plan.base.data.bytes,
            ..Verified::default()
        };
        let (mut points, mut last_good) = (self.points(plan.start.clone()), Some(plan.start.time));
        while let Some((position, point)) = points
            .next(plan.last)
            .await
            .map_err(|error| error.after(last_good))?
        {
            let mut reader = self.entries(&point);
            while let Some((_, entries)) = reader.next().await.map_err(|error| error.after(last_good))? {
                verified.entries += entries.len() as u64;
            }
            verified.points += 1;
            verified.objects += u64::from(point.data.objects);
            verified.bytes += point.data.bytes;
            last_good = Some(position.time);
        }
        Ok(verified)
    }

    async fn verify_base(&self, plan: &Plan) -> Result<(), Error> {
        let reader = self.reader(&plan.base.data).blocking(Handle::current());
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
