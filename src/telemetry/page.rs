//! The text of a scrape, in the Prometheus format.
//!
//! Counters and gauges of the process go through the `metrics` facade into an exporter of `metrics-exporter-prometheus`.
//! Series of routes and clusters are written here, because the exporter takes several microseconds for each and there can be
//! millions. So are histograms, which the exporter cannot take as buckets. Families are put into the order of the register,
//! because people read this with `curl` too.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Range;

use metrics::{Key, Label as KeyLabel, Level as LogLevel, Metadata, Recorder as _};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};

use super::cells::{Bounds, Buckets, By, Cell64, CellBlock, Histogram, HistogramSum, Sharded};
use super::labels::Label;
use super::names::{self, Metric, MetricKind, Unit};
use super::zeros::ShownZeros;

const METADATA: Metadata<'static> = Metadata::new("bellwether", LogLevel::INFO, None);

/// What happens to the series that a handle reports; see [`super::stream`].
#[derive(Debug, Clone, Copy)]
pub(crate) enum Pass {
    /// All are written.
    All,
    /// Those of the exporter are written. For the others, it is only noted that the subject with this index has their family.
    Survey(usize),
    /// Only those of the metric with this index are written.
    Family(usize),
}

/// The value of a series.
#[derive(Clone, Copy)]
enum Sample {
    Count(u64),
    Real(f64),
}

impl Sample {
    fn push_to(self, text: &mut String) {
        match self {
            Self::Count(count) => text.push_str(itoa::Buffer::new().format(count)),
            // Most gauges are 0, and formatting a float is slow.
            Self::Real(0.0) => text.push('0'),
            // Writing into a String cannot fail.
            Self::Real(real) => _ = write!(text, "{real}"),
        }
    }
}

/// A scrape being collected.
pub(crate) struct Scrape {
    pub(crate) pass: Pass,
    /// For each metric, the subjects from the first to the last that the survey has found to have it.
    surveyed: Vec<Range<usize>>,
    /// Zeros to write for the current handle.
    pub(crate) zeros: ShownZeros,
    /// True if the subject of the current handle is gone. Nothing updates its state, so its gauges are left out.
    pub(crate) is_removed: bool,
    /// True if the series of the current handle get the label `direction="outbound"`.
    pub(crate) is_outbound: bool,
    exporter: PrometheusRecorder,
    constant: Vec<(String, String)>,
    /// Lines of each metric, by its index.
    samples: Vec<String>,
    /// The text of each bucket from its label `le` to its value, by the index of the metric.
    bounds: BTreeMap<usize, Vec<String>>,
}

impl Scrape {
    pub(crate) fn new(constant: Vec<(String, String)>) -> Self {
        let mut builder = PrometheusBuilder::new();
        for (name, value) in &constant {
            builder = builder.add_global_label(name, twice_escaped(value));
        }
        Self {
            pass: Pass::All,
            surveyed: names::all().map(|_| 0..0).collect(),
            zeros: ShownZeros::All,
            is_removed: false,
            is_outbound: false,
            exporter: builder.build_recorder(),
            constant,
            samples: names::all().map(|_| String::new()).collect(),
            bounds: BTreeMap::new(),
        }
    }

    /// True if this pass is for another metric, so that the values of this one need not be read.
    pub(crate) const fn skips(&self, metric: &Metric) -> bool {
        matches!(self.pass, Pass::Family(index) if index != metric.index)
    }

    /// During the survey, notes that the current subject has a series of this metric, and returns true.
    fn defer(&mut self, metric: &Metric) -> bool {
        let Pass::Survey(subject) = self.pass else {
            return false;
        };
        let subjects = &mut self.surveyed[metric.index];
        if subjects.end == 0 {
            subjects.start = subject;
        }
        subjects.end = subject + 1;
        true
    }

    pub(crate) fn counter(&mut self, metric: &'static Metric, values: &[&str], value: u64) {
        if self.skips(metric) || (value == 0 && !self.zeros.includes(metric, values)) {
            return;
        }
        match exporter_key(metric, values) {
            Some(key) => self.exporter.register_counter(&key, &METADATA).absolute(value),
            None => self.line(metric, "", values, Sample::Count(value)),
        }
    }

    pub(crate) fn gauge(&mut self, metric: &'static Metric, values: &[&str], value: f64) {
        if !self.is_removed {
            self.level(metric, values, value);
        }
    }

    /// Writes a gauge that counts running work, which can outlast its subject.
    fn level(&mut self, metric: &'static Metric, values: &[&str], value: f64) {
        if self.skips(metric) {
            return;
        }
        if value == 0.0 && (self.is_removed || !self.zeros.includes(metric, values)) {
            return;
        }
        match exporter_key(metric, values) {
            Some(key) => self.exporter.register_gauge(&key, &METADATA).set(value),
            None => self.line(metric, "", values, Sample::Real(value)),
        }
    }

    /// Writes a counter that is not a whole number, because the exporter cannot store it.
    pub(crate) fn fraction(&mut self, metric: &'static Metric, value: f64) {
        self.line(metric, "", &[], Sample::Real(value));
    }

    /// Writes the sum of `cells` over all blocks: one series for each combination of their words.
    pub(crate) fn cells<B: CellBlock, C: Exported>(
        &mut self,
        metric: &'static Metric,
        values: &[&str],
        blocks: &Sharded<B>,
        cells: impl Fn(&B) -> &C,
    ) {
        if !self.skips(metric) {
            C::export(self, metric, values, blocks, &cells);
        }
    }

    /// Writes a histogram, with seconds converted from the nanoseconds of the cells.
    pub(crate) fn histogram(
        &mut self,
        metric: &'static Metric,
        values: &[&str],
        bounds: &Bounds,
        sum: &HistogramSum,
    ) {
        if sum.buckets.iter().all(|count| *count == 0) && !self.zeros.includes(metric, values) {
            return;
        }
        if self.skips(metric) || self.defer(metric) {
            return;
        }
        let unit = match metric.unit {
            Unit::Seconds => 1e9,
            Unit::Count | Unit::Bytes | Unit::Flag | Unit::Ratio => 1.0,
        };
        let bounds = self.bounds.entry(metric.index).or_insert_with(|| {
            let finite = bounds
                .upper()
                .iter()
                .map(|bound| (*bound as f64 / unit).to_string());
            let all = finite.chain(["+Inf".to_owned()]);
            all.map(|bound| format!("le=\"{bound}\"}} ")).collect()
        });
        let mut start = String::with_capacity(256);
        start.extend([metric.name, "_bucket{"]);
        push_labels(&mut start, &self.constant, self.is_outbound, metric, values);
        let mut count: u64 = 0;
        for (index, bound) in bounds.iter().enumerate() {
            count = count.wrapping_add(sum.buckets.get(index).copied().unwrap_or(0));
            let text = &mut self.samples[metric.index];
            text.push_str(&start);
            text.push_str(bound);
            text.push_str(itoa::Buffer::new().format(count));
            text.push('\n');
        }
        self.line(metric, "_sum", values, Sample::Real(sum.sum as f64 / unit));
        self.line(metric, "_count", values, Sample::Count(count));
    }

    fn line(&mut self, metric: &Metric, suffix: &str, values: &[&str], value: Sample) {
        if self.defer(metric) {
            return;
        }
        let text = &mut self.samples[metric.index];
        text.push_str(metric.name);
        text.push_str(suffix);
        text.push('{');
        push_labels(text, &self.constant, self.is_outbound, metric, values);
        // Without labels, this removes the opening brace.
        if text.pop() == Some(',') {
            text.push('}');
        }
        text.push(' ');
        value.push_to(text);
        text.push('\n');
    }

    /// Size of the lines that have been written and not taken.
    pub(crate) fn buffered(&self) -> usize {
        self.samples.iter().map(String::len).sum()
    }

    /// The lines of a metric that have been written and not taken.
    pub(crate) fn lines_of(&mut self, metric: &Metric) -> &mut String {
        &mut self.samples[metric.index]
    }

    /// Takes the next subject whose lines of this metric are still to be written.
    pub(crate) fn next_surveyed(&mut self, metric: &Metric) -> Option<usize> {
        self.surveyed[metric.index].next()
    }

    /// Adds the series of the exporter to the lines of their metrics.
    pub(crate) fn render_exporter(&mut self) {
        let exported = self.exporter.handle().render();
        let mut lines: Vec<&str> = exported.lines().collect();
        lines.sort_unstable();
        let indices: BTreeMap<&str, usize> = names::all().map(|metric| (metric.name, metric.index)).collect();
        for line in lines {
            if let Some(index) = line.split(['{', ' ']).next().and_then(|name| indices.get(name)) {
                self.samples[*index].extend([line, "\n"]);
            }
        }
    }
}

/// Cells whose type says which series they make.
pub(crate) trait Exported: 'static {
    fn export<B: CellBlock>(
        scrape: &mut Scrape,
        metric: &'static Metric,
        values: &[&str],
        blocks: &Sharded<B>,
        cells: &dyn Fn(&B) -> &Self,
    );
}

impl Exported for Cell64 {
    fn export<B: CellBlock>(
        scrape: &mut Scrape,
        metric: &'static Metric,
        values: &[&str],
        blocks: &Sharded<B>,
        cells: &dyn Fn(&B) -> &Self,
    ) {
        if metric.kind == MetricKind::Gauge {
            scrape.level(metric, values, blocks.level(cells));
        } else {
            scrape.counter(metric, values, blocks.sum(cells));
        }
    }
}

impl<U: Buckets> Exported for Histogram<U> {
    fn export<B: CellBlock>(
        scrape: &mut Scrape,
        metric: &'static Metric,
        values: &[&str],
        blocks: &Sharded<B>,
        cells: &dyn Fn(&B) -> &Self,
    ) {
        let sum = blocks.histogram(|block| cells(block));
        scrape.histogram(metric, values, U::of(blocks.layout()), &sum);
    }
}

impl<L: Label, C: Exported, const N: usize> Exported for By<L, C, N> {
    fn export<B: CellBlock>(
        scrape: &mut Scrape,
        metric: &'static Metric,
        values: &[&str],
        blocks: &Sharded<B>,
        cells: &dyn Fn(&B) -> &Self,
    ) {
        let mut with_word = [values, &[""]].concat();
        for &label in L::ALL {
            with_word[values.len()] = label.word();
            C::export(scrape, metric, &with_word, blocks, &|block| &cells(block)[label]);
        }
    }
}

/// Key of a series in the exporter; none for one that is written directly.
fn exporter_key(metric: &'static Metric, values: &[&str]) -> Option<Key> {
    debug_assert_eq!(metric.labels.len(), values.len(), "{}", metric.name);
    // The exporter writes a series once even if it is given twice: by a cluster named `none`, or an endpoint listed twice.
    let can_repeat = [
        names::HEARTBEATS,
        names::REPLICA_STALENESS,
        names::LATE_WRITES,
        names::LATE_BYTES,
        names::INCOMPLETE,
    ];
    let grows = metric
        .labels
        .iter()
        .any(|label| matches!(*label, "route" | "cluster"))
        || metric.labels == names::CONCURRENCY_LIMIT.labels;
    if grows && can_repeat.iter().all(|other| other.index != metric.index) {
        return None;
    }
    let labels = metric.labels.iter().zip(values);
    let labels = labels.map(|(name, value)| KeyLabel::new(*name, twice_escaped(value)));
    Some(Key::from_parts(metric.name, labels.collect::<Vec<_>>()))
}

/// An operator may already have a constant label of the usual name, and a name that appears twice would invalidate the scrape.
fn direction_label(constant: &[(String, String)]) -> (&'static str, &'static str) {
    match constant.iter().any(|(name, _)| name == "direction") {
        true => ("route_direction", "outbound"),
        false => ("direction", "outbound"),
    }
}

/// Appends the constant labels and those of a series, each followed by a comma.
fn push_labels(
    text: &mut String,
    constant: &[(String, String)],
    is_outbound: bool,
    metric: &Metric,
    values: &[&str],
) {
    let direction = is_outbound.then(|| direction_label(constant));
    let constant = constant
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    for (name, value) in constant
        .chain(direction)
        .chain(metric.labels.iter().copied().zip(values.iter().copied()))
    {
        text.push_str(name);
        text.push_str("=\"");
        if value.bytes().any(|byte| matches!(byte, b'\\' | b'"' | b'\n')) {
            let escaped = value
                .replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace('\n', "\\n");
            text.push_str(&escaped);
        } else {
            text.push_str(value);
        }
        text.push_str("\",");
    }
}

/// The exporter takes `\` before `\` or `"` for an existing escape and drops it. Doubling every `\` makes that true.
fn twice_escaped(value: &str) -> String {
    value.replace('\\', "\\\\")
}
