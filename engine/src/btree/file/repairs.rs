//! Writes the [repaired](crate::btree::repair) content over a damaged page.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use super::page_file::PageFile;
use super::view::StateView;
use crate::backend::Result;
use crate::btree::page::{PageDamage, PageNumber, Place, TreePage};
use crate::btree::repair::Repairer;
use crate::threads::{Mutex, MutexGuard, lock};

#[derive(Debug, Default)]
pub(super) struct Repairs {
    /// A thread may take this lock while it holds any lock of the store.
    repairer: Mutex<Repairer>,
    reshaped: AtomicU64,
}

impl<'v> StateView<'v> {
    /// Like [`StateView::page`], but verifies the page's checksum also if it was read before.
    pub(crate) fn intact_page(&self, number: PageNumber) -> Result<&'v TreePage> {
        let page = self.page(number)?;
        if page.contradicts_its_checksum() {
            return self.page_after_change(number);
        }
        Ok(page)
    }

    /// Fails if a page that the caller has used has changed since it was verified. A repair helps
    /// only the next read.
    pub(crate) fn verify_again(&self, page: &TreePage) -> Result<()> {
        if !page.contradicts_its_checksum() {
            return Ok(());
        }
        let error = self.damaged(page.number(), PageDamage::Changed);
        // The page's own number may be among the changed bytes.
        if std::ptr::eq(page, self.page_file.address(page.number())) {
            self.page_file.condemn(page.number());
        }
        Err(error)
    }

    /// Verifies a branch whose child cannot be read, because the fault may lie in its reference.
    #[cold]
    pub(crate) fn suspect(&self, branch: &TreePage) {
        // The caller returns the child's error.
        let _ = self.verify_again(branch);
    }

    /// Reports a page that has changed since it was verified. Returns it if it can be repaired.
    #[cold]
    pub(super) fn page_after_change(&self, number: PageNumber) -> Result<&'v TreePage> {
        self.damaged(number, PageDamage::Changed);
        self.page_file.condemn(number);
        self.page(number)
    }
}

impl PageFile {
    pub(crate) fn repairer(&self) -> MutexGuard<'_, Repairer> {
        lock(&self.repairs.repairer)
    }

    /// Returns how many branches got new separators after they had been in use. A batch that was
    /// open at that time may have put a key into the wrong leaf.
    pub(crate) fn reshaped_branches(&self) -> u64 {
        self.repairs.reshaped.load(SeqCst)
    }

    /// Restores a damaged overflow run from its second copy. Returns false if it has none.
    #[cold]
    pub(super) fn restore(&self, place: Place) -> bool {
        let Place::Run(run) = place else {
            return false;
        };
        if !self.repairer().has_copy(run.page) {
            return false;
        }
        self.condemn(run.page);
        self.is_verified(run.page)
    }

    /// Makes a damaged page readable again, if its content can be known. Returns whether it did.
    ///
    /// The write needs no sync, because the next start would repeat the repair.
    #[cold]
    pub(super) fn repair(&self, number: PageNumber) -> bool {
        let mut repairer = self.repairer();
        // Another thread may have repaired the page meanwhile.
        if self.is_verified(number) {
            return true;
        }
        let Some(repaired) = repairer.repair(self.file(), number) else {
            return false;
        };
        let offset = number.offset();
        let is_inside = offset + repaired.bytes.len() as u64 <= PageNumber(self.end()).offset();
        if !is_inside || self.file().write_at(&repaired.bytes, offset).is_err() {
            return false;
        }
        if lock(&self.condemned).remove(&number) && repaired.has_new_separators {
            self.repairs.reshaped.fetch_add(1, SeqCst);
        }
        self.set_verified(number);
        let path = self.path().display();
        tracing::warn!("{path}: repaired page {number} from other pages; check the disk");
        true
    }
}
