//! Sets up two kinds of faults before a node starts. The disk of the `power-cut` crate controls syncs, space and power
//! cuts. libfaketime, a library that is loaded with `LD_PRELOAD`, changes the node's clocks.

use anyhow::{Context, Result, bail};
use power_cut::Cut;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Where distributions install libfaketime.
const FAKETIME_FOLDERS: [&str; 4] = [
    "/usr/lib/x86_64-linux-gnu/faketime",
    "/usr/lib/aarch64-linux-gnu/faketime",
    "/usr/lib/faketime",
    "/usr/local/lib/faketime",
];

/// The folder beside the data directory in which the disk keeps what is durable.
const KEPT: &str = "kept";

pub fn find_faketime() -> Result<PathBuf> {
    let mut libraries = FAKETIME_FOLDERS
        .iter()
        .map(|folder| Path::new(folder).join("libfaketimeMT.so.1"));
    let missing = "libfaketime is not installed (Debian: apt-get install libfaketime)";
    let found = libraries.find(|library| library.is_file());
    found.context(missing)
}

#[derive(Debug, Default)]
pub struct Preload {
    cut: Option<Cut>,
    keeps_names: bool,
    /// The path of libfaketime, and the file from which it reads the offset of the wall clock.
    faketime: Option<(PathBuf, PathBuf)>,
    /// How fast the clocks run after the next start, compared with real time. `None` is real time.
    pub clock_rate: Option<f64>,
}

impl Preload {
    /// Prepares the files of a node beside its data directory.
    pub fn new(data: &Path, with_disk: bool, with_faketime: bool) -> Result<Self> {
        let sibling = |name: &str| data.with_file_name(name);
        let mut preload = Preload::default();
        if with_disk {
            let cut = Cut::begin(data, sibling(KEPT));
            preload.cut = Some(cut?);
        }
        if with_faketime {
            let file = sibling("faketime");
            std::fs::write(&file, "+0")?;
            preload.faketime = Some((find_faketime()?, file));
        }
        Ok(preload)
    }

    pub fn keeping_names(self) -> Self {
        Preload {
            cut: self.cut.map(Cut::keeping_names),
            keeps_names: true,
            ..self
        }
    }

    /// Counts the present content of the data directory as durable. Call this after the data of a stopped node was
    /// replaced. Otherwise the next power cut would bring back the data from before.
    pub fn accept_data(&mut self, data: &Path) -> Result<()> {
        if self.cut.is_some() {
            let kept = data.with_file_name(KEPT);
            std::fs::remove_dir_all(&kept).with_context(|| kept.display().to_string())?;
            let cut = Cut::begin(data, kept)?;
            self.cut = Some(if self.keeps_names {
                cut.keeping_names()
            } else {
                cut
            });
        }
        Ok(())
    }

    /// Sets the environment of the command that starts the node.
    pub fn prepare(&self, command: &mut Command) {
        if let Some((library, file)) = &self.faketime {
            command.env("LD_PRELOAD", library).env("NO_FAKE_STAT", "1");
            match self.clock_rate {
                // Only the wall clock gets an offset, because monotonic clocks never jump.
                None => command
                    .env("FAKETIME_TIMESTAMP_FILE", file)
                    .env("FAKETIME_CACHE_DURATION", "1")
                    .env("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
                // All clocks run at this rate from the start of the process. A later change would be a jump, and
                // monotonic clocks do not jump.
                Some(rate) => command.env("FAKETIME", format!("+0 x{rate:.4}")),
            };
        }
        if let Some(cut) = &self.cut {
            cut.env_for(command);
        }
    }

    /// Sets the offset of the node's wall clock, in seconds.
    pub fn set_clock_offset(&self, seconds: i64) -> Result<()> {
        let (_, file) = self
            .faketime
            .as_ref()
            .context("libfaketime was not loaded")?;
        Ok(std::fs::write(file, format!("{seconds:+}"))?)
    }

    /// Checks that libfaketime can change the clocks of a process. It cannot for static programs or for Go programs.
    pub fn check_clocks(&self, pid: u32) -> Result<()> {
        let process = PathBuf::from(format!("/proc/{pid}"));
        let read = |name: &str| {
            let file = process.join(name);
            std::fs::read(&file).with_context(|| file.display().to_string())
        };
        let path = std::fs::read_link(process.join("exe")).unwrap_or_default();
        let program = path.file_name().unwrap_or_default().to_string_lossy();
        let contains =
            |text: &[u8], part: &[u8]| text.windows(part.len()).any(|window| window == part);
        if !contains(&read("maps")?, b"libfaketime") {
            let why = "it is statically linked";
            bail!("libfaketime cannot be loaded into {program}: {why}");
        }
        // A Go program has an ELF note with its build id near the beginning of the file.
        let mut beginning = Vec::new();
        let exe = std::fs::File::open(process.join("exe"));
        let read = exe.and_then(|exe| exe.take(64 << 10).read_to_end(&mut beginning));
        read.with_context(|| format!("{program} cannot be read"))?;
        if contains(&beginning, b"\x04\0\0\0Go\0\0") {
            let why = "whose clocks libfaketime cannot change";
            bail!("{program} is a Go program, {why}");
        }
        Ok(())
    }

    /// Removes the shared memory of libfaketime after a process was killed. Otherwise the next process with the same id
    /// would use the faked time of the killed process.
    pub fn clean_up(&self, pid: u32) {
        if self.faketime.is_some() {
            for name in ["faketime_shm", "sem.faketime_sem"] {
                // If the process was not killed, it has removed the file itself.
                let _ = std::fs::remove_file(format!("/dev/shm/{name}_{pid}"));
            }
        }
    }

    /// The node's disk, which can fail and lose power.
    pub fn disk(&self) -> Result<&Cut> {
        let cut = self.cut.as_ref();
        cut.context("the node has no disk that can fail")
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    /// Returns the kernel's uptime in seconds, which libfaketime does not change.
    fn uptime_s() -> f64 {
        let text = std::fs::read_to_string("/proc/uptime").unwrap();
        let seconds = text.split_whitespace().next().unwrap();
        seconds.parse().unwrap()
    }

    /// Reads the monotonic clock and the uptime. Reads again if this thread was interrupted between them.
    fn read_both_clocks() -> (Instant, f64) {
        loop {
            let (before, now) = (uptime_s(), Instant::now());
            if uptime_s() == before {
                return (now, before);
            }
        }
    }

    #[test]
    #[ignore = "it is the process that the next test starts"]
    fn monotonic_clock_rate_is_measured() {
        let (began, real) = read_both_clocks();
        while uptime_s() - real < 0.5 {
            std::thread::sleep(Duration::from_millis(10));
        }
        let (ended, real_end) = read_both_clocks();
        let rate = (ended - began).as_secs_f64() / (real_end - real);
        println!("runs at {rate}");
    }

    #[test]
    fn clock_rate_applies_to_the_next_start() {
        find_faketime().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let mut preload = Preload::new(&folder.path().join("data"), false, true).unwrap();
        let run = |preload: &Preload| {
            let mut command = Command::new(std::env::current_exe().unwrap());
            command.args(["--ignored", "--nocapture", "rate_is_measured"]);
            preload.prepare(&mut command);
            let output = command.output().unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            let (_, rate) = text.split_once("runs at ").expect(&text);
            rate.lines().next().unwrap().parse::<f64>().unwrap()
        };
        // Allow an error of 10%: the uptime counts in steps of 0.01 s, and the measurement takes only 0.5 s.
        let ran_at = |rate: f64, wanted: f64| assert!((rate / wanted - 1.0).abs() < 0.1, "{rate}");
        preload.clock_rate = Some(2.0);
        ran_at(run(&preload), 2.0);
        preload.clock_rate = Some(0.5);
        ran_at(run(&preload), 0.5);
        preload.clock_rate = None;
        ran_at(run(&preload), 1.0);
    }

    #[test]
    fn accept_data_makes_replaced_data_durable() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        let mut preload = Preload::new(&data, true, false).unwrap();
        std::fs::write(data.join("restored"), "x").unwrap();
        preload.accept_data(&data).unwrap();
        // A sync waits for the disk, so the process cannot end before the disk knows of it. This one syncs no data.
        let mut node = Command::new("sync");
        node.arg(folder.path());
        preload.prepare(&mut node);
        assert!(node.status().unwrap().success());
        preload.disk().unwrap().apply().unwrap();
        assert!(data.join("restored").exists());
    }

    #[test]
    fn power_cut_and_wrong_clocks_work_together() {
        find_faketime().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        std::fs::create_dir(&data).unwrap();
        let mut preload = Preload::new(&data, true, true).unwrap();
        // Run with a fast clock, then with the real clock. The second sync must still count as the later sync.
        for (rate, words) in [(Some(3.0), "one"), (None, "two")] {
            preload.clock_rate = rate;
            let script = format!(
                "mkdir -p d; echo {words} > d/{words}.new; sync d/{words}.new; sleep 0.3; \
                 mv d/{words}.new d/f; sync d; sync ."
            );
            let mut command = Command::new("sh");
            command.args(["-c", &script]).current_dir(&data);
            preload.prepare(&mut command);
            assert!(command.status().unwrap().success());
        }
        let report = preload.disk().unwrap().apply().unwrap();
        assert!(report.changes.is_empty(), "{report}");
        assert_eq!(std::fs::read(data.join("d/f")).unwrap(), b"two\n");
    }
}
