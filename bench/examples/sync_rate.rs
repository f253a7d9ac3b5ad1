//! Measures durable writes of a log, on the disk of a directory.
//!
//! `cargo run --release -p varve-bench --example sync_rate -- [directory] [seconds]`
//!
//! Group commits are written sequentially to a file that has been written before, with io_uring and
//! with plain system calls. Each is measured with direct I/O (O_DIRECT and O_DSYNC) and through the
//! page cache (a write and an fdatasync).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use varve_bench::Table;
use varve_engine::disk::{self, AlignedBuf, Disk, File, OpenMode};

type AnyResult<T> = Result<T, Box<dyn std::error::Error>>;

const FILE_BYTES: usize = 16 << 20;
/// The measured cases, as (KiB per write, number of concurrent writes).
const SHAPES: [(usize, usize); 3] = [(4, 1), (4, 8), (128, 1)];

fn main() -> AnyResult<()> {
    let mut arguments = std::env::args().skip(1);
    let dir = arguments
        .next()
        .map_or_else(std::env::temp_dir, PathBuf::from);
    let seconds = arguments.next().map_or(Ok(2), |s| s.parse())?;
    let duration = Duration::from_secs(seconds);
    let folder = tempfile::tempdir_in(dir)?;
    let figures = "writes/s,mean us,p50 us,p99 us";
    let mut table = Table::new("disk,method,KiB,in flight", figures);
    for name in disk::NAMES {
        let opened = disk::by_name(name)?;
        if let Some(reason) = &opened.fallback {
            println!("{name}: {reason}");
            continue;
        }
        for (method, is_direct) in [("O_DIRECT, O_DSYNC", true), ("write, fdatasync", false)] {
            let log = Log {
                disk: &*opened.disk,
                folder: folder.path(),
                is_direct,
            };
            for (kib, in_flight) in SHAPES {
                eprintln!("{name}, {method}, {kib} KiB, {in_flight} in flight");
                let took = log.measure(kib << 10, in_flight, duration)?;
                let mean = took.iter().sum::<Duration>() / took.len() as u32;
                let times = [mean, took[took.len() / 2], took[took.len() * 99 / 100]];
                table.cell(name).cell(method).cell(kib).cell(in_flight);
                table.numbers(&[took.len() as f64 / duration.as_secs_f64()]);
                table.numbers(&times.map(|time| time.as_nanos() as f64 / 1e3));
            }
        }
    }
    table.print();
    Ok(())
}

struct Log<'a> {
    disk: &'a dyn Disk,
    folder: &'a Path,
    is_direct: bool,
}

impl Log<'_> {
    /// Opens a file and writes all of it once, so that further writes change no metadata.
    fn prepare(&self, number: usize) -> disk::Result<Arc<dyn File>> {
        let path = self.folder.join(format!("{number}.log"));
        let file = if self.is_direct {
            self.disk.open_log(&path, OpenMode::Create)?
        } else {
            self.disk.open(&path, OpenMode::Create)?
        };
        file.write_at(&AlignedBuf::zeroed(FILE_BYTES), 0)?;
        file.sync()?;
        Ok(file)
    }

    /// Writes from `in_flight` threads and returns the times of all writes, the shortest first.
    fn measure(&self, bytes: usize, in_flight: usize, time: Duration) -> AnyResult<Vec<Duration>> {
        // Each thread has its own log file: an open log is locked, and has one write in flight.
        let files = (0..in_flight).map(|number| self.prepare(number));
        let files = files.collect::<disk::Result<Vec<_>>>()?;
        let start = Instant::now();
        let write = |file: &dyn File| {
            let mut group = AlignedBuf::zeroed(bytes);
            let mut took = Vec::new();
            loop {
                let offset = took.len() * bytes % FILE_BYTES;
                group[..8].copy_from_slice(&offset.to_le_bytes());
                let begun = Instant::now();
                file.write_durable(&group, offset as u64)?;
                took.push(begun.elapsed());
                if start.elapsed() >= time {
                    return Ok::<_, disk::DiskError>(took);
                }
            }
        };
        let all = std::thread::scope(|scope| {
            let threads = files.iter().map(|file| scope.spawn(|| write(&**file)));
            let threads: Vec<_> = threads.collect();
            let results = threads.into_iter().map(|thread| thread.join());
            results.collect::<Result<Vec<_>, _>>()
        });
        let all = all.map_err(|_| "a thread panicked")?;
        let mut all = all.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
        all.sort_unstable();
        Ok(all)
    }
}
