//! The worker: renders one template after the other, from files that it asks its parent for.

use std::cell::RefCell;
use std::collections::HashMap;
use std::ffi::OsString;
use std::io::{self, BufReader};
use std::os::fd::FromRawFd as _;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;

use nix::unistd::alarm;

use super::protocol::{self, Node, Task, ToParent, ToWorker, Work};
use super::{JobHandler, sandbox};
use crate::Renderer;
use config_documents::{ConfError, FileKind, Files, FilesError, Mistake};
use ec_wire::panics;

/// The exit status of a worker that could not give up its privileges.
pub(super) const NO_SANDBOX: u8 = 3;

/// Runs a worker until its parent closes the socket that is its standard input. The argument is its memory in bytes.
pub fn main(memory_bytes: Option<&OsString>, handler: JobHandler) -> ExitCode {
    let memory_bytes = memory_bytes.and_then(|bytes| bytes.to_str()?.parse().ok());
    let Some(memory_bytes) = memory_bytes else { return ExitCode::from(2) };
    #[allow(unsafe_code)] // The standard library writes to no standard input.
    // SAFETY: it is open, and nothing else in this process uses it.
    let socket = unsafe { UnixStream::from_raw_fd(0) };
    // Never closed before the process has its exit status, which the parent reads when the socket ends.
    let socket: &'static UnixStream = Box::leak(Box::new(socket));
    std::panic::set_hook(Box::new(move |panic| {
        drop(protocol::send(socket, &ToParent::Panicked(panics::place_of(panic)), &[]));
    }));
    let parent = Parent(RefCell::new(BufReader::new(socket)));
    if sandbox::enter(memory_bytes).is_err() {
        return ExitCode::from(NO_SANDBOX);
    }
    // It ends with an error when the parent has gone.
    drop(serve(&parent, handler));
    ExitCode::SUCCESS
}

fn serve(parent: &Parent, handler: JobHandler) -> io::Result<()> {
    let (mut session, mut task) = parent.next_task()?;
    loop {
        let (files, current) = (ParentsFiles { parent, kinds: RefCell::default() }, session);
        let mut renderers = Renderers { files: &files, handler, last: None };
        while session == current {
            match renderers.run(&task) {
                Ok(text) => parent.send(&ToParent::Rendered, text.as_bytes())?,
                Err(ConfError::Refused(mistakes)) => {
                    parent.send(&ToParent::Refused(mistakes.into_iter().collect()), &[])?
                }
                Err(error) => parent.send(
                    &ToParent::Refused(vec![Mistake::whole(
                        task.work.paths().first().unwrap_or(&"."),
                        error.to_string(),
                    )]),
                    &[],
                )?,
            }
            (session, task) = parent.next_task()?;
        }
    }
}

/// The renderers of one tree.
struct Renderers<'a> {
    files: &'a dyn Files,
    handler: JobHandler,
    last: Option<(Node, Renderer<'a>)>,
}

impl Renderers<'_> {
    fn run(&mut self, Task { node, work }: &Task) -> Result<String, ConfError> {
        if let Work::Job(_, request) = work {
            return Ok((self.handler)(self.files, request)?);
        }
        let renderer = match self.last.take() {
            Some((last, renderer)) if last == *node => renderer,
            Some((_, other)) => other.for_node(&node.name, &node.subcluster),
            None => Renderer::new(self.files, &node.name, Some(&node.subcluster))?,
        };
        let (_, renderer) = self.last.insert((node.clone(), renderer));
        renderer.perform_here(work)
    }
}

struct Parent(RefCell<BufReader<&'static UnixStream>>);

impl Parent {
    fn send(&self, message: &ToParent, bytes: &[u8]) -> io::Result<()> {
        protocol::send(*self.0.borrow().get_ref(), message, bytes)
    }

    fn receive(&self) -> io::Result<(ToWorker, Vec<u8>)> {
        protocol::receive(&mut *self.0.borrow_mut(), u64::MAX)
    }

    /// Waits for a task. The parent enforces its time; the alarm ends a worker whose parent was killed meanwhile.
    fn next_task(&self) -> io::Result<(u64, Task)> {
        alarm::cancel();
        match self.receive()?.0 {
            ToWorker::Render { session, task, timeout_s } => {
                alarm::set(timeout_s.max(1));
                Ok((session, task))
            }
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    fn ask(&self, question: fn(String) -> ToParent, path: &str) -> Result<(ToWorker, Vec<u8>), FilesError> {
        let answer = self.send(&question(path.to_owned()), &[]).and_then(|()| self.receive());
        answer.map_err(|error| FilesError::new(path, error))
    }
}

struct ParentsFiles<'a> {
    parent: &'a Parent,
    /// Every node looks for the same files in the layers that it shares with others.
    kinds: RefCell<HashMap<String, Option<FileKind>>>,
}

fn unreadable<T>(path: &str) -> Result<T, FilesError> {
    Err(FilesError::new(path, "the parent cannot read it"))
}

impl Files for ParentsFiles<'_> {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        match self.parent.ask(ToParent::Read, path)? {
            (ToWorker::File { .. }, content) => Ok(Some(content)),
            (ToWorker::Missing, _) => Ok(None),
            _ => unreadable(path),
        }
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        match self.parent.ask(ToParent::List, directory)?.0 {
            ToWorker::Paths(paths) => Ok(paths),
            _ => unreadable(directory),
        }
    }

    fn kind(&self, path: &str) -> Result<Option<FileKind>, FilesError> {
        if let Some(known) = self.kinds.borrow().get(path) {
            return Ok(known.clone());
        }
        let kind = match self.parent.ask(ToParent::Kind, path)? {
            (ToWorker::File { executable }, _) => Some(FileKind::File { executable }),
            (ToWorker::Link, target) => Some(FileKind::Link(target)),
            (ToWorker::Missing, _) => None,
            _ => return unreadable(path),
        };
        self.kinds.borrow_mut().insert(path.to_owned(), kind.clone());
        Ok(kind)
    }
}
