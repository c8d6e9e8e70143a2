//! Checks whether the reader of standard output has taken what was written, if that is a pipe.

use std::io;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pipe {
    /// Everything has been read, or the output is not a pipe.
    Drained,
    Unread,
    /// The reader has left some bytes unread for good.
    Closed,
}

/// The state of standard output. Only Linux reports unread bytes to the writer.
pub(super) fn state() -> io::Result<Pipe> {
    let out = io::stdout();
    if FileType::from_raw_mode(fstat(&out)?.st_mode) != FileType::Fifo {
        return Ok(Pipe::Drained);
    }
    // This comes first, because a reader may take the rest and then exit.
    let mut polled = [PollFd::new(&out, PollFlags::OUT)];
    rustix::io::retry_on_intr(|| poll(&mut polled, Some(&Timespec::default())))?;
    Ok(match rustix::io::ioctl_fionread(&out)? {
        0 => Pipe::Drained,
        _ if polled[0].revents().contains(PollFlags::ERR) => Pipe::Closed,
        _ => Pipe::Unread,
    })
}
