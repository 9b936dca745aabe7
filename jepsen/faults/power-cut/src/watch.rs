//! Watches a program and its children: the kernel holds back their calls that change or sync files until the disk has
//! recorded them. This works for every program, because no program can reach a disk without the kernel.
//!
//! It uses a seccomp filter with a listener (`seccomp_unotify(2)`). Calls that the filter does not name cost nothing.

#![allow(unsafe_code, reason = "code between fork and exec must be marked")]

use crate::disk::{Disk, Span};
use crate::sys::{self, Answer, HeldCall, Listener};
use libc::{c_long, sock_filter};
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Calls that are always held back.
const HELD: &[c_long] = &[
    libc::SYS_write,
    libc::SYS_pwrite64,
    libc::SYS_writev,
    libc::SYS_pwritev,
    libc::SYS_pwritev2,
    libc::SYS_sendfile,
    libc::SYS_copy_file_range,
    libc::SYS_ftruncate,
    libc::SYS_truncate,
    libc::SYS_fallocate,
    libc::SYS_openat2,
    libc::SYS_fsync,
    libc::SYS_fdatasync,
    libc::SYS_msync,
    libc::SYS_sync,
    libc::SYS_syncfs,
    // This process could not watch what these calls write, so they are refused.
    libc::SYS_io_uring_setup,
    libc::SYS_io_setup,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_creat,
];

/// Calls that are held back only if they have one of [`OPENING_FLAGS`], each with the index of its flags argument.
const OPENING: &[(c_long, u32)] = &[
    (libc::SYS_openat, 2),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_open, 1),
];
const OPENING_FLAGS: i32 = libc::O_TRUNC | libc::O_DSYNC;

#[cfg(target_arch = "x86_64")]
const ARCHITECTURE: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE: u32 = 0xc000_00b7;

/// Builds the BPF program that the kernel runs before every system call.
fn filter() -> Vec<sock_filter> {
    const LOAD: u32 = libc::BPF_LD | libc::BPF_W | libc::BPF_ABS;
    const JUMP_IF_EQUAL: u32 = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
    const JUMP_IF_ANY: u32 = libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K;
    // The offsets are those of `seccomp_data`: number, architecture, instruction, arguments.
    let step = |code: u32, k: u32, skip_unless: u8| sock_filter {
        code: code as u16,
        jt: 0,
        jf: skip_unless,
        k,
    };
    let end = |action: u32| step(libc::BPF_RET | libc::BPF_K, action, 0);
    let allow = end(libc::SECCOMP_RET_ALLOW);
    let hold = end(libc::SECCOMP_RET_USER_NOTIF);
    let mut filter = vec![
        step(LOAD, 4, 0),
        // 32-bit programs are not watched.
        sock_filter {
            jt: 1,
            ..step(JUMP_IF_EQUAL, ARCHITECTURE, 0)
        },
        allow,
        step(LOAD, 0, 0),
    ];
    for number in HELD {
        filter.extend([step(JUMP_IF_EQUAL, *number as u32, 1), hold]);
    }
    for (number, argument) in OPENING {
        filter.extend([
            step(JUMP_IF_EQUAL, *number as u32, 4),
            step(LOAD, 16 + 8 * argument, 0),
            step(JUMP_IF_ANY, OPENING_FLAGS as u32, 1),
            hold,
            allow,
        ]);
    }
    // Hold back `mmap` if the mapping is writable (third argument) and shared (fourth argument).
    filter.extend([
        step(JUMP_IF_EQUAL, libc::SYS_mmap as u32, 6),
        step(LOAD, 16 + 8 * 2, 0),
        step(JUMP_IF_ANY, libc::PROT_WRITE as u32, 3),
        step(LOAD, 16 + 8 * 3, 0),
        step(JUMP_IF_ANY, libc::MAP_SHARED as u32, 1),
        hold,
        allow,
    ]);
    filter.push(allow);
    filter
}

/// Watches every process that the command starts, and reports their calls to `disk`.
pub(crate) fn watch(command: &mut Command, disk: Arc<Disk>) {
    let begin = || {
        let (ours, of_program) = UnixStream::pair()?;
        let name = "power-cut".to_owned();
        let receive = move || {
            // The loop ends when the command is dropped, or when a program could not be started.
            while let Ok(Some(listener)) = sys::receive_descriptor(&ours) {
                let (disk, program) = (disk.clone(), disk.attach());
                let listener = Arc::new(Listener::new(listener));
                std::thread::spawn(move || serve(&listener, &disk, &program));
            }
        };
        std::thread::Builder::new().name(name).spawn(receive)?;
        io::Result::Ok(of_program)
    };
    let mut filter = filter();
    let begun = begin();
    let install = move || {
        let to = match &begun {
            Ok(to) => to,
            Err(error) => {
                let number = error.raw_os_error().unwrap_or(0);
                return Err(io::Error::from_raw_os_error(number));
            }
        };
        sys::send_descriptor(to, &sys::install_filter(&mut filter)?)
    };
    // SAFETY: between fork and exec it only makes system calls, and allocates nothing.
    unsafe { command.pre_exec(install) };
}

/// Answers the calls of a program and its children until all have ended.
fn serve(listener: &Arc<Listener>, disk: &Arc<Disk>, program: &Arc<()>) {
    while let Some(held) = listener.next() {
        let (listener, disk, number) = (listener.clone(), disk.clone(), held.number);
        let program = program.clone();
        let disk_has_synchronous_files = disk.has_synchronous_files.load(Ordering::Relaxed);
        let answer = move || {
            let answered = catch_unwind(AssertUnwindSafe(|| decide(&disk, &held)));
            let answer = answered.unwrap_or_else(|_| {
                disk.give_up("the disk panicked");
                Answer::Proceed
            });
            listener.answer(&held, answer);
            drop(program);
        };
        // Answer a sync on a new thread: it takes long, and the other threads of the program must continue.
        match number {
            libc::SYS_fsync
            | libc::SYS_fdatasync
            | libc::SYS_msync
            | libc::SYS_sync
            | libc::SYS_syncfs => drop(std::thread::spawn(answer)),
            // A slow disk delays synchronous writes, so they need a thread too.
            _ if disk_has_synchronous_files => drop(std::thread::spawn(answer)),
            _ => answer(),
        }
    }
}

fn decide(disk: &Disk, held: &HeldCall) -> Answer {
    let call = Call { disk, held };
    let [first, second, third, fourth, fifth, sixth] = held.arguments;
    match held.number {
        libc::SYS_write => call.change(first, || Ok(Span::Here(third))),
        libc::SYS_pwrite64 => call.change(first, || Ok(span_at(fourth, third))),
        libc::SYS_writev => call.change(first, || Ok(Span::Here(call.total(second, third)?))),
        libc::SYS_pwritev | libc::SYS_pwritev2 => {
            let is_synchronous = held.number == libc::SYS_pwritev2
                && sixth as i32 & (libc::RWF_DSYNC | libc::RWF_SYNC) != 0;
            let span = || Ok(span_at(fourth, call.total(second, third)?));
            call.write(first, is_synchronous, span)
        }
        libc::SYS_sendfile => call.change(first, || Ok(Span::Here(fourth))),
        libc::SYS_copy_file_range => call.change(third, || match fourth {
            0 => Ok(Span::Here(fifth)),
            offset => Ok(span_at(call.read_u64(offset)?, fifth)),
        }),
        libc::SYS_ftruncate => call.change(first, || Ok(Span::From(second))),
        libc::SYS_fallocate => call.allocate(first, second as i32, third, fourth),
        libc::SYS_fsync => call.sync(first, false),
        libc::SYS_fdatasync => call.sync(first, true),
        libc::SYS_mmap => call.map(fifth),
        // Without `MS_SYNC`, `msync` only promises to write at some later time.
        libc::SYS_msync if third as i32 & libc::MS_SYNC == 0 => Answer::Proceed,
        libc::SYS_msync => call.sync_mapping(first),
        libc::SYS_io_uring_setup | libc::SYS_io_setup => {
            // Programs must work without these calls, because many containers forbid them too.
            disk.refused_asynchronous_io.store(true, Ordering::Relaxed);
            Answer::Fail(libc::ENOSYS)
        }
        libc::SYS_sync | libc::SYS_syncfs => {
            if let Err(error) = disk.sync_tree(&disk.directory, held.thread) {
                disk.give_up(&format!("syncing everything: {error}"));
            }
            // Skip the real call: the other files of this machine are not affected by the cut.
            Answer::Done
        }
        libc::SYS_truncate => call.open(AT_FDCWD, first, libc::O_TRUNC, second),
        libc::SYS_openat => call.open(first, second, third as i32, 0),
        libc::SYS_openat2 => match call.read_u64(third) {
            Ok(flags) => call.open(first, second, flags as i32, 0),
            Err(_) => Answer::Proceed, // the kernel will refuse the call
        },
        #[cfg(target_arch = "x86_64")]
        libc::SYS_creat => call.open(AT_FDCWD, first, libc::O_TRUNC, 0),
        #[cfg(target_arch = "x86_64")]
        libc::SYS_open => call.open(AT_FDCWD, first, second as i32, 0),
        _ => Answer::Proceed,
    }
}

const AT_FDCWD: u64 = libc::AT_FDCWD as u64;

/// The span of a call that writes at an offset.
fn span_at(offset: u64, count: u64) -> Span {
    // -1 is the current position for `pwritev2`. The kernel refuses other negative offsets.
    match offset.cast_signed() {
        0.. => Span::At(offset, count),
        _ => Span::Here(count),
    }
}

struct Call<'c> {
    disk: &'c Disk,
    held: &'c HeldCall,
}

impl Call<'_> {
    fn proc(&self, name: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/{name}", self.held.thread))
    }

    fn descriptor(&self, number: u64) -> PathBuf {
        self.proc(&format!("fd/{}", number as i32))
    }

    /// Notes a change of an open file, or refuses it if the disk is full.
    fn change(&self, file: u64, span: impl FnOnce() -> io::Result<Span>) -> Answer {
        self.write(file, false, span)
    }

    /// Like [`Call::change`], but the call itself can ask for a synchronous write, as `pwritev2` can.
    fn write(
        &self,
        file: u64,
        is_synchronous: bool,
        span: impl FnOnce() -> io::Result<Span>,
    ) -> Answer {
        let descriptor = self.descriptor(file);
        // Most writes go to sockets, pipes and logs.
        if !self.disk.may_matter(&descriptor) {
            return Answer::Proceed;
        }
        let Some(span) = self.or_give_up("what the program writes", span()) else {
            return Answer::Proceed;
        };
        if self.disk.refuses_write(&descriptor, span) {
            return Answer::Fail(libc::ENOSPC);
        }
        let writes = !matches!(span, Span::From(_));
        if writes && (is_synchronous || self.disk.writes_through(&descriptor)) {
            match self.disk.disturb_write(&descriptor, self.held.thread) {
                None => {
                    let noted = self.disk.before_synchronous_write(&descriptor, span);
                    self.or_give_up("a synchronous write", noted);
                    return Answer::Proceed;
                }
                Some(Err(error)) => {
                    return Answer::Fail(error.raw_os_error().unwrap_or(libc::EIO));
                }
                // The disk lies, so treat the write as not synced.
                Some(Ok(())) => {}
            }
        }
        self.disk.before_change(&descriptor, span);
        Answer::Proceed
    }

    /// Records that the program maps a file, and so can write to it without a system call.
    fn map(&self, file: u64) -> Answer {
        let descriptor = self.descriptor(file);
        if self.disk.may_matter(&descriptor) && self.disk.is_in_directory(&descriptor) {
            let noted = self.disk.before_mapping(&descriptor);
            self.or_give_up("a file that the program maps", noted);
        }
        Answer::Proceed
    }

    fn allocate(&self, file: u64, mode: i32, offset: u64, length: u64) -> Answer {
        if mode & (libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_ZERO_RANGE) != 0 {
            return self.change(file, || Ok(span_at(offset, length)));
        }
        let descriptor = self.descriptor(file);
        if !self.disk.may_matter(&descriptor) {
            return Answer::Proceed;
        }
        if mode & !(libc::FALLOC_FL_KEEP_SIZE | libc::FALLOC_FL_UNSHARE_RANGE) != 0 {
            if self.disk.is_durable(&descriptor) {
                let reason = "the program collapsed or inserted a range of a durable file";
                self.disk.give_up(reason);
            }
            return Answer::Proceed;
        }
        if self.disk.refuses_space(&descriptor) {
            Answer::Fail(libc::ENOSPC)
        } else {
            Answer::Proceed
        }
    }

    /// Notes that a file is opened and truncated to a length, or opened for synchronous writes.
    fn open(&self, directory: u64, path: u64, flags: i32, length: u64) -> Answer {
        if flags & OPENING_FLAGS == 0 {
            return Answer::Proceed;
        }
        let Ok(path) = self.path(directory, path) else {
            return Answer::Proceed; // the kernel will refuse the call
        };
        let folder = path.parent().and_then(|folder| folder.canonicalize().ok());
        if flags & libc::O_DSYNC != 0
            && flags & libc::O_ACCMODE != libc::O_RDONLY
            && folder.is_some_and(|folder| folder.starts_with(&self.disk.directory))
        {
            let disk = &self.disk;
            disk.has_synchronous_files.store(true, Ordering::Relaxed);
        }
        // Opening a pipe would wait for its other end, so check the type first.
        if flags & libc::O_TRUNC != 0
            && fs::metadata(&path).is_ok_and(|metadata| metadata.is_file())
            && let Ok(file) = File::open(&path)
        {
            let descriptor = crate::disk::own_descriptor(&file);
            self.disk.before_change(&descriptor, Span::From(length));
        }
        Answer::Proceed
    }

    fn sync(&self, file: u64, only_data: bool) -> Answer {
        let descriptor = self.descriptor(file);
        let is_file =
            fs::metadata(&descriptor).is_ok_and(|metadata| metadata.is_file() || metadata.is_dir());
        if !is_file {
            return Answer::Proceed; // the kernel will refuse the call
        }
        let opened = File::open(&descriptor);
        // The file's permissions may allow writing but not reading.
        let opened = opened.or_else(|_| fs::OpenOptions::new().write(true).open(&descriptor));
        let Some(file) = self.or_give_up("a file that the program syncs", opened) else {
            return Answer::Proceed;
        };
        match self.disk.sync(&file, only_data, self.held.thread) {
            Ok(()) => Answer::Done,
            Err(error) => Answer::Fail(error.raw_os_error().unwrap_or(libc::EIO)),
        }
    }

    /// Syncs the file that is mapped at an address.
    fn sync_mapping(&self, address: u64) -> Answer {
        let maps = fs::read_to_string(self.proc("maps")).unwrap_or_default();
        let mapped = maps.lines().find_map(|line| {
            let (from, rest) = line.split_once('-')?;
            let (to, rest) = rest.split_once(' ')?;
            let number = |digits| u64::from_str_radix(digits, 16).ok();
            let range = number(from)?..number(to)?;
            let path = &rest[rest.find('/')?..];
            range.contains(&address).then(|| PathBuf::from(path))
        });
        let Some(path) = mapped.filter(|path| path.starts_with(&self.disk.directory)) else {
            return Answer::Proceed;
        };
        match File::open(path).and_then(|file| self.disk.sync(&file, true, self.held.thread)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Answer::Fail(error.raw_os_error().unwrap_or(libc::EIO))
            }
            _ => Answer::Proceed,
        }
    }

    /// Returns the value of `result`. After an error, the disk gives up, unless the program has ended meanwhile.
    fn or_give_up<T>(&self, what: &str, result: io::Result<T>) -> Option<T> {
        // A killed program loses this link before its files, and keeps its folder in /proc until its parent waits.
        let lives = || match fs::read_link(self.proc("exe")) {
            Ok(_) => true,
            Err(error) => error.kind() == io::ErrorKind::PermissionDenied,
        };
        let failed = |error: io::Error| {
            if lives() {
                self.disk.give_up(&format!("reading {what}: {error}"));
            }
        };
        result.map_err(failed).ok()
    }

    fn read_memory(&self, address: u64, bytes: &mut [u8]) -> io::Result<usize> {
        File::open(self.proc("mem"))?.read_at(bytes, address)
    }

    /// Reads a 64-bit number from the program's memory.
    fn read_u64(&self, address: u64) -> io::Result<u64> {
        let mut bytes = [0; 8];
        match self.read_memory(address, &mut bytes)? {
            8 => Ok(u64::from_ne_bytes(bytes)),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    /// Returns the total length of the `count` buffers in an `iovec` array of the program.
    fn total(&self, vectors: u64, count: u64) -> io::Result<u64> {
        // The kernel refuses more than 1024 buffers.
        let count = count.min(1024) as usize;
        let mut bytes = vec![0; 16 * count];
        let read = self.read_memory(vectors, &mut bytes)?;
        let (vectors, _) = bytes[..read].as_chunks::<16>();
        let lengths = vectors.iter().filter_map(|vector| vector.last_chunk());
        Ok(lengths.fold(0, |sum: u64, length| {
            sum.saturating_add(u64::from_ne_bytes(*length))
        }))
    }

    /// Reads a path from the program's memory, and converts it to a path that this process can open.
    fn path(&self, directory: u64, address: u64) -> io::Result<PathBuf> {
        let mut bytes = vec![0; libc::PATH_MAX as usize];
        // A read across the end of a mapping returns what is there.
        let read = self.read_memory(address, &mut bytes)?;
        let end = bytes[..read].iter().position(|byte| *byte == 0);
        bytes.truncate(end.ok_or(io::ErrorKind::InvalidFilename)?);
        let path = PathBuf::from(std::ffi::OsString::from_vec(bytes));
        Ok(match path.strip_prefix("/") {
            Ok(path) => self.proc("root").join(path),
            Err(_) if directory as i32 == libc::AT_FDCWD => self.proc("cwd").join(path),
            Err(_) => self.descriptor(directory).join(path),
        })
    }
}

/// Checks whether programs can be watched on this machine.
///
/// # Errors
/// If the kernel is too old, or a container forbids the seccomp filter.
pub fn check_support() -> io::Result<()> {
    let mut filter = vec![sock_filter {
        code: (libc::BPF_RET | libc::BPF_K) as u16,
        jt: 0,
        jf: 0,
        k: libc::SECCOMP_RET_ALLOW,
    }];
    let mut command = Command::new("/proc/self/exe");
    // Only the installation of the filter matters. `ECANCELED` reports success, and keeps the program from starting.
    let try_out = move || match sys::install_filter(&mut filter) {
        Ok(_) => Err(io::Error::from_raw_os_error(libc::ECANCELED)),
        Err(error) => Err(error),
    };
    // SAFETY: between fork and exec it only makes system calls, and allocates nothing.
    unsafe { command.pre_exec(try_out) };
    match command.spawn() {
        Err(error) if error.raw_os_error() == Some(libc::ECANCELED) => Ok(()),
        Err(error) => Err(io::Error::other(format!(
            "the kernel or the container does not let system calls be watched: {error}"
        ))),
        Ok(mut child) => child.wait().map(drop),
    }
}
