//! Limits of the process's control group: memory, and CPU time that was withheld.
//!
//! A group's own limit is rarely the only one, so the groups above it are read too, and the tightest limit counts. Both
//! versions of the interface are read; a machine without them has no limits, and nothing here is an error.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Folders of the control groups of this process, from its own group upwards.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cgroup {
    memory: Vec<(PathBuf, CgroupVersion)>,
    cpu: Vec<(PathBuf, CgroupVersion)>,
}

/// Memory of a control group with all its processes, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupMemory {
    /// The limit.
    pub limit: u64,
    /// The part of the limit that is unused, or holds caches that the kernel drops when it needs room.
    pub free: u64,
    /// Shared memory and files in a tmpfs.
    pub shared: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CgroupVersion {
    One,
    Two,
}

impl Cgroup {
    /// Finds the control groups of this process.
    pub fn find() -> Self {
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        Self::of(&own, Path::new("/sys/fs/cgroup"))
    }

    /// Finds the groups named by `own`, the content of proc_pid_cgroup(5).
    fn of(own: &str, root: &Path) -> Self {
        let mut found = Self::default();
        for line in own.lines() {
            let mut fields = line.splitn(3, ':').skip(1);
            let (Some(controllers), Some(path)) = (fields.next(), fields.next()) else {
                continue;
            };
            let up = |root: PathBuf| -> Vec<PathBuf> {
                let own = root.join(path.trim_start_matches('/'));
                let within: Vec<PathBuf> = own
                    .ancestors()
                    .take_while(|path| path.starts_with(&root))
                    .map(Path::to_path_buf)
                    .collect();
                // In a container, the path can be that of the host, and only the root exists.
                within.into_iter().filter(|path| path.is_dir()).collect()
            };
            let one = |controller: &str| {
                let folder = up(root.join(controllers));
                let folder = if folder.is_empty() {
                    up(root.join(controller))
                } else {
                    folder
                };
                folder.into_iter().map(|path| (path, CgroupVersion::One))
            };
            if controllers.is_empty() {
                for path in up(root.to_path_buf()) {
                    found.memory.push((path.clone(), CgroupVersion::Two));
                    found.cpu.push((path, CgroupVersion::Two));
                }
            } else if controllers.split(',').any(|name| name == "memory") {
                found.memory.extend(one("memory"));
            } else if controllers.split(',').any(|name| name == "cpu") {
                found.cpu.extend(one("cpu"));
            }
        }
        found
    }

    /// Memory of the group that has the least of it free, and so runs out first. None without a limit.
    ///
    /// Page cache is taken from the kernel's lists of file pages. The rows `file` and `cache` would include tmpfs and shared
    /// memory, which cannot be dropped.
    pub fn memory(&self) -> Option<GroupMemory> {
        let groups = self.memory.iter().filter_map(|(path, version)| {
            let (limit, used, shared, caches): (_, _, _, &[&str]) = match version {
                CgroupVersion::One => (
                    "memory.limit_in_bytes",
                    "memory.usage_in_bytes",
                    "total_shmem",
                    &["total_inactive_file", "total_active_file"],
                ),
                CgroupVersion::Two => (
                    "memory.max",
                    "memory.current",
                    "shmem",
                    &["inactive_file", "active_file", "slab_reclaimable"],
                ),
            };
            let limit = number(&path.join(limit)).filter(|limit| (1..UNLIMITED).contains(limit))?;
            let used = number(&path.join(used))?;
            let stat = fs::read_to_string(path.join("memory.stat")).unwrap_or_default();
            let droppable = rows(&stat, caches).unwrap_or(0);
            Some(GroupMemory {
                limit,
                free: limit.saturating_sub(used.saturating_sub(droppable)),
                shared: rows(&stat, &[shared]).unwrap_or(0),
            })
        });
        groups.min_by_key(|group| group.free)
    }

    /// Total time for which the CPU was withheld, summed over all CPUs, in the group with the longest time.
    pub fn throttled(&self) -> Option<Duration> {
        let times = self.cpu.iter().filter_map(|(path, version)| {
            let stat = fs::read_to_string(path.join("cpu.stat")).ok()?;
            match version {
                CgroupVersion::One => rows(&stat, &["throttled_time"]).map(Duration::from_nanos),
                CgroupVersion::Two => rows(&stat, &["throttled_usec"]).map(Duration::from_micros),
            }
        });
        times.max()
    }
}

fn number(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Sum of these rows of a table of names and numbers; none if it has none of them.
fn rows(table: &str, names: &[&str]) -> Option<u64> {
    let rows = table.lines().filter_map(|line| line.split_once(' '));
    rows.filter(|(name, _)| names.contains(name))
        .filter_map(|(_, value)| value.trim().parse().ok())
        .reduce(u64::saturating_add)
}

/// Lower bound of the values that mean "no limit" in version 1, where it is the largest page-aligned number.
const UNLIMITED: u64 = 1 << 62;

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, files: &[(&str, &str)]) {
        for (name, text) in files {
            let path = root.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
    }

    #[test]
    fn the_tightest_limit_of_version_2_counts_and_dropped_pages_do_not() {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("a/b/memory.max", "max\n"),
            ("a/b/memory.current", "100\n"),
            ("a/b/cpu.stat", "usage_usec 9\nthrottled_usec 10\n"),
            ("a/memory.max", "1000\n"),
            ("a/memory.current", "900\n"),
            ("a/memory.stat", "anon 5\ninactive_file 400\n"),
            ("a/cpu.stat", "throttled_usec 2500000\n"),
        ];
        write(root.path(), &files);
        let cgroup = Cgroup::of("0::/a/b\n", root.path());
        assert_eq!(cgroup.memory(), memory(1000, 500, 0));
        assert_eq!(cgroup.throttled(), Some(Duration::from_millis(2_500)));
    }

    #[expect(clippy::unnecessary_wraps, reason = "it is compared with an option")]
    fn memory(limit: u64, free: u64, shared: u64) -> Option<GroupMemory> {
        Some(GroupMemory { limit, free, shared })
    }

    #[test]
    fn of_nested_groups_the_one_with_the_fewest_free_bytes_counts() {
        // The outer group is the fuller one by share both times.
        for (outer, expected) in [("9500", memory(100, 80, 0)), ("9990", memory(10_000, 10, 0))] {
            let root = tempfile::tempdir().unwrap();
            let files = [
                ("a/b/memory.max", "100"),
                ("a/b/memory.current", "20"),
                ("a/memory.max", "10000"),
                ("a/memory.current", outer),
            ];
            write(root.path(), &files);
            assert_eq!(Cgroup::of("0::/a/b\n", root.path()).memory(), expected);
        }
    }

    #[test]
    fn version_1_is_read_too() {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("memory/x/memory.limit_in_bytes", "200\n"),
            ("memory/x/memory.usage_in_bytes", "50\n"),
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/memory.usage_in_bytes", "50\n"),
            ("cpu,cpuacct/x/cpu.stat", "nr_periods 1\nthrottled_time 7000\n"),
        ];
        write(root.path(), &files);
        let own = "4:memory:/x\n3:cpu,cpuacct:/x\n1:name=systemd:/x\n";
        let cgroup = Cgroup::of(own, root.path());
        assert_eq!(cgroup.memory(), memory(200, 150, 0));
        assert_eq!(cgroup.throttled(), Some(Duration::from_micros(7)));
    }

    #[test]
    fn page_cache_is_not_in_use_but_tmpfs_is() {
        let root = tempfile::tempdir().unwrap();
        let two = "anon 100\nfile 850\nshmem 150\ninactive_file 50\nactive_file 650\nslab_reclaimable 50\n";
        let one = "total_rss 100\ntotal_cache 900\ntotal_shmem 150\ntotal_inactive_file 50\ntotal_active_file 700\n";
        let files = [
            ("memory.max", "1000\n"),
            ("memory.current", "1000\n"),
            ("memory.stat", two),
            ("memory/memory.limit_in_bytes", "1000\n"),
            ("memory/memory.usage_in_bytes", "1000\n"),
            ("memory/memory.stat", one),
        ];
        write(root.path(), &files);
        for own in ["0::/\n", "4:memory:/\n"] {
            assert_eq!(
                Cgroup::of(own, root.path()).memory(),
                memory(1000, 750, 150),
                "{own}"
            );
        }
    }

    #[test]
    fn where_there_is_none_there_is_no_limit() {
        let root = tempfile::tempdir().unwrap();
        for own in ["", "nonsense", "0::/gone\n"] {
            let cgroup = Cgroup::of(own, root.path());
            assert_eq!((cgroup.memory(), cgroup.throttled()), (None, None), "{own:?}");
        }
    }
}
