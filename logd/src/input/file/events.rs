//! When files are read again: the kernel reports changes in their directories.

use std::collections::HashMap;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, WatchDescriptor};

use super::Tailer;
use super::position::Inode;
use super::tailed::TailedFile;
use super::writer::Writer;
use crate::input::entries::ENTRY_QUIET;

/// The interval at which the pattern is matched and every file checked without an event: network file systems
/// report no events of other machines.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The same if the kernel cannot watch the directories.
const UNWATCHED_INTERVAL: Duration = Duration::from_secs(1);
/// The wait while a file needs another look soon.
const SHORT_WAIT: Duration = Duration::from_millis(100);

/// The watched directories.
pub(super) struct Watch {
    inotify: Inotify,
    dirs: Vec<PathBuf>,
    by_descriptor: HashMap<WatchDescriptor, PathBuf>,
    /// Some directory could not be watched.
    incomplete: bool,
    /// The writers of the files that had events in the last round, for those that are found next.
    writers: HashMap<PathBuf, Writer>,
}

impl Tailer {
    pub(super) fn watch_dirs(&mut self, dirs: Vec<PathBuf>) {
        if self.watch.as_ref().is_some_and(|watch| watch.dirs == dirs && !watch.incomplete) {
            return;
        }
        let Ok(inotify) = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC) else { return };
        let flags = AddWatchFlags::IN_MODIFY
            | AddWatchFlags::IN_OPEN
            | AddWatchFlags::IN_CLOSE_WRITE
            | AddWatchFlags::IN_CREATE
            | AddWatchFlags::IN_MOVED_TO
            | AddWatchFlags::IN_MOVED_FROM
            | AddWatchFlags::IN_DELETE;
        let mut watch = Watch {
            inotify,
            dirs: Vec::new(),
            by_descriptor: HashMap::new(),
            incomplete: false,
            writers: HashMap::new(),
        };
        for dir in &dirs {
            match watch.inotify.add_watch(dir, flags) {
                Ok(descriptor) => drop(watch.by_descriptor.insert(descriptor, dir.clone())),
                Err(_) => watch.incomplete = true,
            }
        }
        watch.dirs = dirs;
        self.watch = Some(watch);
        // Events between the last read and the new watch are not reported.
        self.files.values_mut().for_each(|file| file.active = true);
    }

    /// What events have shown of the writer of a file before it was found.
    pub(super) fn writer_of_new(&self, path: &Path) -> Writer {
        self.watch.as_ref().and_then(|watch| watch.writers.get(path).copied()).unwrap_or_default()
    }

    pub(super) fn check_interval(&self) -> Duration {
        let watched = self.watch.as_ref().is_some_and(|watch| !watch.incomplete);
        if watched { CHECK_INTERVAL } else { UNWATCHED_INTERVAL }
    }

    /// Waits for an event, for the next thing that is due, or for the end of the input.
    pub(super) fn wait(&self) {
        let soon = |file: &TailedFile| {
            file.is_suspicious() || file.is_just_renamed() || (file.has_open_entry() && !file.has_incomplete_line())
        };
        let timeout = match self.files.values().any(soon) {
            true => SHORT_WAIT,
            false if self.containers.has_waiting() => self.check_interval().min(ENTRY_QUIET / 2),
            false => self.check_interval(),
        };
        let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::NONE);
        let mut descriptors = vec![PollFd::new(self.stopped.as_fd(), PollFlags::POLLIN)];
        if let Some(watch) = &self.watch {
            descriptors.push(PollFd::new(watch.inotify.as_fd(), PollFlags::POLLIN));
        }
        let _ = poll(&mut descriptors, timeout);
    }

    /// Marks the files that have events; true if file names changed.
    pub(super) fn notice_events(&mut self) -> bool {
        let Some(watch) = &mut self.watch else { return false };
        watch.writers.clear();
        let mut changed = false;
        let mut events = Vec::new();
        while let Ok(read) = watch.inotify.read_events() {
            for event in read {
                let written = event.mask.contains(AddWatchFlags::IN_MODIFY);
                let opened = event.mask.contains(AddWatchFlags::IN_OPEN);
                let closed = event.mask.contains(AddWatchFlags::IN_CLOSE_WRITE);
                changed |= !written && !opened && !closed;
                let dir = watch.by_descriptor.get(&event.wd);
                let (Some(dir), Some(name)) = (dir, event.name) else { continue };
                let path = dir.join(name);
                if written || closed {
                    watch.writers.insert(path.clone(), if closed { Writer::Closed } else { Writer::Open });
                }
                if written || opened || closed {
                    events.push((path, opened, written));
                }
            }
        }
        if events.is_empty() {
            return changed;
        }
        // The former name of a renamed file belongs to its successor, which therefore comes last.
        let (renamed, named): (Vec<_>, Vec<_>) = self.files.iter().partition(|(_, file)| file.renamed.is_some());
        let renamed = renamed.into_iter().map(|(inode, file)| (file.real_path.as_path(), *inode));
        let named = named.into_iter().flat_map(|(inode, file)| [(&*file.real_path, *inode), (&*file.path, *inode)]);
        let by_path: HashMap<&Path, Inode> = renamed.chain(named).collect();
        let writers = watch.writers.iter().filter_map(|(path, writer)| Some((*by_path.get(path.as_path())?, *writer)));
        let writers: Vec<(Inode, Writer)> = writers.collect();
        // It may be one that was closed because it was complete. Other logs in the directory are no reason to
        // match the pattern.
        let may_be_closed =
            |path: &Path| !self.complete.is_empty() && !by_path.contains_key(path) && self.pattern.matches(path);
        changed |= events.iter().any(|(path, _, written)| *written && may_be_closed(path));
        let events: Vec<(Inode, bool, bool)> = events
            .iter()
            .filter_map(|(path, opened, written)| Some((*by_path.get(path.as_path())?, *opened, *written)))
            .collect();
        for (inode, opened, written) in events {
            if let Some(file) = self.files.get_mut(&inode) {
                file.notice(opened, written);
            }
        }
        for (inode, writer) in writers {
            self.files.entry(inode).and_modify(|file| file.writer = writer);
        }
        changed
    }
}
