//! Frames on a connection: encoding, decoding and size limits. The layout is in the parent module's
//! documentation.

use std::io;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::{MAX_BODY_BYTES, Method, Refusal, RefusalCode};

/// Kind and id.
const HEAD_BYTES: usize = 9;
/// Method and remaining time, in front of a request's body.
const REQUEST_BYTES: usize = 6;

/// How often the reader of a frame that takes long reports that it moves.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

const REQUEST: u8 = 1;
const RESPONSE: u8 = 2;
const REFUSAL: u8 = 3;
const PING: u8 = 4;
const PONG: u8 = 5;
const CHUNK: u8 = 6;
const END: u8 = 7;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Frame {
    Request { id: u64, method: Method, time_left_ms: u32, body: Bytes },
    Response { id: u64, body: Bytes },
    Refusal { id: u64, refusal: Refusal },
    Ping,
    Pong,
    Progress,
    Chunk(Bytes),
    End,
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Writes a frame without flushing.
pub(super) async fn write(out: &mut (impl AsyncWrite + Unpin), frame: &Frame) -> io::Result<()> {
    let empty = Bytes::new();
    let (kind, id, extra, body) = match frame {
        Frame::Request { id, method, time_left_ms, body } => {
            let mut extra = BytesMut::with_capacity(REQUEST_BYTES);
            extra.put_u16_le(method.0);
            extra.put_u32_le(*time_left_ms);
            (REQUEST, *id, extra.freeze(), body)
        }
        Frame::Response { id, body } => (RESPONSE, *id, Bytes::new(), body),
        Frame::Refusal { id, refusal } => {
            let mut extra = BytesMut::with_capacity(1 + refusal.message.len());
            extra.put_u8(refusal.code as u8);
            extra.put_slice(refusal.message.as_bytes());
            (REFUSAL, *id, extra.freeze(), &empty)
        }
        Frame::Ping => (PING, 0, Bytes::new(), &empty),
        Frame::Pong => (PONG, 0, Bytes::new(), &empty),
        Frame::Progress => (PONG, 1, Bytes::new(), &empty),
        Frame::Chunk(body) => (CHUNK, 0, Bytes::new(), body),
        Frame::End => (END, 0, Bytes::new(), &empty),
    };
    // The limit of `read`: the other end would not accept a longer frame.
    let length = HEAD_BYTES + extra.len() + body.len();
    if length > MAX_BODY_BYTES + HEAD_BYTES + REQUEST_BYTES {
        return Err(invalid(format!("a frame of {length} bytes exceeds the limit")));
    }
    let mut head = BytesMut::with_capacity(4 + HEAD_BYTES + extra.len());
    head.put_u32_le(u32::try_from(length).map_err(io::Error::other)?);
    head.put_u8(kind);
    head.put_u64_le(id);
    head.put_slice(&extra);
    out.write_all(&head).await?;
    out.write_all(body).await
}

/// Reads a frame; `None` if the other end closed the connection between frames. Not cancel safe.
pub(super) async fn read(input: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Frame>> {
    read_reporting(input, || {}).await
}

/// The same, and calls `moves` from time to time while the bytes of a long frame arrive.
pub(super) async fn read_reporting(
    input: &mut (impl AsyncRead + Unpin),
    moves: impl Fn(),
) -> io::Result<Option<Frame>> {
    let mut length = [0; 4];
    match input.read_exact(&mut length).await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        other => other?,
    };
    let length = u32::from_le_bytes(length) as usize;
    if !(HEAD_BYTES..=MAX_BODY_BYTES + HEAD_BYTES + REQUEST_BYTES).contains(&length) {
        return Err(invalid(format!("a frame with an invalid length of {length} bytes")));
    }
    // The buffer grows with the data: a length alone must not allocate 32 MiB.
    let mut bytes = BytesMut::with_capacity(length.min(64 << 10));
    let mut rest = input.take(length as u64);
    let mut reported = Instant::now();
    while bytes.len() < length {
        if !bytes.is_empty() && reported.elapsed() >= PROGRESS_INTERVAL {
            reported = Instant::now();
            moves();
        }
        if rest.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    decode(bytes.freeze()).map(Some)
}

fn decode(mut bytes: Bytes) -> io::Result<Frame> {
    let kind = bytes.get_u8();
    let id = bytes.get_u64_le();
    Ok(match kind {
        REQUEST => {
            if bytes.len() < REQUEST_BYTES {
                return Err(invalid("a request without a method".into()));
            }
            let method = Method(bytes.get_u16_le());
            let time_left_ms = bytes.get_u32_le();
            Frame::Request { id, method, time_left_ms, body: bytes }
        }
        RESPONSE => Frame::Response { id, body: bytes },
        REFUSAL => {
            if bytes.is_empty() {
                return Err(invalid("a refusal without a code".into()));
            }
            let code = RefusalCode::from_number(bytes.get_u8());
            let message = String::from_utf8_lossy(&bytes).into_owned();
            Frame::Refusal { id, refusal: Refusal { code, message } }
        }
        PING => Frame::Ping,
        PONG if id == 1 => Frame::Progress,
        PONG => Frame::Pong,
        CHUNK => Frame::Chunk(bytes),
        END => Frame::End,
        other => return Err(invalid(format!("a frame of unknown kind {other}"))),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn frames_round_trip() {
        let frames = [
            Frame::Request { id: 7, method: Method::VOTE, time_left_ms: 250, body: Bytes::from_static(b"body") },
            Frame::Response { id: u64::MAX, body: Bytes::new() },
            Frame::Refusal { id: 1, refusal: Refusal::bad("nö") },
            Frame::Ping,
            Frame::Pong,
            Frame::Chunk(Bytes::from(vec![5; 100_000])),
            Frame::End,
        ];
        let mut wire = Vec::new();
        for frame in &frames {
            write(&mut wire, frame).await.unwrap();
        }
        let mut input = wire.as_slice();
        for frame in &frames {
            assert_eq!(read(&mut input).await.unwrap().as_ref(), Some(frame));
        }
        assert_eq!(read(&mut input).await.unwrap(), None);
    }

    /// The protocol connects nodes of different builds, so the bytes of version 1 are fixed.
    #[tokio::test]
    async fn version_1_has_these_bytes() {
        let mut wire = Vec::new();
        let frame = Frame::Request { id: 7, method: Method::VOTE, time_left_ms: 250, body: Bytes::from_static(b"x") };
        write(&mut wire, &frame).await.unwrap();
        write(&mut wire, &Frame::Refusal { id: 7, refusal: Refusal::bad("no") }).await.unwrap();
        assert_eq!(
            hex::encode(wire),
            "10000000010700000000000000 0200fa00000078 0c0000000307000000000000000 36e6f".replace(' ', "")
        );
    }

    #[tokio::test]
    async fn malformed_frames_are_refused() {
        for wire in
            [&[0, 0, 0, 0][..], &[255, 255, 255, 255], &[9, 0, 0, 0, 99, 0, 0, 0, 0, 0, 0, 0, 0], &[9, 0, 0, 0, 1]]
        {
            assert!(read(&mut &wire[..]).await.is_err(), "{wire:?}");
        }
    }
}
