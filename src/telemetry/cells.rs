//! Cells of the metrics: each has one writer, and a scrape adds them up.
//!
//! A shared atomic counter costs one locked instruction and, with two workers, one cache miss per event. Here every
//! worker has its own block of cells and is its only writer, so an event is a plain load, add and store, and a scrape
//! adds up the blocks without stopping a worker. Measured with `benches/metrics.rs` on a busy two-core virtual machine: 4
//! ns for a counter, 5 ns for a histogram, 45 ns for the 21 adds of a whole request (150 ns through the shared block).
//!
//! Blocks are created at the first event of a worker: a thousand idle routes cost a thousand empty slots, not a thousand
//! histograms per worker.
//!
//! Invariant: one [`WorkerId`] is used by one thread. Otherwise counts are lost, but nothing else breaks.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::ops::{Deref, Index};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;

use super::labels::{Label, OutcomeLabel};

/// Identity of a thread, which selects the block of cells that it may write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct WorkerId(u16);

impl WorkerId {
    /// Identity of all threads that are not data-plane workers.
    pub const CONTROL: Self = Self(u16::MAX);

    /// Identity of the worker with this index, counted from 0. Each index belongs to one thread.
    pub const fn new(index: u16) -> Self {
        Self(index)
    }

    /// Index of the worker; [`WorkerId::CONTROL`] has one that no worker has.
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// Number of writers of a block: a single one or several.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CellAccess {
    /// Only this thread writes the block: load, add, store.
    Own,
    /// Several threads write the block: one locked add.
    Shared,
}

/// A single number. Gauges are stored the same way, as increments minus decrements; only the sum over all blocks is
/// meaningful.
#[derive(Debug, Default)]
pub(crate) struct Cell64(AtomicU64);

impl Cell64 {
    /// Adds with wrap-around.
    #[inline]
    pub(crate) fn add(&self, access: CellAccess, n: u64) {
        // Ordering: relaxed everywhere. A cell publishes nothing but itself, and a scrape may see one counter of an
        // event and not yet the other.
        match access {
            CellAccess::Own => self
                .0
                .store(self.0.load(Ordering::Relaxed).wrapping_add(n), Ordering::Relaxed),
            CellAccess::Shared => {
                self.0.fetch_add(n, Ordering::Relaxed);
            }
        }
    }

    /// Subtracts with wrap-around; only the sum over all blocks is meaningful.
    #[inline]
    pub(crate) fn sub(&self, access: CellAccess, n: u64) {
        self.add(access, n.wrapping_neg());
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Cells of one worker for one handle, or a part of them.
pub(crate) trait CellBlock: Sized {
    fn empty(layout: &Layout) -> Self;
}

impl CellBlock for Cell64 {
    fn empty(_: &Layout) -> Self {
        Self::default()
    }
}

impl CellBlock for CodeCells {
    fn empty(_: &Layout) -> Self {
        Self::default()
    }
}

impl<T: Default> CellBlock for Mutex<T> {
    fn empty(_: &Layout) -> Self {
        Self::default()
    }
}

impl<C: CellBlock, const N: usize> CellBlock for [C; N] {
    fn empty(layout: &Layout) -> Self {
        std::array::from_fn(|_| C::empty(layout))
    }
}

/// Cells for each of the `N` words of a label.
#[derive(Debug)]
pub(crate) struct By<L, C, const N: usize>(pub(crate) [C; N], PhantomData<L>);

impl<L, C: CellBlock, const N: usize> CellBlock for By<L, C, N> {
    fn empty(layout: &Layout) -> Self {
        Self(CellBlock::empty(layout), PhantomData)
    }
}

impl<L: Label, C, const N: usize> Index<L> for By<L, C, N> {
    type Output = C;

    #[inline]
    fn index(&self, label: L) -> &C {
        &self.0[label.index()]
    }
}

/// A block, and whether this thread is its only writer.
#[derive(Debug)]
pub(crate) struct Slot<'a, B> {
    pub(crate) block: &'a B,
    pub(crate) access: CellAccess,
}

/// A block per worker, and one that is shared by all other threads.
#[derive(Debug)]
pub(crate) struct Sharded<B> {
    layout: Arc<Layout>,
    /// Blocks by worker index; the last one is shared.
    blocks: Box<[Lazy<B>]>,
}

/// A block that is created on first use. Boxed and padded, so that two workers never write the same cache line.
type Lazy<B> = OnceLock<Box<CachePadded<B>>>;

impl<B: CellBlock> Sharded<B> {
    pub(crate) fn new(layout: &Arc<Layout>) -> Self {
        let blocks = (0..=layout.workers).map(|_| OnceLock::new()).collect();
        Self {
            layout: Arc::clone(layout),
            blocks,
        }
    }

    /// Empty cells of another kind, with the same layout.
    pub(crate) fn sibling<C: CellBlock>(&self) -> Sharded<C> {
        Sharded::new(&self.layout)
    }

    #[inline]
    pub(crate) fn at(&self, worker: WorkerId) -> Slot<'_, B> {
        let shared = self.blocks.len() - 1;
        // An unexpected index is counted correctly, only more slowly.
        let (index, access) = if worker.index() < shared {
            (worker.index(), CellAccess::Own)
        } else {
            (shared, CellAccess::Shared)
        };
        let block = match self.blocks[index].get() {
            Some(block) => block,
            None => self.first(index),
        };
        Slot { block, access }
    }

    /// Adds to one counter or gauge.
    #[inline]
    pub(crate) fn add(&self, worker: WorkerId, n: u64, cell: impl FnOnce(&B) -> &Cell64) {
        let slot = self.at(worker);
        cell(slot.block).add(slot.access, n);
    }

    /// Subtracts from one gauge.
    #[inline]
    pub(crate) fn sub(&self, worker: WorkerId, n: u64, cell: impl FnOnce(&B) -> &Cell64) {
        self.add(worker, n.wrapping_neg(), cell);
    }

    /// Records a duration in one histogram.
    #[inline]
    pub(crate) fn record<U: Buckets>(
        &self,
        worker: WorkerId,
        duration: Duration,
        cells: impl FnOnce(&B) -> &Histogram<U>,
    ) {
        let slot = self.at(worker);
        cells(slot.block).record(&self.layout, slot.access, nanos(duration));
    }

    #[cold]
    fn first(&self, index: usize) -> &B {
        self.blocks[index].get_or_init(|| Box::new(CachePadded::new(B::empty(&self.layout))))
    }

    /// Layout of the blocks.
    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The same, for a handle that keeps it.
    pub(crate) const fn shared_layout(&self) -> &Arc<Layout> {
        &self.layout
    }

    /// All blocks that have been created.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = &B> {
        self.blocks.iter().filter_map(|block| block.get().map(|b| &***b))
    }

    /// True if anything has been recorded.
    pub(crate) fn is_used(&self) -> bool {
        self.blocks().next().is_some()
    }

    /// Block of one worker, if it has been created.
    pub(crate) fn block(&self, worker: usize) -> Option<&B> {
        self.blocks.get(worker).and_then(OnceLock::get).map(|b| &***b)
    }

    /// Sum of one counter over all blocks.
    pub(crate) fn sum(&self, cell: impl Fn(&B) -> &Cell64) -> u64 {
        self.blocks()
            .fold(0, |sum, block| sum.wrapping_add(cell(block).get()))
    }

    /// Sum of one gauge over all blocks. A scrape in the middle of a change can see -1, which is exported as 0.
    pub(crate) fn level(&self, cell: impl Fn(&B) -> &Cell64) -> f64 {
        let level = self.sum(cell).cast_signed().max(0);
        level as f64
    }

    /// Sum of one histogram over all blocks.
    pub(crate) fn histogram(&self, cell: impl Fn(&B) -> &HistogramCells) -> HistogramSum {
        let mut sum = HistogramSum::default();
        for block in self.blocks() {
            sum.add(cell(block));
        }
        sum
    }
}

/// What all handles of a recorder share.
#[derive(Debug)]
pub(crate) struct Layout {
    /// Number of workers.
    pub(crate) workers: usize,
    /// Buckets of the durations of requests, attempts and connects.
    pub(crate) latency: Bounds,
    /// Buckets of the time spent in the proxy, and of the lag of workers.
    pub(crate) overhead: Bounds,
    /// Buckets of the attempts per request.
    pub(crate) attempts: Bounds,
    /// Buckets of the durations of TCP connections.
    pub(crate) lasting: Bounds,
    /// IDs of the handles whose rest has ended; see [`super::activity`].
    pub(crate) woken: Mutex<Vec<usize>>,
}

/// Choice of the buckets of a histogram among those of the layout.
pub(crate) trait Buckets: 'static {
    fn of(layout: &Layout) -> &Bounds;
}

macro_rules! buckets {
    ($($name:ident = $field:ident),+) => {$(
        #[derive(Debug)]
        pub(crate) struct $name;

        impl Buckets for $name {
            #[inline]
            fn of(layout: &Layout) -> &Bounds {
                &layout.$field
            }
        }
    )+};
}

buckets! { Latency = latency, Overhead = overhead, Attempts = attempts, Lasting = lasting }

/// A histogram whose type names its buckets, so that it is created, written and exported with the same ones.
#[derive(Debug)]
pub(crate) struct Histogram<U>(HistogramCells, PhantomData<U>);

impl<U: Buckets> Histogram<U> {
    #[inline]
    pub(crate) fn record(&self, layout: &Layout, access: CellAccess, value: u64) {
        self.0.record(U::of(layout), access, value);
    }
}

impl<U: Buckets> CellBlock for Histogram<U> {
    fn empty(layout: &Layout) -> Self {
        Self(HistogramCells::new(U::of(layout)), PhantomData)
    }
}

impl<U> Deref for Histogram<U> {
    type Target = HistogramCells;

    #[inline]
    fn deref(&self) -> &HistogramCells {
        &self.0
    }
}

/// Upper bounds of histogram buckets, with a table that finds the bucket of a value in a step or two.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bounds {
    /// Upper bounds, ascending and distinct, in nanoseconds or as plain counts.
    upper: Box<[u64]>,
    /// First bucket that can hold a value, by the bit length of the value.
    start: [u8; 65],
}

impl Bounds {
    /// Maximum number of bounds. More would create more series than any dashboard reads.
    pub(crate) const MAX: usize = 64;

    /// Buckets for durations. Sorts the bounds, removes duplicates, and keeps at most [`Bounds::MAX`].
    pub fn of_durations(bounds: &[Duration]) -> Self {
        Self::of_counts(bounds.iter().copied().map(nanos).collect())
    }

    /// Buckets for plain numbers.
    pub(crate) fn of_counts(mut upper: Vec<u64>) -> Self {
        upper.sort_unstable();
        upper.dedup();
        upper.truncate(Self::MAX);
        let mut start = [0; 65];
        for (bits, first) in start.iter_mut().enumerate() {
            // The smallest value with this many bits.
            let least = if bits == 0 { 0 } else { 1_u64 << (bits - 1) };
            let index = upper.partition_point(|bound| *bound < least);
            // Never truncated: there are at most MAX bounds.
            *first = u8::try_from(index).unwrap_or(u8::MAX);
        }
        Self {
            upper: upper.into_boxed_slice(),
            start,
        }
    }

    /// Default of `telemetry.metrics.buckets`: 1 ms to 5 min, dense around the usual response times.
    pub fn latency() -> Self {
        const MICROS: [u64; 21] = [
            1_000,
            2_500,
            5_000,
            10_000,
            25_000,
            50_000,
            75_000,
            100_000,
            250_000,
            500_000,
            750_000,
            1_000_000,
            2_500_000,
            5_000_000,
            7_500_000,
            10_000_000,
            15_000_000,
            30_000_000,
            60_000_000,
            120_000_000,
            300_000_000,
        ];
        Self::of_durations(&MICROS.map(Duration::from_micros))
    }

    /// Buckets from 25 us to 1 s, for the time that the proxy itself adds.
    pub(crate) fn overhead() -> Self {
        const MICROS: [u64; 12] = [
            25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 50_000, 250_000, 1_000_000,
        ];
        Self::of_durations(&MICROS.map(Duration::from_micros))
    }

    /// Buckets from 100 ms to a day, for the durations of connections.
    pub(crate) fn lasting() -> Self {
        const MILLIS: [u64; 9] = [
            100, 1_000, 10_000, 60_000, 300_000, 1_800_000, 3_600_000, 14_400_000, 86_400_000,
        ];
        Self::of_durations(&MILLIS.map(Duration::from_millis))
    }

    /// Upper bounds, ascending.
    pub(crate) fn upper(&self) -> &[u64] {
        &self.upper
    }

    /// Index of the first bucket whose bound is not below `value`; the last bucket has no bound.
    #[inline]
    pub(crate) fn bucket(&self, value: u64) -> usize {
        let bits = (u64::BITS - value.leading_zeros()) as usize;
        let mut index = self.start[bits] as usize;
        while self.upper.get(index).is_some_and(|bound| *bound < value) {
            index += 1;
        }
        index
    }
}

/// Duration in nanoseconds, limited to 584 years.
#[inline]
pub(crate) fn nanos(duration: Duration) -> u64 {
    duration
        .as_secs()
        .saturating_mul(1_000_000_000)
        .saturating_add(u64::from(duration.subsec_nanos()))
}

/// Counts per bucket, and the sum of all values.
#[derive(Debug)]
pub(crate) struct HistogramCells {
    /// A cell per bound, one for larger values, then the sum.
    cells: Box<[Cell64]>,
}

impl HistogramCells {
    pub(crate) fn new(bounds: &Bounds) -> Self {
        Self {
            cells: (0..bounds.upper.len() + 2).map(|_| Cell64::default()).collect(),
        }
    }

    /// Records a value with two additions. `bounds` must be those of the constructor.
    #[inline]
    pub(crate) fn record(&self, bounds: &Bounds, access: CellAccess, value: u64) {
        self.record_in(bounds.bucket(value), access, value);
    }

    /// Records a value whose bucket is known.
    #[inline]
    pub(crate) fn record_in(&self, bucket: usize, access: CellAccess, value: u64) {
        let Some((sum, buckets)) = self.cells.split_last() else {
            return;
        };
        if let Some(bucket) = buckets.get(bucket) {
            bucket.add(access, 1);
        }
        sum.add(access, value);
    }

    /// Number of recorded values.
    pub(crate) fn count(&self) -> u64 {
        self.cells.iter().rev().skip(1).map(Cell64::get).sum()
    }
}

/// Sum of a histogram over all blocks.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct HistogramSum {
    /// Counts per bucket, not cumulative; empty if there is no block yet.
    pub(crate) buckets: Vec<u64>,
    /// Sum of all values.
    pub(crate) sum: u64,
}

impl HistogramSum {
    pub(crate) fn add(&mut self, cells: &HistogramCells) {
        let Some((sum, buckets)) = cells.cells.split_last() else {
            return;
        };
        self.buckets.resize(buckets.len(), 0);
        for (total, bucket) in self.buckets.iter_mut().zip(buckets) {
            *total = total.wrapping_add(bucket.get());
        }
        self.sum = self.sum.wrapping_add(sum.get());
    }
}

/// Counts by status code and outcome. Only the most common pair has a cell from the start.
#[derive(Debug, Default)]
pub(crate) struct CodeCells {
    /// Successes with status 200.
    ok: Cell64,
    others: OnceLock<Box<CodePages>>,
}

impl CodeCells {
    /// Counts one status code; 0 stands for no status.
    #[inline]
    pub(crate) fn add(&self, access: CellAccess, code: u16, outcome: OutcomeLabel) {
        if code == 200 && outcome == OutcomeLabel::Success {
            self.ok.add(access, 1);
        } else {
            self.others.get_or_init(Box::default).add(access, code, outcome);
        }
    }

    /// Adds the counts of an outcome other than success to `total`, by status; 0 stands for none or an invalid one.
    pub(crate) fn statuses(&self, outcome: OutcomeLabel, total: &mut BTreeMap<u16, u64>) {
        if let Some(others) = self.others.get() {
            others.statuses(outcome, total);
        }
    }

    /// Adds the counts to `total`.
    pub(crate) fn collect(&self, total: &mut CodeSums) {
        total.add(
            CodeLabel::Status(200),
            OutcomeLabel::Success.index(),
            self.ok.get(),
        );
        if let Some(others) = self.others.get() {
            others.collect(total);
        }
    }
}

/// Codes are counted exactly, but a page of a hundred codes is created only when a class is first seen with an outcome.
/// All codes outside 100..=599 share one cell, and so do requests without a status.
#[derive(Debug, Default)]
struct CodePages {
    pages: [[OnceLock<Box<[Cell64; PAGE]>>; CLASSES]; OUTCOMES],
    none: [Cell64; OUTCOMES],
    other: [Cell64; OUTCOMES],
}

const OUTCOMES: usize = OutcomeLabel::COUNT;
const PAGE: usize = 100;
const CLASSES: usize = 5;

impl CodePages {
    #[inline]
    fn add(&self, access: CellAccess, code: u16, outcome: OutcomeLabel) {
        let outcome = outcome.index();
        let code = usize::from(code);
        match self.pages[outcome].get((code / PAGE).wrapping_sub(1)) {
            Some(page) => {
                let page = match page.get() {
                    Some(page) => page,
                    None => first_page(page),
                };
                page[code % PAGE].add(access, 1);
            }
            None if code == 0 => self.none[outcome].add(access, 1),
            None => self.other[outcome].add(access, 1),
        }
    }

    fn statuses(&self, outcome: OutcomeLabel, total: &mut BTreeMap<u16, u64>) {
        let outcome = outcome.index();
        let pages = (1..).zip(&self.pages[outcome]);
        let known = pages.filter_map(|(class, page)| Some((class * 100..).zip(page.get()?.iter())));
        let cells = known
            .flatten()
            .chain([(0, &self.none[outcome]), (0, &self.other[outcome])]);
        for (status, cell) in cells.filter(|(_, cell)| cell.get() > 0) {
            *total.entry(status).or_default() += cell.get();
        }
    }

    fn collect(&self, total: &mut CodeSums) {
        for outcome in 0..OUTCOMES {
            for (class, page) in self.pages[outcome].iter().enumerate() {
                let Some(page) = page.get() else { continue };
                for (rest, cell) in page.iter().enumerate() {
                    // Fits: at most 599.
                    total.add(
                        CodeLabel::Status(((class + 1) * PAGE + rest) as u16),
                        outcome,
                        cell.get(),
                    );
                }
            }
            total.add(CodeLabel::None, outcome, self.none[outcome].get());
            total.add(CodeLabel::Other, outcome, self.other[outcome].get());
        }
    }
}

#[cold]
fn first_page(page: &OnceLock<Box<[Cell64; PAGE]>>) -> &[Cell64; PAGE] {
    page.get_or_init(|| Box::new(std::array::from_fn(|_| Cell64::default())))
}

/// Value of the label `code`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CodeLabel {
    /// No response.
    None,
    /// A status outside the classes of RFC 9110, section 15.
    Other,
    /// A status from 100 to 599.
    Status(u16),
}

/// Sums by code and outcome, without zeros.
#[derive(Debug, Default)]
pub(crate) struct CodeSums(pub(crate) BTreeMap<(CodeLabel, usize), u64>);

impl CodeSums {
    fn add(&mut self, code: CodeLabel, outcome: usize, n: u64) {
        if n > 0 {
            let total = self.0.entry((code, outcome)).or_default();
            *total = total.wrapping_add(n);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Default)]
    struct One(Cell64);

    impl CellBlock for One {
        fn empty(_: &Layout) -> Self {
            Self::default()
        }
    }

    fn layout(workers: usize) -> Arc<Layout> {
        Arc::new(Layout {
            workers,
            latency: Bounds::latency(),
            overhead: Bounds::overhead(),
            attempts: Bounds::of_counts(vec![1, 2, 3, 4, 5]),
            lasting: Bounds::lasting(),
            woken: Mutex::default(),
        })
    }

    #[test]
    fn every_worker_has_its_own_block_and_everybody_else_shares_one() {
        let cells = Sharded::<One>::new(&layout(4));
        std::thread::scope(|scope| {
            let cells = &cells;
            for worker in [0, 1, 2, 3, 4, 9, u16::MAX] {
                scope.spawn(move || {
                    for _ in 0..10_000 {
                        let slot = cells.at(WorkerId::new(worker));
                        slot.block.0.add(slot.access, 1);
                    }
                });
            }
        });
        assert_eq!(cells.sum(|block| &block.0), 70_000);
        assert_eq!(cells.block(3).unwrap().0.get(), 10_000);
        assert_eq!(
            cells.block(4).unwrap().0.get(),
            30_000,
            "4, 9 and CONTROL share the last block"
        );
    }

    #[test]
    fn a_handle_nobody_used_has_no_blocks() {
        let cells = Sharded::<One>::new(&layout(8));
        assert_eq!(cells.blocks().count(), 0);
        assert_eq!(cells.sum(|block| &block.0), 0);
        let _first = cells.at(WorkerId::new(7));
        assert_eq!(cells.blocks().count(), 1);
    }

    #[test]
    fn a_value_on_a_bound_is_inside_of_it() {
        let bounds = Bounds::of_counts(vec![5, 1, 3, 3]);
        assert_eq!(bounds.upper(), [1, 3, 5]);
        assert_eq!(
            [0, 1, 2, 3, 4, 5, 6, u64::MAX].map(|value| bounds.bucket(value)),
            [0, 0, 1, 1, 2, 2, 3, 3]
        );
        assert_eq!(Bounds::of_counts(Vec::new()).bucket(7), 0);
    }

    proptest! {
        #[test]
        fn the_bucket_table_agrees_with_a_search(upper in proptest::collection::vec(any::<u64>(), 0..70), value: u64, shift in 0u32..64) {
            let bounds = Bounds::of_counts(upper);
            for value in [value, value >> shift] {
                prop_assert_eq!(bounds.bucket(value), bounds.upper().partition_point(|bound| *bound < value));
            }
            for bound in bounds.upper() {
                prop_assert_eq!(bounds.bucket(*bound), bounds.upper().partition_point(|b| b < bound));
            }
        }
    }
}
