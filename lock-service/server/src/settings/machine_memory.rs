//! Finds out how much memory this process can use before the kernel kills or throttles it.

use std::io::{self, ErrorKind};
use std::path::Path;

/// The memory of the machine, or the smallest limit of this process's cgroups if that is less.
pub fn available_bytes() -> io::Result<u64> {
    let machine = nix::sys::sysinfo::sysinfo()?.ram_total();
    let cgroups = read_if_present(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let limit = cgroup_limit(&cgroups, Path::new("/sys/fs/cgroup"));
    Ok(limit.map_or(machine, |limit| limit.min(machine)))
}

/// `cgroups` has lines of the form `NUMBER:CONTROLLERS:PATH`. The limits of all parents apply, too. In a container,
/// `mount` may show only the container's own cgroup, so that the path does not exist and the limit is at the top.
fn cgroup_limit(cgroups: &str, mount: &Path) -> Option<u64> {
    let mut files = Vec::new();
    for line in cgroups.lines() {
        let (top, names, path) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", path] => (mount.to_owned(), &["memory.max", "memory.high"][..], path),
            [_, controllers, path] if controllers.split(',').any(|it| it == "memory") => {
                (mount.join("memory"), &["memory.limit_in_bytes"][..], path)
            }
            _ => continue,
        };
        for cgroup in Path::new(path.trim_start_matches('/')).ancestors() {
            files.extend(names.iter().map(|name| top.join(cgroup).join(name)));
        }
    }
    // Without a limit, a file says `max`.
    let limit = |file: &Path| read_if_present(file)?.trim().parse().ok();
    files.iter().filter_map(|file| limit(file)).min()
}

fn read_if_present(file: &Path) -> Option<String> {
    match std::fs::read_to_string(file) {
        Ok(text) => Some(text),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(
                "cannot read {}: {error}. If a cgroup limits this node's memory, set --memory-limit",
                file.display()
            );
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(cgroups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let mount = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let file = mount.path().join(name);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, format!("{text}\n")).unwrap();
        }
        cgroup_limit(cgroups, mount.path())
    }

    #[test]
    fn container_has_its_limit_at_the_top() {
        assert_eq!(limit("0::/\n", &[("memory.max", "700")]), Some(700));
        let version_1 = "5:cpu,cpuacct:/docker/a\n4:memory:/docker/a\n0::/\n";
        let files = [("memory/memory.limit_in_bytes", "700")];
        assert_eq!(limit(version_1, &files), Some(700));
    }

    #[test]
    fn service_has_the_smallest_limit_of_itself_and_its_slices() {
        let cgroups = "0::/system.slice/a:b.service\n";
        let mut files = vec![
            ("system.slice/a:b.service/memory.max", "max"),
            ("system.slice/other.service/memory.max", "1"),
        ];
        assert_eq!(limit(cgroups, &files), None);
        files.push(("system.slice/memory.max", "900"));
        assert_eq!(limit(cgroups, &files), Some(900));
        files.push(("system.slice/a:b.service/memory.high", "800"));
        assert_eq!(limit(cgroups, &files), Some(800));
    }
}
