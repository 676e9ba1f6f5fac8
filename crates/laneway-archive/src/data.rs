//! A stream of bytes, stored as a run of objects.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use bytes::{Buf, Bytes};
use laneway_core::time::WallTime;
use laneway_storage::Buffer;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::chain::{Chain, Head};
use crate::error::Error;
use crate::names::{self, Upload};
use crate::objects::Objects;

/// The objects of one stream that are downloaded at a time.
const PARTS_AHEAD_MAX: u64 = 8;

/// A point is rejected unless its number is within this many of the head at which its upload began.
/// Retention may therefore delete older uploads that no record names.
pub(crate) const POINT_RECORDS_MAX: u64 = 8;
/// The same for a base, measured by the times in the chain.
pub(crate) const BASE_UPLOAD_MAX: Duration = Duration::from_hours(1);

/// Names a finished upload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Data {
    pub(crate) name: String,
    pub objects: u32,
    /// Before compression.
    pub bytes: u64,
}

/// Uploads a stream. After an error or a cancelled call, start again with a new writer.
#[derive(Debug)]
pub struct DataWriter {
    objects: Objects,
    data: Data,
    buffer: Option<Buffer>,
    is_broken: bool,
}

/// Downloads a stream. Dropping it cancels the downloads.
#[derive(Debug)]
pub struct DataReader {
    objects: Objects,
    data: Data,
    objects_read: u32,
    bytes_read: u64,
    /// The downloads of the next objects, one in each set.
    ahead: VecDeque<JoinSet<Result<Bytes, Error>>>,
    ahead_max: u64,
}

struct BlockingReader {
    reader: DataReader,
    runtime: Handle,
    part: Bytes,
}

impl Chain {
    /// Its point must be appended within 8 records of `head`.
    pub fn point_writer(&self, head: &Head, cluster: u64) -> DataWriter {
        self.writer(names::POINTS, head.number(), cluster)
    }

    /// Its base must be appended within an hour.
    pub fn base_writer(&self, head: &Head, cluster: u64, now: WallTime) -> DataWriter {
        self.writer(names::BASES, now.max(head.links().clock).0, cluster)
    }

    pub fn reader(&self, data: &Data) -> DataReader {
        DataReader {
            objects: self.objects.clone(),
            data: data.clone(),
            objects_read: 0,
            bytes_read: 0,
            ahead: VecDeque::new(),
            ahead_max: 0,
        }
    }

    fn writer(&self, prefix: &'static str, start: u64, cluster: u64) -> DataWriter {
        let upload = Upload {
            prefix,
            start,
            cluster,
            id: rand::random(),
        };
        DataWriter {
            objects: self.objects.clone(),
            data: Data {
                name: upload.name(),
                objects: 0,
                bytes: 0,
            },
            buffer: None,
            is_broken: false,
        }
    }
}

impl DataWriter {
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        while !bytes.is_empty() {
            let buffer = (self.buffer).get_or_insert_with(|| Buffer::for_bulk(self.objects.part_bytes()));
            let (now, later) = bytes.split_at(bytes.len().min(buffer.room()));
            buffer.extend(now);
            bytes = later;
            if buffer.room() == 0 {
                self.flush().await?;
            }
        }
        Ok(())
    }

    /// An empty stream takes no object.
    pub async fn finish(mut self) -> Result<Data, Error> {
        self.flush().await?;
        Ok(self.data)
    }

    async fn flush(&mut self) -> Result<(), Error> {
        if self.is_broken {
            return Err(Error::Invalid("an earlier part of the upload failed".to_owned()));
        }
        let Some(part) = self.buffer.take().map(Bytes::from) else {
            return Ok(());
        };
        let name = names::data_object(&self.data.name, self.data.objects);
        self.data.objects += 1;
        self.data.bytes += part.len() as u64;
        self.is_broken = true;
        // The name is random, so if it exists, an attempt of this call created it.
        self.objects.create(&name, part).await?;
        self.is_broken = false;
        Ok(())
    }
}

impl DataReader {
    /// From now on, downloads up to `bytes` before they are asked for.
    pub(crate) fn read_ahead(&mut self, bytes: u64) {
        let part_bytes = self.data.bytes.div_ceil(self.data.objects.max(1).into());
        self.ahead_max = (bytes / part_bytes.max(1)).min(PARTS_AHEAD_MAX);
        self.start_downloads();
    }

    fn start_downloads(&mut self) {
        let parts = (self.objects_read..self.data.objects).zip(0..self.ahead_max);
        for (part, _) in parts.skip(self.ahead.len()) {
            let (objects, name) = (self.objects.clone(), names::data_object(&self.data.name, part));
            let mut download = JoinSet::new();
            download.spawn(async move { objects.get(&name).await });
            self.ahead.push_back(download);
        }
    }

    /// The next part of the stream. A failed call can be repeated.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        if self.objects_read == self.data.objects {
            if self.bytes_read != self.data.bytes {
                return Err(self.damaged("its size differs from that in its record"));
            }
            return Ok(None);
        }
        let name = names::data_object(&self.data.name, self.objects_read);
        let downloaded = match self.ahead.front_mut() {
            Some(download) => download.join_next().await.and_then(Result::ok),
            None => None,
        };
        let part = match downloaded {
            Some(part) => part?,
            None => self.objects.get(&name).await?,
        };
        self.ahead.pop_front();
        self.objects_read += 1;
        self.bytes_read += part.len() as u64;
        self.start_downloads();
        Ok(Some(part))
    }

    /// For a thread outside the runtime. Its errors wrap an [`Error`].
    pub fn blocking(self, runtime: Handle) -> impl io::Read + Send + 'static {
        BlockingReader {
            reader: self,
            runtime,
            part: Bytes::new(),
        }
    }

    /// Blames the object that was read last.
    pub(crate) fn damaged(&self, what: impl Into<String>) -> Error {
        let part = self.objects_read.saturating_sub(1);
        Error::damaged(&names::data_object(&self.data.name, part), what)
    }
}

impl io::Read for BlockingReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.part.is_empty() {
            match self
                .runtime
                .block_on(self.reader.next())
                .map_err(io::Error::other)?
            {
                Some(part) => self.part = part,
                None => return Ok(0),
            }
        }
        let count = buffer.len().min(self.part.len());
        self.part.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}
