//! Sorts more records than fit into memory, in unnamed temporary files.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};

use super::ExportJob;
use crate::paced::Paced;

/// An external merge sort. Each sorted run has more than twice the records of the next run, so few
/// files are open.
pub(super) struct Sorter<'j> {
    job: &'j ExportJob<'j>,
    runs: Vec<Run>,
}

impl<'j> Sorter<'j> {
    pub(super) fn new(job: &'j ExportJob<'j>) -> Self {
        let runs = Vec::new();
        Self { job, runs }
    }

    pub(super) fn add(&mut self, mut records: Vec<Vec<u8>>) -> io::Result<()> {
        records.sort_unstable();
        let mut run = self.write(records.into_iter().map(Ok))?;
        while let Some(former) = self.runs.pop_if(|former| former.left <= 2 * run.left) {
            run = self.write(merge(former, run))?;
        }
        self.runs.push(run);
        Ok(())
    }

    /// Returns all records in order.
    pub(super) fn finish(self) -> impl Records + use<> {
        let none: Box<dyn Records> = Box::new(std::iter::empty());
        let runs = self.runs.into_iter();
        runs.rfold(none, |later, run| Box::new(merge(run, later)))
    }

    fn write(&self, records: impl Records) -> io::Result<Run> {
        let file = tempfile::tempfile_in(self.job.directory)?;
        let mut output = BufWriter::new(Paced::cached(file));
        let mut left = 0;
        for record in records {
            self.job.check()?;
            let record = record?;
            output.write_all(&(record.len() as u32).to_le_bytes())?;
            output.write_all(&record)?;
            left += 1;
        }
        let mut input = BufReader::new(output.into_inner()?.into_file());
        input.rewind()?;
        Ok(Run { input, left })
    }
}

/// Records in order.
pub(super) trait Records: Iterator<Item = io::Result<Vec<u8>>> {}

impl<T: Iterator<Item = io::Result<Vec<u8>>>> Records for T {}

fn merge(first: impl Records, second: impl Records) -> impl Records {
    let mut first = first.peekable();
    let mut second = second.peekable();
    std::iter::from_fn(move || match (first.peek(), second.peek()) {
        (Some(Ok(one)), Some(Ok(other))) if other < one => second.next(),
        (None, _) | (_, Some(Err(_))) => second.next(),
        _ => first.next(),
    })
}

/// A file of sorted records, each preceded by its length.
struct Run {
    input: BufReader<File>,
    /// Number of records in this sorted run that have not been read yet.
    left: u64,
}

impl Iterator for Run {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let mut length = [0; 4];
        Some(self.input.read_exact(&mut length).and_then(|()| {
            let mut record = vec![0; u32::from_le_bytes(length) as usize];
            self.input.read_exact(&mut record).map(|()| record)
        }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;

    use super::*;

    proptest::proptest! {
        #[test]
        fn the_sorter_orders_all_records(steps in vec(vec(vec(0..4_u8, 0..4), 0..20), 0..12)) {
            let job = ExportJob {
                directory: &std::env::temp_dir(),
                go_on: &|| true,
                bar: indicatif::ProgressBar::hidden(),
            };
            let mut expected = steps.concat();
            expected.sort();
            let mut sorter = Sorter::new(&job);
            for step in steps {
                sorter.add(step).unwrap();
            }
            assert!(sorter.finish().map(Result::unwrap).eq(expected));
        }
    }
}
