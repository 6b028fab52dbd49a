//! The client of the control socket.

use std::path::{Path, PathBuf};

use serde::Serialize;
use serde_json::Value;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

use super::{ANSWER_LIMIT_BYTES, ControlError, Line, Parts, Request, socket_path};
use ec_wire::error::Failure;

/// Executes one command of a program on this machine.
pub async fn call(program: &str, command: &str, args: impl Serialize) -> Result<Value, ControlError> {
    call_streaming(program, command, args, |_| {}).await
}

/// Executes one command and passes every part of a streamed answer to `part`.
pub async fn call_streaming(
    program: &str,
    command: &str,
    args: impl Serialize,
    part: impl FnMut(Value),
) -> Result<Value, ControlError> {
    Client::connect(program).await?.call(command, args, part).await
}

/// A connection to a daemon.
#[derive(Debug)]
pub struct Client {
    path: PathBuf,
    reader: BufReader<OwnedReadHalf>,
    writer: OwnedWriteHalf,
}

impl Client {
    /// Connects to a program's default socket.
    pub async fn connect(program: &str) -> Result<Self, ControlError> {
        Self::connect_at(program, &socket_path(program)).await
    }

    /// Connects to the socket at `path`; `program` is for error messages.
    pub async fn connect_at(program: &str, path: &Path) -> Result<Self, ControlError> {
        let stream = UnixStream::connect(path).await.map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound | std::io::ErrorKind::ConnectionRefused => {
                ControlError::NotRunning { program: program.into(), path: path.into() }
            }
            _ => ControlError::io("connect to", path)(error),
        })?;
        let (reader, writer) = stream.into_split();
        Ok(Self { path: path.into(), reader: BufReader::new(reader), writer })
    }

    /// Sends a command and waits until its answer is complete.
    pub async fn call(
        &mut self,
        command: &str,
        args: impl Serialize,
        mut part: impl FnMut(Value),
    ) -> Result<Value, ControlError> {
        let args = serde_json::to_value(args).map_err(|error| self.protocol(error))?;
        let mut sent = self.send(&Request { command: command.into(), args }).await?;
        loop {
            match self.next_line(&mut sent).await? {
                Line::Part(value) => part(value),
                Line::Ok(value) => return Ok(value),
                Line::Error(failure) => return Err(failure.into()),
            }
        }
    }

    /// Sends a command and forwards the parts of its answer, as fast as their receiver takes them.
    pub async fn forward(&mut self, request: &Request, parts: &Parts) -> Result<Value, ControlError> {
        let mut sent = self.send(request).await?;
        loop {
            match self.next_line(&mut sent).await? {
                Line::Part(value) => parts.send(value).await.map_err(Failure::from)?,
                Line::Ok(value) => return Ok(value),
                Line::Error(failure) => return Err(failure.into()),
            }
        }
    }

    /// Sends a request. A busy daemon sends an error and closes the connection without reading, so the write
    /// may fail although there is an answer: its error matters only when there is none.
    async fn send(&mut self, request: &Request) -> Result<Option<std::io::Error>, ControlError> {
        let mut line = serde_json::to_vec(request).map_err(|error| self.protocol(error))?;
        line.push(b'\n');
        Ok(self.writer.write_all(&line).await.err())
    }

    /// The next line of the answer. `sent` is what [`send`](Self::send) returned.
    async fn next_line(&mut self, sent: &mut Option<std::io::Error>) -> Result<Line, ControlError> {
        let read = read_line(&mut self.reader, ANSWER_LIMIT_BYTES).await;
        let read = read.map_err(ControlError::io("read from", &self.path))?;
        match read.map_err(|TooLong| self.protocol("a line is too long"))? {
            Some(line) => serde_json::from_slice(&line).map_err(|error| self.protocol(error)),
            None => Err(match sent.take() {
                Some(error) => ControlError::io("write to", &self.path)(error),
                None => self.protocol("the connection was closed before the answer"),
            }),
        }
    }

    fn protocol(&self, why: impl ToString) -> ControlError {
        ControlError::Protocol { path: self.path.clone(), why: why.to_string() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TooLong;

/// Reads a line without its newline; `None` at the end of the stream. The last line may lack its newline.
pub(super) async fn read_line(
    reader: &mut (impl AsyncBufRead + Unpin),
    limit_bytes: usize,
) -> std::io::Result<Result<Option<Vec<u8>>, TooLong>> {
    let mut line = Vec::new();
    loop {
        let available = reader.fill_buf().await?;
        if available.is_empty() {
            return Ok(Ok((!line.is_empty()).then_some(line)));
        }
        let end = available.iter().position(|byte| *byte == b'\n');
        let take = end.unwrap_or(available.len());
        if line.len() + take > limit_bytes {
            return Ok(Err(TooLong));
        }
        line.extend_from_slice(&available[..take]);
        reader.consume(end.map_or(take, |end| end + 1));
        if end.is_some() {
            return Ok(Ok(Some(line)));
        }
    }
}
