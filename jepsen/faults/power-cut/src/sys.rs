//! The system calls that std does not have. Thin wrappers without policy.

#![allow(
    unsafe_code,
    reason = "the point of this module is to make system calls"
)]

use libc::{c_int, c_long, c_ulong};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::{MaybeUninit, size_of};
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;

/// The space for a control message with one descriptor.
const SPACE: usize = rustix::cmsg_space!(ScmRights(1));

/// Makes this process and its later children ask a [`Listener`] before the calls that the filter names. Returns the
/// listener's descriptor. Allocates nothing, so it can run between fork and exec.
pub(crate) fn install_filter(filter: &mut [libc::sock_filter]) -> io::Result<OwnedFd> {
    let program = libc::sock_fprog {
        len: filter.len() as libc::c_ushort,
        filter: filter.as_mut_ptr(),
    };
    let install = |flags: c_ulong| {
        // SAFETY: the program outlives the call, which copies it.
        let result = unsafe {
            libc::syscall(
                libc::SYS_seccomp,
                libc::SECCOMP_SET_MODE_FILTER as c_ulong,
                libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | flags,
                &raw const program,
            )
        };
        match result {
            -1 => Err(io::Error::last_os_error()),
            // SAFETY: the descriptor is new.
            descriptor => Ok(unsafe { OwnedFd::from_raw_fd(descriptor as RawFd) }),
        }
    };
    let install = || match install(libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV) {
        // Linux before 5.19 does not have this flag. There, a signal makes the program repeat the held call.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => install(0),
        installed => installed,
    };
    match install() {
        Err(error) if error.raw_os_error() == Some(libc::EACCES) => {
            // Without root, the process must first give up the right to gain privileges through setuid programs.
            rustix::thread::set_no_new_privs(true)?;
            install()
        }
        installed => installed,
    }
}

/// Sends a descriptor to another process. Allocates nothing.
pub(crate) fn send_descriptor(to: &UnixStream, descriptor: &OwnedFd) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); SPACE];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let descriptors = [descriptor.as_fd()];
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    sendmsg(to, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
    Ok(())
}

/// Receives a descriptor. `None` if the other end was closed.
pub(crate) fn receive_descriptor(from: &UnixStream) -> io::Result<Option<OwnedFd>> {
    let (mut space, mut byte) = ([MaybeUninit::uninit(); SPACE], [0]);
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = rustix::io::retry_on_intr(|| {
        let parts = &mut [IoSliceMut::new(&mut byte)];
        recvmsg(from, parts, &mut control, RecvFlags::CMSG_CLOEXEC)
    })?;
    if received.bytes == 0 {
        return Ok(None);
    }
    let descriptor = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    let missing = || io::Error::other("a message without a descriptor");
    descriptor.map(Some).ok_or_else(missing)
}

pub(crate) struct Listener(pub(crate) OwnedFd);

/// A system call that the kernel holds back. The calling thread waits for the listener's answer.
pub(crate) struct HeldCall {
    id: u64,
    pub(crate) thread: u32,
    pub(crate) number: c_long,
    pub(crate) arguments: [u64; 6],
}

/// What happens to a held call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The kernel makes the call.
    Proceed,
    /// The call returns 0 without having been made.
    Done,
    /// The call fails with this error number.
    Fail(c_int),
}

const RECEIVE: c_ulong = request(3, 0, size_of::<libc::seccomp_notif>());
const SEND: c_ulong = request(3, 1, size_of::<libc::seccomp_notif_resp>());
const SET_FLAGS: c_ulong = request(1, 4, size_of::<u64>());
/// With this flag, the thread and its listener run on one CPU in turn, which saves most of the time of a held call.
const SYNC_WAKE_UP: u64 = 1;

/// Computes the request number of a seccomp `ioctl`.
const fn request(direction: c_ulong, number: c_ulong, bytes: usize) -> c_ulong {
    direction << 30 | (bytes as c_ulong) << 16 | (b'!' as c_ulong) << 8 | number
}

impl Listener {
    pub(crate) fn new(descriptor: OwnedFd) -> Self {
        // SAFETY: the call takes no pointer. Before Linux 6.6 it fails, and held calls take longer.
        unsafe { libc::ioctl(descriptor.as_raw_fd(), SET_FLAGS as _, SYNC_WAKE_UP) };
        Listener(descriptor)
    }

    /// Waits for the next call. `None` after all processes have ended.
    pub(crate) fn next(&self) -> Option<HeldCall> {
        loop {
            let mut calls = [PollFd::new(&self.0, PollFlags::IN)];
            if poll(&mut calls, None).is_err() {
                continue; // a signal
            }
            if !calls[0].revents().contains(PollFlags::IN) {
                return None;
            }
            // SAFETY: all zeros are valid, and what the kernel expects.
            let mut held: libc::seccomp_notif = unsafe { std::mem::zeroed() };
            // SAFETY: the kernel fills in a structure of this size.
            if unsafe { libc::ioctl(self.0.as_raw_fd(), RECEIVE as _, &raw mut held) } == 0 {
                return Some(HeldCall {
                    id: held.id,
                    thread: held.pid,
                    number: held.data.nr.into(),
                    arguments: held.data.args,
                });
            }
            // The thread was killed meanwhile.
        }
    }

    /// Lets the waiting thread continue. Does nothing if the thread has been killed meanwhile.
    pub(crate) fn answer(&self, call: &HeldCall, answer: Answer) {
        let (error, flags) = match answer {
            Answer::Proceed => (0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32),
            Answer::Done => (0, 0),
            Answer::Fail(errno) => (-errno, 0),
        };
        let mut answer = libc::seccomp_notif_resp {
            id: call.id,
            val: 0,
            error,
            flags,
        };
        // SAFETY: the kernel reads a structure of this size.
        unsafe { libc::ioctl(self.0.as_raw_fd(), SEND as _, &raw mut answer) };
    }
}
