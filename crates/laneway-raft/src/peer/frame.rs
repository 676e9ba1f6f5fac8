//! Reads and writes the frames of a peer connection. Integers are little-endian.
//!
//! ```text
//! body length u32 ‖ body CRC-32 ‖ kind u8 ‖ 0 u8 ‖ partition u16 ‖ number u64 ‖ header CRC-32 ‖ body
//! ```
//!
//! The header has its own checksum, because a corrupt length would swallow the frames after it. Its layout
//! never changes; the handshake settles the protocol version of the bodies. Input is untrusted: decoding
//! never panics, and memory grows only as bytes arrive.

use std::io::{self, IoSlice};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use laneway_core::ids::PartitionId;
use laneway_storage::Buffer;
use laneway_storage::codec::checksum;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::offload::offload;
use crate::polling::timeout_unless_ready;

/// Bytes before a frame's body.
pub(crate) const HEADER_BYTES: usize = 24;

/// The part of the header that its checksum covers.
const HEADER_FIELD_BYTES: usize = HEADER_BYTES - 4;

/// Longest wait for the rest of a started frame, plus its transfer time. A stall means a broken connection.
const FRAME_TIMEOUT: Duration = Duration::from_secs(30);

/// The slowest network that timeouts allow for. A transfer that times out too early is retried for ever.
const BYTES_PER_SECOND_MIN: usize = 512 * 1024;

/// Largest body on the entries and bulk connections. One client request may become a single entry.
pub(crate) const BODY_BYTES_MAX: usize = 256 << 20;

/// Largest body on the control connection, and of a handshake.
pub(crate) const SMALL_BODY_BYTES_MAX: usize = 64 << 10;

/// The most memory that is allocated for a body before its bytes arrive.
const READ_STEP_BYTES: usize = 1 << 20;

/// The most slices in one vectored write.
const SLICES_MAX: usize = 1024;

/// The time that `bytes` take on the slowest supported network.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_secs(u64::try_from(bytes / BYTES_PER_SECOND_MIN).unwrap_or(u64::MAX))
}

/// The type of a frame. The numbers are part of the protocol and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    /// First frame of either side.
    Hello = 1,
    /// A request with one response.
    Call = 2,
    /// The response to the call with this number.
    Response = 3,
    /// Fails the call or stream with this number. The body is the error message.
    Failure = 4,
    /// The next request of an ordered stream.
    Item = 5,
    /// The response to the stream's oldest pending request.
    ItemResponse = 6,
    /// The sender has closed the stream.
    End = 7,
}

impl Kind {
    fn of(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Hello,
            2 => Self::Call,
            3 => Self::Response,
            4 => Self::Failure,
            5 => Self::Item,
            6 => Self::ItemResponse,
            7 => Self::End,
            _ => return None,
        })
    }
}

/// A frame to send. The body may be several buffers, so that payloads are not copied.
#[derive(Clone, Debug)]
pub(crate) struct Frame {
    pub(crate) kind: Kind,
    pub(crate) partition: PartitionId,
    /// Identifies the call or stream within the connection. The calling side assigns it.
    pub(crate) number: u64,
    pub(crate) body: Vec<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Received {
    pub(crate) kind: Kind,
    pub(crate) partition: PartitionId,
    pub(crate) number: u64,
    pub(crate) body: Bytes,
}

/// Why a frame could not be read or written. The connection must be closed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("the connection ended")]
    Ended,
    #[error("reading failed: {0}")]
    Io(#[from] io::Error),
    #[error("a frame of {bytes} bytes came, {max} are allowed here")]
    TooLarge { bytes: usize, max: usize },
    #[error("a frame's checksum is wrong")]
    Checksum,
    #[error("a frame did not arrive whole within {} s", .0.as_secs())]
    Stalled(Duration),
    #[error("a frame is of the unknown kind {0}")]
    Kind(u8),
}

impl Frame {
    /// A frame whose body is a single buffer.
    pub(crate) fn new(kind: Kind, partition: PartitionId, number: u64, body: Bytes) -> Self {
        Self {
            kind,
            partition,
            number,
            body: vec![body],
        }
    }

    pub(super) fn body_bytes(&self) -> usize {
        self.body.iter().map(Bytes::len).sum()
    }

    /// The header and the body, ready to write. A body longer than `max` fails here, before it is sent.
    pub(crate) fn encode(self, max: usize) -> Result<Vec<Bytes>, FrameError> {
        let bytes = self.body_bytes();
        let length = u32::try_from(bytes)
            .ok()
            .filter(|_| bytes <= max)
            .ok_or(FrameError::TooLarge { bytes, max })?;
        let mut header = BytesMut::with_capacity(HEADER_BYTES);
        header.put_u32_le(length);
        header.put_u32_le(offload(bytes, || {
            checksum(self.body.iter().map(|buffer| &buffer[..]))
        }));
        header.put_u8(self.kind as u8);
        header.put_u8(0);
        header.put_u16_le(self.partition.0);
        header.put_u64_le(self.number);
        let header_crc = checksum([&header[..]]);
        header.put_u32_le(header_crc);
        let mut buffers = Vec::with_capacity(1 + self.body.len());
        buffers.push(header.freeze());
        buffers.extend(self.body.into_iter().filter(|buffer| !buffer.is_empty()));
        Ok(buffers)
    }
}

/// Writes all buffers in order, and flushes.
pub(crate) async fn write_buffers<W: AsyncWrite + Unpin>(
    out: &mut W,
    mut buffers: &mut [Bytes],
) -> io::Result<()> {
    while !buffers.is_empty() {
        let slices: Vec<IoSlice<'_>> = buffers
            .iter()
            .take(SLICES_MAX)
            .map(|buffer| IoSlice::new(buffer))
            .collect();
        let mut written = out.write_vectored(&slices).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        let whole = buffers.iter().take_while(|buffer| {
            let fits = buffer.len() <= written;
            if fits {
                written -= buffer.len();
            }
            fits
        });
        let whole = whole.count();
        buffers = &mut buffers[whole..];
        if written > 0 {
            buffers[0].advance(written);
        }
    }
    // TLS buffers what the socket did not take.
    out.flush().await
}

/// Reads the next frame. Not cancel safe: a dropped read leaves the connection in mid-frame.
pub(crate) async fn read_frame<R: AsyncRead + Unpin>(
    input: &mut R,
    max: usize,
) -> Result<Received, FrameError> {
    let (bytes, filled) = read_start(input).await?;
    let header = timeout_unless_ready(FRAME_TIMEOUT, read_header(input, bytes, filled, max)).await;
    let header = header.map_err(|_| FrameError::Stalled(FRAME_TIMEOUT))??;
    let limit = FRAME_TIMEOUT.saturating_add(transfer_time(header.body_bytes));
    let body = timeout_unless_ready(limit, read_body(input, header.body_bytes)).await;
    header.with_body(body.map_err(|_| FrameError::Stalled(limit))??)
}

/// Like [`read_frame`], but from memory and without timeouts, so that it needs no runtime.
pub(super) async fn read_frame_from_slice(input: &mut &[u8], max: usize) -> Result<Received, FrameError> {
    let (bytes, filled) = read_start(input).await?;
    let header = read_header(input, bytes, filled, max).await?;
    let body = read_body(input, header.body_bytes).await?;
    header.with_body(body)
}

/// Waits, without a timeout, for a frame's first bytes. Returns the header buffer and how much is filled.
async fn read_start<R: AsyncRead + Unpin>(input: &mut R) -> Result<([u8; HEADER_BYTES], usize), FrameError> {
    let mut header = [0; HEADER_BYTES];
    match input.read(&mut header).await? {
        0 => Err(FrameError::Ended),
        filled => Ok((header, filled)),
    }
}

struct Header {
    body_bytes: usize,
    body_crc: u32,
    kind: u8,
    partition: PartitionId,
    number: u64,
}

impl Header {
    fn with_body(self, body: Bytes) -> Result<Received, FrameError> {
        if offload(body.len(), || checksum([&body[..]])) != self.body_crc {
            return Err(FrameError::Checksum);
        }
        Ok(Received {
            kind: Kind::of(self.kind).ok_or(FrameError::Kind(self.kind))?,
            partition: self.partition,
            number: self.number,
            body,
        })
    }
}

async fn read_header<R: AsyncRead + Unpin>(
    input: &mut R,
    mut bytes: [u8; HEADER_BYTES],
    filled: usize,
    max: usize,
) -> Result<Header, FrameError> {
    input.read_exact(&mut bytes[filled..]).await?;
    let header_crc = checksum([&bytes[..HEADER_FIELD_BYTES]]);
    let mut fields = &bytes[..];
    let body_bytes = fields.get_u32_le() as usize;
    let body_crc = fields.get_u32_le();
    let (kind, _zero) = (fields.get_u8(), fields.get_u8());
    let partition = PartitionId(fields.get_u16_le());
    let number = fields.get_u64_le();
    // Checked before the checksum, so that bytes of another protocol are reported with their length.
    if body_bytes > max {
        return Err(FrameError::TooLarge {
            bytes: body_bytes,
            max,
        });
    }
    if fields.get_u32_le() != header_crc {
        return Err(FrameError::Checksum);
    }
    Ok(Header {
        body_bytes,
        body_crc,
        kind,
        partition,
        number,
    })
}

async fn read_body<R: AsyncRead + Unpin>(input: &mut R, bytes: usize) -> io::Result<Bytes> {
    let start_bytes = bytes.min(READ_STEP_BYTES);
    let mut start = BytesMut::with_capacity(start_bytes);
    while start.len() < start_bytes {
        let wanted = start_bytes - start.len();
        if (&mut *input).take(wanted as u64).read_buf(&mut start).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    if start_bytes == bytes {
        return Ok(start.freeze());
    }
    let mut body = Buffer::zeroed(bytes);
    body.as_mut()[..start_bytes].copy_from_slice(&start);
    drop(start);
    input.read_exact(&mut body.as_mut()[start_bytes..]).await?;
    Ok(body.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(body: &[&'static [u8]]) -> Frame {
        Frame {
            kind: Kind::Item,
            partition: PartitionId(3),
            number: 0x0102_0304_0506_0708,
            body: body.iter().map(|buffer| Bytes::from_static(buffer)).collect(),
        }
    }

    fn bytes_of(frame: Frame) -> Vec<u8> {
        frame.encode(BODY_BYTES_MAX).unwrap().concat()
    }

    async fn read(mut bytes: &[u8], max: usize) -> Result<Received, FrameError> {
        read_frame(&mut bytes, max).await
    }

    #[test]
    fn frame_is_golden() {
        let bytes = bytes_of(frame(&[b"ab", b"", b"c"]));
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, GOLDEN);
    }

    const GOLDEN: &str = "03000000c24124350500030008070605040302011f1fbb5b616263";

    #[tokio::test]
    async fn frames_survive_any_cut_of_the_stream() {
        let mut stream = bytes_of(frame(&[b"ab", b"", b"c"]));
        stream.extend(bytes_of(frame(&[])));
        for step in 1..stream.len() {
            let (mut near, far) = tokio::io::duplex(step);
            let sent = stream.clone();
            let sending = tokio::spawn(async move {
                let mut far = far;
                far.write_all(&sent).await
            });
            let first = read_frame(&mut near, 3).await.unwrap();
            assert_eq!((first.kind, first.partition), (Kind::Item, PartitionId(3)));
            assert_eq!(
                (first.number, &first.body[..]),
                (0x0102_0304_0506_0708, &b"abc"[..])
            );
            assert!(read_frame(&mut near, 3).await.unwrap().body.is_empty());
            sending.await.unwrap().unwrap();
            assert!(matches!(read_frame(&mut near, 3).await, Err(FrameError::Ended)));
        }
    }

    #[tokio::test]
    async fn buffers_survive_partial_writes() {
        let buffers: Vec<Bytes> = (0..200u8)
            .map(|n| Bytes::from(vec![n; usize::from(n % 7) + 1]))
            .collect();
        for step in [1, 2, 5, 64, 10_000] {
            let (near, mut far) = tokio::io::duplex(step);
            let mut sent = buffers.clone();
            let sending = tokio::spawn(async move {
                let mut near = near;
                write_buffers(&mut near, &mut sent).await
            });
            let mut all = Vec::new();
            far.read_to_end(&mut all).await.unwrap();
            sending.await.unwrap().unwrap();
            assert_eq!(all, buffers.concat());
        }
    }

    #[tokio::test]
    async fn every_flipped_bit_is_found() {
        let whole = bytes_of(frame(&[b"payload"]));
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(read(&bytes, 64).await.is_err(), "bit {bit}");
        }
        for end in 0..whole.len() {
            assert!(read(&whole[..end], 64).await.is_err(), "cut at {end}");
        }
    }

    #[tokio::test]
    async fn large_frames_are_refused_on_both_sides() {
        let bytes = bytes_of(frame(&[b"four"]));
        assert!(matches!(
            read(&bytes, 3).await,
            Err(FrameError::TooLarge { bytes: 4, max: 3 })
        ));
        assert!(matches!(
            frame(&[b"four"]).encode(3),
            Err(FrameError::TooLarge { .. })
        ));
        // The length alone takes no memory: the bytes must come.
        let body = Bytes::from(vec![0; 1 << 20]);
        let header = &bytes_of(Frame::new(Kind::Item, PartitionId(3), 1, body))[..HEADER_BYTES];
        assert!(matches!(
            read(header, BODY_BYTES_MAX).await,
            Err(FrameError::Io(_))
        ));
    }

    #[tokio::test(start_paused = true)]
    async fn changed_length_is_found_before_its_bytes_are_waited_for() {
        let (mut near, mut far) = tokio::io::duplex(1024);
        let mut bytes = bytes_of(frame(&[b"abc"]));
        bytes[3] ^= 1;
        far.write_all(&bytes).await.unwrap();
        let read = read_frame(&mut near, BODY_BYTES_MAX).await;
        assert!(matches!(read, Err(FrameError::Checksum)), "{read:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_frame_times_out() {
        let whole = bytes_of(frame(&[b"abc"]));
        for end in [1, HEADER_BYTES, whole.len() - 1] {
            let (mut near, mut far) = tokio::io::duplex(1024);
            far.write_all(&whole[..end]).await.unwrap();
            let read = read_frame(&mut near, BODY_BYTES_MAX).await;
            assert!(matches!(read, Err(FrameError::Stalled(_))), "{read:?}");
        }
    }
}
