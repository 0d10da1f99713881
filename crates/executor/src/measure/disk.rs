//! Measures the latency of small synchronous writes, which determines how quickly and consistently
//! a log can acknowledge entries.
//!
//! This is the test that the etcd maintainers recommend:
//! `fio --rw=write --ioengine=sync --fdatasync=1 --bs=2300` (<https://etcd.io/docs/latest/faq/>).
//! It makes small sequential writes to a preallocated file, with an `fdatasync` after each.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{DiskSpeed, HostError};
use rustix::fs::FallocateFlags;

use crate::files::absolute;

/// The size of one write in bytes, as in the fio options above.
const BLOCK_BYTES: usize = 2300;

/// Measures the file system that contains `directory`, or would contain it once created. Blocks the
/// thread.
pub(super) fn measure_speed(
    directory: &str,
    writes_max: u32,
    timeout_ms: u64,
) -> HostResult<DiskSpeed> {
    let path = absolute(directory)?;
    let existing = path.ancestors().find(|part| part.is_dir()).unwrap_or(Path::new("/"));
    let io_error = |operation: &'static str| {
        move |error: std::io::Error| HostError::io(operation, existing.display(), &error)
    };
    // Use a named file, because some file systems do not sync unnamed files.
    let file = tempfile::Builder::new().prefix(".k3sup-rs-speed-").tempfile_in(existing);
    let file = file.map_err(io_error("write into"))?;
    let times = times(file.as_file(), writes_max, Duration::from_millis(timeout_ms));
    let times = times.map_err(io_error("write into"))?;
    file.close().map_err(io_error("remove a file in"))?;
    Ok(summarize(times))
}

fn times(mut file: &File, writes_max: u32, timeout: Duration) -> std::io::Result<Vec<Duration>> {
    let total = u64::from(writes_max).saturating_mul(BLOCK_BYTES as u64);
    match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, total) {
        // Without preallocation support the file grows as it is written, as a log on that file
        // system would.
        Ok(()) | Err(rustix::io::Errno::OPNOTSUPP) => {}
        Err(error) => return Err(error.into()),
    }
    file.sync_all()?;
    let block = [0x5a; BLOCK_BYTES];
    let deadline = Instant::now() + timeout;
    let mut times = Vec::new();
    for _ in 0..writes_max {
        let started_at = Instant::now();
        file.write_all(&block)?;
        file.sync_data()?;
        times.push(started_at.elapsed());
        if Instant::now() >= deadline {
            break;
        }
    }
    Ok(times)
}

fn summarize(mut times: Vec<Duration>) -> DiskSpeed {
    times.sort_unstable();
    let percentile = |percent: usize| {
        let rank = (times.len() * percent).div_ceil(100).saturating_sub(1);
        times.get(rank).map_or(0, |time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
    };
    DiskSpeed {
        writes: u32::try_from(times.len()).unwrap_or(u32::MAX),
        p50_us: percentile(50),
        p99_us: percentile(99),
        max_us: percentile(100),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_of_the_nearest_rank() {
        let times = (1..=200).map(Duration::from_micros).rev().collect();
        let measure_speed = DiskSpeed { writes: 200, p50_us: 100, p99_us: 198, max_us: 200 };
        assert_eq!(summarize(times), measure_speed);
        assert_eq!(summarize(Vec::new()), DiskSpeed::default());
    }

    #[test]
    fn missing_directory_is_measured_at_its_ancestor_and_cleaned_up() {
        let dir = tempfile::tempdir().unwrap();
        let wanted = dir.path().join("not/there/yet");
        let speed = measure_speed(wanted.to_str().unwrap(), 20, 60_000).unwrap();
        assert_eq!(speed.writes, 20);
        assert!(speed.p50_us <= speed.p99_us && speed.p99_us <= speed.max_us);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn at_least_one_write_is_measured() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(measure_speed(dir.path().to_str().unwrap(), 20, 0).unwrap().writes, 1);
    }
}
