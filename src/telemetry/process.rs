//! Resource usage of this process, as reported by the operating system for each scrape.
//!
//! Linux only: elsewhere there is no `/proc`, the result is `None` and the series are absent, which is better than a zero
//! that looks like a measurement.

use std::fs;

use rustix::io::Errno;

/// Resource usage at one point in time, from `/proc/self`.
#[derive(Debug, Clone, PartialEq)]
pub struct ProcessUsage {
    /// User and system CPU time, in seconds.
    pub cpu: f64,
    /// Resident memory, in bytes.
    pub resident: u64,
    /// Virtual memory, in bytes.
    pub virtual_: u64,
    /// Number of threads.
    pub threads: u64,
    /// Start time of the process, in seconds since 1970.
    pub started: f64,
    /// Number of open descriptors, without the one that is open for counting.
    pub open_fds: Option<u64>,
    /// Soft limit of descriptors; none if there is no limit.
    pub max_fds: Option<u64>,
}

impl ProcessUsage {
    /// Reads the current values. Takes a few system calls and one step per open descriptor, so it is not for the request
    /// path.
    pub fn read() -> Option<Self> {
        let stat = fs::read_to_string("/proc/self/stat").ok()?;
        let boot = fs::read_to_string("/proc/stat").ok()?;
        let page = rustix::param::page_size() as u64;
        let tick = rustix::param::clock_ticks_per_second();
        let mut usage = parse(&stat, &boot, page, tick)?;
        usage.open_fds = fs::read_dir("/proc/self/fd")
            .ok()
            .map(|dir| (dir.count() as u64).saturating_sub(1));
        usage.max_fds = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        Some(usage)
    }
}

/// Resident memory of this process, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResidentMemory {
    /// All of it.
    pub total: u64,
    /// Heap and stacks. The rest is mostly the executable, whose pages the kernel drops when it needs room.
    pub anonymous: u64,
}

impl ResidentMemory {
    /// Reads proc_pid_statm(5), which is much cheaper than [`ProcessUsage::read`].
    pub fn read() -> Option<Self> {
        let statm = fs::read_to_string("/proc/self/statm").ok()?;
        let page = rustix::param::page_size() as u64;
        let mut pages = statm.split_ascii_whitespace().skip(1).map(str::parse::<u64>);
        let resident = pages.next()?.ok()?;
        let of_files = pages.next()?.ok()?;
        Some(Self {
            total: resident * page,
            anonymous: resident.saturating_sub(of_files) * page,
        })
    }
}

/// Number and limit of open descriptors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Descriptors {
    /// Number of open descriptors.
    pub open: u64,
    /// Soft limit of descriptors; none if there is no limit.
    pub max: Option<u64>,
}

impl Descriptors {
    /// Reads the current number. Since Linux 6.2 it is the size of `/proc/self/fd`; before, they are counted one by one.
    pub fn read() -> Option<Self> {
        let folder = "/proc/self/fd";
        let max = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        let open = match fs::metadata(folder).ok()?.len() {
            0 => match fs::read_dir(folder) {
                Ok(entries) => (entries.count() as u64).saturating_sub(1),
                // Counting needs a descriptor itself.
                Err(error) if Errno::from_io_error(&error) == Some(Errno::MFILE) => max?,
                Err(_) => return None,
            },
            known => known,
        };
        Some(Self { open, max })
    }

    /// Used share of the limit; 0 without a limit.
    pub fn share(&self) -> f32 {
        self.max.map_or(0.0, |max| self.open as f32 / max.max(1) as f32)
    }
}

/// Parses proc_pid_stat(5) and the line `btime` of proc_stat(5).
fn parse(stat: &str, boot: &str, page: u64, tick: u64) -> Option<ProcessUsage> {
    // Field 2 is the name of the program in parentheses and may contain both spaces and parentheses.
    let (_, rest) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
    // `rest` begins with field 3.
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    let boot = boot
        .lines()
        .find_map(|line| line.strip_prefix("btime "))?
        .trim()
        .parse::<u64>()
        .ok()?;
    let seconds = |ticks: u64| ticks as f64 / tick.max(1) as f64;
    Some(ProcessUsage {
        cpu: seconds(field(14)? + field(15)?),
        threads: field(20)?,
        started: boot as f64 + seconds(field(22)?),
        virtual_: field(23)?,
        resident: field(24)?.saturating_mul(page),
        open_fds: None,
        max_fds: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_name_with_spaces_and_parentheses_does_not_shift_the_fields() {
        let stat =
            "42 (a ) b) S 1 42 42 0 -1 4194560 1 2 3 4 150 50 7 8 20 0 9 0 1000 8192 3 18446744073709551615";
        let usage = parse(stat, "cpu 1\nbtime 1700000000\n", 4096, 100).unwrap();
        assert_eq!(usage.cpu, 2.0);
        assert_eq!(usage.threads, 9);
        assert_eq!(usage.started, 1_700_000_010.0);
        assert_eq!((usage.virtual_, usage.resident), (8192, 12288));
        assert_eq!(parse("nonsense", "", 4096, 100), None);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn this_process_has_memory_threads_and_descriptors() {
        let usage = ProcessUsage::read().unwrap();
        assert!(usage.resident > 0 && usage.virtual_ > usage.resident && usage.threads > 0);
        assert!(usage.open_fds > Some(0) && usage.started > 1.6e9);
        let memory = ResidentMemory::read().unwrap();
        assert!(memory.anonymous > 0 && memory.total > memory.anonymous);
        let descriptors = Descriptors::read().unwrap();
        assert!(descriptors.open > 0 && descriptors.share() < 1.0);
    }
}
