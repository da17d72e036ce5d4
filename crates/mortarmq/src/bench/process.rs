//! CPU time and peak memory of a process, read from `/proc`.

use std::time::Duration;

/// The resources that a process has used since it started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Usage {
    /// User plus system CPU time.
    pub(crate) cpu: Duration,
    /// Peak resident memory in bytes, since [`Usage::forget_peak`] or else since the process started.
    pub(crate) peak_bytes: u64,
}

impl Usage {
    /// Reads a process's usage. Returns `None` if the process or `/proc` does not exist.
    pub(crate) fn of(pid: u32) -> Option<Self> {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let ticks_per_s = rustix::param::clock_ticks_per_second();
        let cpu_ms = cpu_ticks(&stat)?.checked_mul(1000)? / ticks_per_s.max(1);
        Some(Self { cpu: Duration::from_millis(cpu_ms), peak_bytes: kib(&status, "VmHWM:")? * 1024 })
    }

    /// Reads a process's current resident memory, in bytes.
    pub(crate) fn resident_bytes(pid: u32) -> Option<u64> {
        Some(kib(&std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?, "VmRSS:")? * 1024)
    }
}

impl Usage {
    /// Resets a process's peak memory to its current usage. If the system does not allow that, the peak covers all phases so far.
    ///
    /// # Source
    /// proc_pid_clear_refs(5): 5 resets the peak of the resident set.
    pub(crate) fn forget_peak(pid: u32) {
        let _ = std::fs::write(format!("/proc/{pid}/clear_refs"), "5");
    }
}

impl std::ops::Add for Usage {
    type Output = Self;

    /// Sums the usage of two processes. Their peaks may not coincide, so the summed peak is an upper bound.
    fn add(self, other: Self) -> Self {
        Self { cpu: self.cpu + other.cpu, peak_bytes: self.peak_bytes + other.peak_bytes }
    }
}

/// Sums `utime` and `stime`, fields 14 and 15. The name in field 2 may contain spaces and parentheses, so counting starts after
/// its last parenthesis.
///
/// # Source
/// proc_pid_stat(5).
fn cpu_ticks(stat: &str) -> Option<u64> {
    let behind_name = stat.rsplit_once(')')?.1;
    let mut fields = behind_name.split_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

/// Reads a memory field: `VmRSS` is the resident memory and `VmHWM` its high-water mark.
///
/// # Source
/// proc_pid_status(5).
fn kib(status: &str, field: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::{Usage, cpu_ticks, kib};
    use std::io::Read;
    use std::process::{Command, Stdio};

    #[test]
    fn fields_are_found_whatever_the_process_is_called() {
        let stat = "42 (a) b (c) S 1 42 42 0 -1 4194304 100 0 0 0 123 45 0 0 20 0 8 0 1 2 3";
        assert_eq!(cpu_ticks(stat), Some(168));
        assert_eq!(kib("Name:\tx\nVmHWM:\t   1234 kB\n", "VmHWM:"), Some(1234));
        assert_eq!(cpu_ticks("42 (a"), None);
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn a_peak_that_is_forgotten_is_not_counted_again() {
        // Use a child process, because other tests allocate in this one. The child briefly holds 16 MiB, then waits.
        let burst = "text=$(head -c 16777216 /dev/zero | tr '\\0' a); unset text; echo done; read -r line";
        let piped = || Stdio::piped();
        let mut shell = Command::new("sh").args(["-c", burst]).stdin(piped()).stdout(piped()).spawn().expect("sh");
        let mut said = [0; 5];
        shell.stdout.as_mut().expect("it is piped").read_exact(&mut said).expect("it says that it is done");
        let peak = || Usage::of(shell.id()).expect("it runs").peak_bytes;
        let with_burst = peak();
        Usage::forget_peak(shell.id());
        let without = peak();
        // The shell exits when stdin closes.
        drop(shell.stdin.take());
        shell.wait().expect("it ends");
        assert!(with_burst > 16 << 20, "{with_burst}");
        assert!(without < with_burst - (8 << 20), "{without} of {with_burst}");
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn this_process_has_used_memory_and_a_process_that_is_not_has_none() {
        let usage = Usage::of(std::process::id()).expect("this process runs");
        assert!(usage.peak_bytes > 100_000);
        assert_eq!(Usage::of(u32::MAX), None);
    }
}
