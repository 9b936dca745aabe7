//! Tests what survives a power cut, with real processes.

#![allow(clippy::unwrap_used, reason = "a test may crash: that is how it fails")]
#![allow(unsafe_code, reason = "only a system call maps a file")]

use power_cut::{Cut, Error, Fsync, Report, Tear};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// `printf TEXT | at FILE OFFSET` overwrites a part of a file.
const AT: &str = r#"at() { dd of="$1" seek="$2" oflag=seek_bytes conv=notrunc status=none; }"#;

/// A directory in which programs work until its power is cut.
struct Machine {
    folder: TempDir,
    cut: Cut,
}

impl Machine {
    fn boot() -> Machine {
        Machine::boot_with(Fsync::Honest)
    }

    fn boot_with(fsync: Fsync) -> Machine {
        let folder = tempfile::tempdir().unwrap();
        let cut = Cut::begin(folder.path().join("data"), folder.path().join("kept"));
        Machine {
            folder,
            cut: cut.unwrap().with_fsync(fsync),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join("data").join(name)
    }

    /// Builds a command that runs in the directory and is watched.
    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        self.cut.env_for(&mut command);
        command.current_dir(self.cut.directory());
        command
    }

    /// Runs a shell script, and returns whether all its commands succeeded.
    fn succeeds(&self, script: &str) -> bool {
        let script = format!("{AT}\n{script}");
        let status = self.command("sh").args(["-euc", &script]).status();
        status.unwrap().success()
    }

    fn run(&self, script: &str) {
        assert!(self.succeeds(script), "{script}");
    }

    fn cut_power(&self) -> Report {
        self.cut.apply().unwrap()
    }

    /// The content of a file, or `-` if it is not there.
    fn content(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or("-".to_owned())
    }

    /// Starts [`storm`] in a folder.
    fn storm(&self, folder: &str, threads: u64, rounds: u64) -> Child {
        let tests = std::env::current_exe().unwrap();
        self.command(tests.to_str().unwrap())
            .args(["storm", "--exact", "--ignored"])
            .env("STORM", format!("{folder} {threads} {rounds}"))
            .stdout(Stdio::null())
            .spawn()
            .unwrap()
    }
}

/// Runs several threads. Each thread repeatedly appends 100 bytes to its own file, and syncs the file.
#[test]
#[ignore = "it is the program that other tests start"]
fn storm() {
    let Ok(words) = std::env::var("STORM") else {
        return;
    };
    let [folder, threads, rounds] = words.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{words}");
    };
    let rounds: u64 = rounds.parse().unwrap();
    std::thread::scope(|scope| {
        for thread in 0..threads.parse::<u64>().unwrap() {
            scope.spawn(move || {
                let mut file = File::create(format!("{folder}/{thread}")).unwrap();
                for round in 0..rounds {
                    file.write_all(&[b'a' + (round % 26) as u8; 100]).unwrap();
                    file.write_all_at(&[b'A' + (round % 26) as u8; 10], 0)
                        .unwrap();
                    file.sync_data().unwrap();
                }
            });
        }
    });
    File::open(folder).unwrap().sync_all().unwrap();
}

#[test]
fn torn_cut_keeps_the_first_unsynced_bytes() {
    let append = "printf 12 > file; sync file .; printf abcd >> file";
    // A sector that overwrites synced bytes is written completely or not at all.
    let overwrite = "yes A | tr -d '\\n' | head -c 1536 > file; sync file .; \
                     { yes B | tr -d '\\n' | head -c 1536; printf CCCC; } | at file 0";
    let (old, new) = ("A".repeat(512), "B".repeat(512));
    for (script, unsynced_bytes, kept_bytes, zeroed_bytes, expected) in [
        (append, 4, 0, 0, "12".to_owned()),
        (append, 4, 2, 0, "12ab".to_owned()),
        (append, 4, 3, 2, "12a\0\0".to_owned()),
        (append, 4, 99, 0, "12abcd".to_owned()),
        (overwrite, 1_540, 0, 0, old.repeat(3)),
        (overwrite, 1_540, 1_000, 0, format!("{new}{old}{old}")),
        (overwrite, 1_540, 1_030, 0, format!("{new}{new}{old}")),
        (overwrite, 1_540, 1_030, 30, format!("{new}{old}{old}")),
        (overwrite, 1_540, 1_538, 1, format!("{new}{new}{new}C\0")),
        (overwrite, 1_540, 9_999, 0, format!("{new}{new}{new}CCCC")),
    ] {
        let machine = Machine::boot();
        machine.run(script);
        let tear = Tear {
            kept_bytes,
            zeroed_bytes,
        };
        let cut = machine.cut.apply_torn(|unsynced| {
            assert_eq!(unsynced, unsynced_bytes);
            tear
        });
        cut.unwrap();
        assert_eq!(machine.content("file"), expected);
    }
}

#[test]
fn torn_cut_can_keep_a_new_file_and_lose_an_older_one() {
    let machine = Machine::boot();
    machine.run("printf 1 > moved; printf 1 > replaced; sync moved replaced .");
    machine.run("printf A > older; printf BB > newer");
    machine.run("printf CC >> moved; mv moved renamed; printf DD > other; mv other replaced");
    let cut = machine.cut.apply_torn(|unsynced| Tear {
        kept_bytes: unsynced - 1,
        zeroed_bytes: 0,
    });
    cut.unwrap();
    let names = ["older", "newer", "moved", "renamed", "replaced"];
    assert_eq!(
        names.map(|name| machine.content(name)),
        ["-", "B", "1C", "-", "1"]
    );
}

/// Test cases for what survives a cut. A plain line is a script that runs in its own process. A line with `=` cuts the
/// power and lists files with their expected content, or `-` if gone. A script after `+` must succeed after the cut.
const SURVIVORS: &str = "\
# What was synced stays, and what was appended since goes.
printf AAAA > log; sync -d log; sync .; printf BB >> log
= log AAAA
printf AAAA > log; sync; printf BB >> log
= log AAAA
# A file whose name was never synced vanishes, and one of which only the name was synced is empty.
printf AAAA > new; sync new
= new -
printf AAAA > new; sync .
= new
# An overwrite in place is put back unless it was synced, also one at the position of a descriptor, here 1.
printf AAAABBBB > mark; sync mark .; printf CCCC | at mark 0; sync -d mark
printf DDDD | at mark 4; printf EE | at mark 5
{ dd bs=1 count=1 of=/dev/null status=none; printf F >&0; } <>mark
= mark CCCCBBBB
# So is a truncation.
printf AAAABBBB > log; sync log .; truncate -s 2 log; printf C >> log; printf D | at log 5
= log AAAABBBB
printf AAAABBBB > log; sync log .; : > log; printf C >> log
= log AAAABBBB
printf AAAABBBB > log; sync log .; truncate -s 2 log; sync log; : > log
= log AA
# A rename and an unlink are undone unless the directory was synced.
printf old > a; sync a .; printf newer > b; sync b; mv b a
= a old, b -
printf old > a; sync a .; printf newer > b; sync b; mv b a; sync .
= a newer, b -
printf AAAA > a; printf BBBB > b; sync a b .; rm a; sync .; rm b
= a -, b BBBB
# Files vanish with their directory if its name was never synced, and without its entries.
mkdir db; printf AAAA > db/wal; sync db/wal db
= db/wal -
mkdir db; printf AAAA > db/wal; sync db/wal .
= db/wal -
+ printf BB > db/new
# A renamed directory keeps what was synced in it.
mkdir tmp; printf AAAA > tmp/file; sync tmp/file tmp; mv tmp final; ln -s final/file link; sync .
= final/file AAAA, link AAAA
# On most file systems, the last directory gets the inode number of one that is gone.
for n in $(seq 10); do mkdir d; printf AAAA > d/f; sync d/f d .; rm -r d; done; mkdir d; sync .
= d/f -
# What a later process syncs is durable, and what an earlier one left unsynced is lost.
printf AAAABBBB > log; sync log .; printf CC | at log 0
printf D >> log; printf EE | at log 4; printf F > new; sync new .
= log AAAABBBB, new F
# A synchronous write is durable, and saves only itself.
printf AAAA | dd of=log oflag=dsync status=none; sync .
printf BBBB | dd of=log oflag=sync,append conv=notrunc status=none
printf CC >> log; printf D | at log 0; printf E | at log 5
printf F | dd of=log oflag=dsync,seek_bytes seek=1 conv=notrunc status=none
= log AFAABBBB
printf AA > log; sync log .; printf BB >> log
printf CC | dd of=log oflag=dsync,append conv=notrunc status=none
= log AA\0\0CC
# Large ranges are put back, too.
seq 500000 > big; sync big .; printf X > big
= gone -
+ seq 500000 | cmp - big
";

#[test]
fn cut_keeps_only_synced_data() {
    let mut scripts = Vec::new();
    let mut machine = Machine::boot();
    for line in SURVIVORS.lines().filter(|line| !line.starts_with('#')) {
        if let Some(script) = line.strip_prefix("+ ") {
            machine.run(script);
            continue;
        }
        let Some(left) = line.strip_prefix("= ") else {
            scripts.push(line);
            continue;
        };
        machine = Machine::boot();
        scripts.iter().for_each(|script| machine.run(script));
        let before: Vec<_> = left
            .split(", ")
            .map(|file| file.split(' ').next().unwrap())
            .map(|name| machine.content(name))
            .collect();
        let report = machine.cut_power();
        assert_eq!(report.processes, scripts.len() as u64);
        for (expected, before) in left.split(", ").zip(before) {
            let (name, content) = expected.split_once(' ').unwrap_or((expected, ""));
            let after = machine.content(name);
            assert_eq!(after, content, "{scripts:?}");
            let is_reported = report.changes.contains(&PathBuf::from(name));
            assert_eq!(is_reported, before != after, "{scripts:?}: {report}");
        }
        scripts.clear();
    }
}

#[test]
fn full_disk_refuses_writes() {
    let machine = Machine::boot();
    machine.run("printf AAAA > log; sync log .");
    machine.cut.set_full(true);
    for writing in [
        "printf BB >> log",
        "printf BB | at log 2",
        "printf BB > new",
        "fallocate -l 4096 log",
    ] {
        assert!(!machine.succeeds(writing), "{writing}");
    }
    machine.run("truncate -s 3 log; sync -d log; printf DD > ../outside");
    assert_eq!(machine.content("log"), "AAA", "nothing was written");
    assert_eq!(machine.cut.refused_writes(), 4);
    machine.cut.set_full(false);
    machine.run("printf EE >> log; sync -d log; fallocate -n -l 4096 log");
    machine.cut_power();
    assert_eq!(machine.content("log"), "AAAEE");
}

#[test]
fn keeping_names_saves_names_of_synced_files() {
    let mut machine = Machine::boot();
    machine.cut = machine.cut.keeping_names();
    machine.run("mkdir -p db/wal.tmp; printf AAAA > db/wal.tmp/0; sync -d db/wal.tmp/0");
    machine.run("printf BB > db/new; mv db/wal.tmp db/wal; sync db");
    machine.run("printf CC > db/lost; printf old > current; sync current");
    machine.run("printf newer > next; sync next; mv next current");
    machine.cut_power();
    assert_eq!(machine.content("db/wal/0"), "AAAA");
    assert_eq!(machine.content("db/new"), "");
    assert_eq!(machine.content("db/lost"), "-");
    // A rename must be synced.
    assert_eq!(machine.content("current"), "old");
}

#[test]
fn cut_keeps_what_was_there_before_the_start() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    fs::create_dir_all(data.join("deep")).unwrap();
    fs::write(data.join("deep/old"), "AAAA").unwrap();
    let cut = Cut::begin(&data, folder.path().join("kept")).unwrap();
    let machine = Machine { folder, cut };
    machine.run("printf BB >> deep/old; printf X | at deep/old 0");
    machine.cut_power();
    assert_eq!(machine.content("deep/old"), "AAAA");
}

#[test]
fn reused_inode_number_inherits_nothing() {
    let machine = Machine::boot();
    machine.run("for n in $(seq 20); do printf AAAA > f; sync f .; rm f; sync .; done");
    // On most file systems, this file gets the inode number of the file that was removed last.
    machine.run("printf BBBBBBBB > fresh; sync .");
    let kept = fs::read_dir(machine.folder.path().join("kept")).unwrap();
    assert_eq!(kept.count(), 1, "files that are gone for good are not kept");
    machine.cut_power();
    assert_eq!(machine.content("fresh"), "", "it was never synced");
}

#[test]
fn lying_sync_loses_what_it_acknowledged() {
    let machine = Machine::boot_with(Fsync::Lie);
    machine.run("printf AAAA > log; sync log .");
    let report = machine.cut_power();
    assert_eq!(machine.content("log"), "-");
    assert_eq!((report.syncs, report.lied_syncs), (0, 2));
}

#[test]
fn failed_sync_loses_data_for_good() {
    let machine = Machine::boot_with(Fsync::FailAfter(2));
    machine.run("printf AAAA > log; sync log .; printf BB >> log");
    assert!(!machine.succeeds("sync log"));
    machine.cut.set_fsync(Fsync::Honest);
    machine.run("sync log; printf CC > other; sync other .");
    let report = machine.cut_power();
    assert_eq!(machine.content("log"), "AAAA", "as after a real EIO");
    assert_eq!(machine.content("other"), "CC", "it is not affected");
    assert_eq!(report.failed_syncs, 1);
}

#[test]
fn cut_repairs_a_broken_disk() {
    let machine = Machine::boot();
    machine.run("printf AAAA > log; sync log");
    machine.cut.set_fsync(Fsync::FailAfter(0));
    machine.cut.set_full(true);
    for using in ["sync log", "sync .", "printf AAAA > new"] {
        assert!(!machine.succeeds(using), "{using}");
    }
    machine.cut_power();
    machine.run("printf AAAA > log; sync log");
}

#[test]
fn cut_keeps_what_many_threads_synced() {
    let machine = Machine::boot();
    machine.run("mkdir files; sync .");
    assert!(machine.storm("files", 8, 50).wait().unwrap().success());
    machine.run("printf X >> files/0");
    let report = machine.cut_power();
    for thread in 0..8 {
        let content = machine.content(&format!("files/{thread}"));
        let mut expected: Vec<u8> = (0..50).flat_map(|n| [b'a' + n % 26; 100]).collect();
        expected[..10].fill(b'A' + 49 % 26);
        assert!(content.as_bytes() == expected, "file {thread}");
    }
    assert_eq!(report.changes.len(), 1, "{report}");
}

#[test]
fn cut_after_a_kill_leaves_each_file_at_a_sync() {
    let machine = Machine::boot();
    machine.run("mkdir files; touch files/0 files/1 files/2 files/3; sync files .");
    let mut child = machine.storm("files", 4, 100_000);
    let metadata = |n| fs::metadata(machine.path(&format!("files/{n}"))).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while (0..4).any(|n| metadata(n).len() <= 5_000) {
        assert!(Instant::now() < deadline, "too slow to be killed amid it");
        std::thread::sleep(Duration::from_millis(1));
    }
    child.kill().unwrap();
    child.wait().unwrap();
    let report = machine.cut_power();
    assert!(report.syncs > 100, "{report}");
    for thread in 0..4 {
        let content = machine.content(&format!("files/{thread}"));
        let (content, rounds) = (content.as_bytes(), content.len() / 100);
        assert!(
            rounds > 0 && content.len().is_multiple_of(100),
            "a cut between two syncs"
        );
        let mark = b'A' + ((rounds - 1) % 26) as u8;
        assert_eq!(content[..10], [mark; 10], "file {thread}, {rounds} rounds");
    }
}

#[test]
fn cut_is_refused_while_a_process_runs() {
    let machine = Machine::boot();
    assert!(matches!(machine.cut.apply(), Err(Error::NeverLoaded(_))));
    let mut shell = machine.command("sh");
    shell.args(["-c", "printf AAAA > log; echo written; exec sleep 60"]);
    let mut running = shell.stdout(Stdio::piped()).spawn().unwrap();
    let mut said = String::new();
    let mut output = BufReader::new(running.stdout.take().unwrap());
    output.read_line(&mut said).unwrap();
    let refused = machine.cut.apply();
    running.kill().unwrap();
    running.wait().unwrap();
    assert!(matches!(refused, Err(Error::StillRunning(_))));
    assert_eq!(machine.content("log"), "AAAA", "untouched");
    machine.cut_power();
}

#[test]
fn synchronous_write_fails_on_a_failing_disk() {
    let machine = Machine::boot_with(Fsync::FailAfter(0));
    assert!(!machine.succeeds("printf AAAA | dd of=log oflag=dsync status=none"));
    assert_eq!(machine.cut.disturbed_syncs(), 1);
}

/// For each word in the variable `MAP`, writes a letter into a mapped file, and syncs the file as the word says.
#[test]
#[ignore = "it is the program that another test starts"]
fn map() {
    let Ok(words) = std::env::var("MAP") else {
        return;
    };
    let file = File::options().read(true).write(true).open("log").unwrap();
    let (protection, shared) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_SHARED);
    let descriptor = std::os::fd::AsRawFd::as_raw_fd(&file);
    // SAFETY: the kernel chooses the address.
    let mapped = unsafe { libc::mmap(std::ptr::null_mut(), 4, protection, shared, descriptor, 0) };
    assert_ne!(mapped, libc::MAP_FAILED);
    for (at, word) in words.split(' ').enumerate() {
        // SAFETY: the file has four bytes.
        unsafe { mapped.cast::<u8>().add(at).write_volatile(b'B') };
        let flags = match word {
            "sync" => libc::MS_SYNC,
            "async" => libc::MS_ASYNC,
            _ => continue,
        };
        // SAFETY: this was mapped.
        assert_eq!(unsafe { libc::msync(mapped, 4, flags) }, 0);
    }
}

#[test]
fn cut_loses_unsynced_mapped_writes() {
    for (words, expected) in [
        ("nothing nothing", "AAAA"),
        ("nothing async", "AAAA"),
        ("sync nothing", "BAAA"),
        ("nothing sync nothing", "BBAA"),
    ] {
        let machine = Machine::boot();
        machine.run("printf AAAA > log; sync log .");
        let tests = std::env::current_exe().unwrap();
        let mut command = machine.command(tests.to_str().unwrap());
        command.args(["map", "--exact", "--ignored"]);
        let status = command.env("MAP", words).stdout(Stdio::null()).status();
        assert!(status.unwrap().success());
        let report = machine.cut_power();
        assert_eq!(machine.content("log"), expected, "{words}");
        assert!(report.lost_bytes > 0, "{words}: {report}");
    }
}

#[test]
fn cut_refuses_mappings_that_mprotect_made_writable() {
    for is_writable in [false, true] {
        let machine = Machine::boot();
        machine.run("printf AAAA > log; sync log .");
        let mut options = File::options();
        options.read(true).write(true);
        let file = options.open(machine.path("log")).unwrap();
        let descriptor = std::os::fd::AsRawFd::as_raw_fd(&file);
        let (nowhere, shared) = (std::ptr::null_mut(), libc::MAP_SHARED);
        // SAFETY: the kernel chooses the address.
        let mapped = unsafe { libc::mmap(nowhere, 4, libc::PROT_READ, shared, descriptor, 0) };
        assert_ne!(mapped, libc::MAP_FAILED);
        if is_writable {
            // SAFETY: this was mapped.
            assert_eq!(unsafe { libc::mprotect(mapped, 4, libc::PROT_WRITE) }, 0);
        }
        machine.cut.check_mappings(std::process::id());
        let gave_up = matches!(machine.cut.apply(), Err(Error::GaveUp(_)));
        assert_eq!(gave_up, is_writable);
    }
}

#[test]
fn begin_refuses_a_folder_within_the_directory() {
    let folder = tempfile::tempdir().unwrap();
    let refusal = Cut::begin(folder.path(), folder.path().join("kept"));
    assert!(matches!(refusal, Err(Error::Misplaced { .. })));
}

#[test]
fn watch_ignores_files_outside_the_directory() {
    let machine = Machine::boot_with(Fsync::Lie);
    machine.run("printf AAAA > ../outside; sync ../outside");
    assert_eq!(machine.cut_power().lied_syncs, 0);
}

#[test]
fn hanging_sync_returns_when_the_disk_works_again() {
    let machine = Machine::boot_with(Fsync::Hang);
    let mut command = machine.command("sh");
    let mut program = command
        .args(["-ec", "echo one >f; sync f ."])
        .spawn()
        .unwrap();
    let deadline = Instant::now() + Duration::from_secs(20);
    while machine.cut.disturbed_syncs() == 0 {
        assert!(Instant::now() < deadline, "no sync began");
        std::thread::sleep(Duration::from_millis(5));
    }
    std::thread::sleep(Duration::from_millis(200));
    assert!(program.try_wait().unwrap().is_none(), "the sync returned");
    machine.cut.set_fsync(Fsync::Honest);
    assert!(program.wait().unwrap().success());
    machine.cut_power();
    assert_eq!(machine.content("f"), "one\n");
}
