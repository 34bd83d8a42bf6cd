//! Counts the work and the memory of one step of a request, or of indexing one document.

use crate::Result;
use crate::content::Content;
use crate::limits::check;
use crate::memory::Account;
use kevy_json::{Budget, Matches, Path};
use kevy_proto::resp::ErrorReply;
use std::cell::{Cell, RefCell};
use std::cmp::Ordering;

pub const TIMEOUT: ErrorReply = ErrorReply::text("Timeout limit was reached");

/// The steps between two readings of the clock. A step is about one document or term visited.
const STEPS_PER_READING: usize = 4096;
/// The meter charges its account at least this much at a time.
const CHARGE_BYTES: isize = 8 << 10;
/// The most items that are sorted without a look at the clock.
const SORTED_AT_ONCE: usize = 8192;

pub(crate) struct Meter<'a> {
    is_late: &'a dyn Fn() -> bool,
    /// `None` while a document is indexed. `limit_bytes` applies then.
    account: Option<&'a Account>,
    limit_bytes: Cell<usize>,
    steps: Cell<usize>,
    next_reading: Cell<usize>,
    /// The memory taken since the meter was made, less what was released, which may come from an earlier step.
    bytes: Cell<isize>,
    /// What the account was charged. It is at least `bytes`.
    charged_bytes: Cell<isize>,
    /// What all paths together may still spend on the current JSON document.
    paths: RefCell<Budget>,
}

impl<'a> Meter<'a> {
    pub(crate) fn new(account: &'a Account, is_late: &'a dyn Fn() -> bool) -> Self {
        Self::with(Some(account), is_late)
    }

    pub(crate) fn for_indexing(content: Content<'_>) -> Self {
        let meter = Self::with(None, &|| false);
        meter.begin_document(content);
        meter
    }

    fn with(account: Option<&'a Account>, is_late: &'a dyn Fn() -> bool) -> Self {
        Self {
            is_late,
            account,
            limit_bytes: Cell::new(usize::MAX),
            steps: Cell::new(0),
            next_reading: Cell::new(STEPS_PER_READING),
            bytes: Cell::new(0),
            charged_bytes: Cell::new(0),
            paths: RefCell::new(Budget::of(None)),
        }
    }

    pub(crate) fn set_limit(&self, bytes: usize) {
        self.limit_bytes.set(bytes);
    }

    pub(crate) fn steps(&self) -> usize {
        self.steps.get()
    }

    #[inline]
    pub(crate) fn spend(&self, steps: usize) -> Result<()> {
        self.steps.set(self.steps.get() + steps);
        if self.steps.get() >= self.next_reading.get() {
            return self.check();
        }
        Ok(())
    }

    #[cold]
    fn check(&self) -> Result<()> {
        self.next_reading.set(self.steps.get() + STEPS_PER_READING);
        if (self.is_late)() {
            return Err(TIMEOUT);
        }
        self.account.map_or(Ok(()), Account::check)
    }

    /// Charges for memory, which stays charged until it is released or the request ends.
    #[inline]
    pub(crate) fn allocate(&self, bytes: usize) -> Result<()> {
        self.bytes.set(self.bytes.get() + bytes.cast_signed());
        if self.bytes.get() > self.charged_bytes.get() {
            self.charge()?;
        }
        self.spend(1 + bytes / 64)
    }

    #[cold]
    fn charge(&self) -> Result<()> {
        let more = (self.bytes.get() - self.charged_bytes.get()).max(CHARGE_BYTES);
        self.charged_bytes.set(self.charged_bytes.get() + more);
        match self.account {
            Some(account) => account.charge(more.cast_unsigned()),
            None => check("Memory in bytes", self.bytes(), self.limit_bytes.get()),
        }
    }

    pub(crate) fn release(&self, bytes: usize) {
        self.bytes.set(self.bytes.get() - bytes.cast_signed());
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.get().max(0).cast_unsigned()
    }

    /// Runs `work`, and releases all that it has allocated. The caller must charge again for what it keeps of the result.
    #[inline]
    pub(crate) fn briefly<R>(&self, work: impl FnOnce() -> R) -> R {
        let before = self.bytes.get();
        let result = work();
        self.bytes.set(before);
        result
    }

    /// Like `sort_unstable_by`, but notices the timeout. A long list is first divided at its median.
    pub(crate) fn sort<T>(
        &self,
        items: &mut [T],
        compare: &impl Fn(&T, &T) -> Ordering,
    ) -> Result<()> {
        if items.len() <= SORTED_AT_ONCE {
            items.sort_unstable_by(compare);
            return self.spend(items.len());
        }
        self.spend(items.len())?;
        let (lower, _, upper) = items.select_nth_unstable_by(items.len() / 2, compare);
        self.sort(lower, compare)?;
        self.sort(upper, compare)
    }

    /// Sets the limits of paths to those for `content`.
    pub(crate) fn begin_document(&self, content: Content<'_>) {
        if let Content::Json(root) = content {
            self.paths.borrow_mut().renew(root.memory_bytes());
        }
    }

    /// The matches of a JSONPath in the current document. A name without `$` matches nothing.
    pub(crate) fn select<'v>(
        &self,
        root: kevy_json::Value<'v>,
        path: &[u8],
    ) -> Result<Matches<'v>> {
        if !path.starts_with(b"$") {
            return Ok(Matches::new());
        }
        let budget = &mut *self.paths.borrow_mut();
        let before = budget.spent_steps();
        let matches = Path::parse(path, budget)?.select_until(root, budget, &|| self.check())?;
        self.spend(budget.spent_steps() - before).map(|()| matches)
    }

    /// Charges the current JSON document for memory that its matches are about to take. A path can match one value many times.
    pub(crate) fn allocate_for_matches(&self, bytes: usize) -> Result<()> {
        self.paths.borrow_mut().allocate(bytes)
    }
}

impl Drop for Meter<'_> {
    fn drop(&mut self) {
        let spare = self.charged_bytes.get() - self.bytes.get();
        if let Some(account) = self.account.filter(|_| spare > 0) {
            account.release(spare.cast_unsigned());
        }
    }
}
