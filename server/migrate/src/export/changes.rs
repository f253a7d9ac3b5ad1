//! Writes etcd's bucket `key`, in revision order: first the last older change of each key that was
//! live at the compacted revision, then all changes since that revision.

use std::io;
use std::ops::ControlFlow;

use varve_engine::backend::Direction;
use varve_engine::mvcc::{EventLimits, Revision, View};
use varve_etcd_api::protobuf::key_value;
use varve_types::{EventKind, KeyRange, KeyValueRef};

use super::ExportJob;
use super::sort::{Records, Sorter};
use crate::bbolt::{BoltWriter, BucketWriter};
use crate::error::Result;
use crate::etcd::{ChangeKey, bucket};

/// Memory budget in bytes for the keys of one run of the external sort by revision.
const STEP_BYTES: usize = 2 << 20;
/// Estimated memory overhead in bytes of each key in the sort buffer.
const KEY_OVERHEAD: usize = 64;
/// The number of changes between two updates of the progress bar, each of which reads the clock.
const PROGRESS_STEP: u64 = 256;

/// Writes the bucket. Returns the number of changes.
pub(super) fn write(view: &View, writer: &mut BoltWriter, job: &ExportJob<'_>) -> Result<u64> {
    let compacted = view.compacted();
    let mut changes = Changes {
        bucket: writer.bucket(bucket::KEY),
        last: Revision::default(),
        count: 0,
        value: Vec::new(),
        job,
    };
    let failed = job.failed();
    if compacted > 1 {
        for record in sort(view, compacted, job)? {
            let put = |kv: KeyValueRef<'_>| changes.push(EventKind::Put, &kv);
            if let Some(written) = view.get_at(&record.map_err(&failed)?[8..], compacted, put)? {
                written.map_err(&failed)?;
            }
        }
    }
    let mut from = Revision::first_of(compacted.max(1));
    loop {
        let mut written = Ok(());
        let all = KeyRange::From(b"\0");
        let end = view.events(all, from, EventLimits::default(), false, &mut |event| {
            written = changes.push(event.kind, &event.kv);
            match written {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        })?;
        written.map_err(&failed)?;
        if end.done {
            break;
        }
        from = end.next;
    }
    let count = changes.count;
    changes.bucket.finish().map_err(&failed)?;
    Ok(count)
}

/// Sorts by revision the keys that were live at `compacted` and are older than that. Each record is
/// a revision and a key.
fn sort(view: &View, compacted: i64, job: &ExportJob<'_>) -> Result<impl Records + use<>> {
    let mut sorter = Sorter::new(job);
    let mut next = b"\0".to_vec();
    loop {
        let mut step = Vec::new();
        let mut seen = 0;
        let mut last = None;
        let rest = KeyRange::From(&next);
        view.scan(rest, compacted, Direction::Forward, &mut |kv| {
            if kv.mod_revision < compacted {
                step.push([&kv.mod_revision.to_be_bytes(), kv.key].concat());
            }
            seen += kv.key.len() + KEY_OVERHEAD;
            if seen < STEP_BYTES {
                return ControlFlow::Continue(());
            }
            last = Some(kv.key.to_vec());
            ControlFlow::Break(())
        })?;
        job.check()
            .and_then(|()| sorter.add(step))
            .map_err(job.failed())?;
        match last {
            Some(last) => next = [&last[..], b"\0"].concat(),
            None => return Ok(sorter.finish()),
        }
    }
}

/// Writes changes to the bucket `key`, and assigns the sub-revisions within each revision.
struct Changes<'w> {
    bucket: BucketWriter<'w>,
    last: Revision,
    count: u64,
    /// A reusable buffer for an encoded change.
    value: Vec<u8>,
    job: &'w ExportJob<'w>,
}

impl Changes<'_> {
    fn push(&mut self, kind: EventKind, kv: &KeyValueRef<'_>) -> io::Result<()> {
        self.job.check()?;
        self.last = if self.last.main == kv.mod_revision {
            Revision {
                sub: self.last.sub + 1,
                ..self.last
            }
        } else {
            Revision::first_of(kv.mod_revision)
        };
        self.count += 1;
        if self.count.is_multiple_of(PROGRESS_STEP) {
            self.job.bar.set_position(self.count);
        }
        let key = ChangeKey {
            main: self.last.main,
            sub: self.last.sub.into(),
            is_deletion: kind == EventKind::Delete,
        };
        let value = match kind {
            EventKind::Delete => KeyValueRef {
                key: kv.key,
                ..KeyValueRef::default()
            },
            EventKind::Put => *kv,
        };
        self.value.clear();
        key_value(value, &mut self.value);
        self.bucket.put(&key.encode(), &self.value)
    }
}
