//! Medians and ratios as a table and as JSON.

use std::fmt;

use serde_json::{Value, json};

use crate::proxy_under_test::Implementation;

/// Maximum load of other programs, as a share of a processor, without a warning.
const MAX_OTHER_LOAD: f64 = 0.1;

/// Measurement of a program in one round. Values that were not measured are 0.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Sample {
    /// Requests per second.
    pub(crate) rate: f64,
    /// Processor time per request in microseconds.
    pub(crate) busy: f64,
    /// 99th percentile of the latency in microseconds.
    pub(crate) p99: f64,
    /// Memory in MiB.
    pub(crate) resident: f64,
    /// Average number of processors that other programs used.
    pub(crate) other: f64,
}

/// Results of a case.
#[derive(Debug)]
pub(crate) struct Row {
    name: &'static str,
    ours: Vec<Sample>,
    theirs: Vec<Sample>,
}

type Metric = (&'static str, fn(&Sample) -> f64);

const METRICS: [Metric; 4] = [
    ("requests_per_second", |s| s.rate),
    ("cpu_us_per_request", |s| s.busy),
    ("p99_us", |s| s.p99),
    ("resident_mib", |s| s.resident),
];

/// Returns the header of the table.
pub(crate) fn header(reference: Implementation) -> String {
    let metrics = "                requests/s               CPU us/request                  p99 us              MiB resident";
    format!(
        "{metrics}\n{:10}{}",
        "",
        format!("{:>9} {:>9} {:>6}", "ours", reference.name(), "ratio").repeat(METRICS.len())
    )
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = values.collect();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or_default()
}

impl Row {
    pub(crate) fn new(name: &'static str) -> Self {
        Self { name, ours: Vec::new(), theirs: Vec::new() }
    }

    pub(crate) fn add(&mut self, implementation: Implementation, sample: Sample) {
        match implementation {
            Implementation::Ours => self.ours.push(sample),
            Implementation::Envoy | Implementation::Baseline(_) => self.theirs.push(sample),
        }
    }

    /// Returns the medians of both programs, and the median of the ratios.
    fn compare(&self, value: fn(&Sample) -> f64) -> (f64, f64, f64) {
        let ratios = self.ours.iter().zip(&self.theirs).map(|(ours, theirs)| value(ours) / value(theirs));
        (median(self.ours.iter().map(value)), median(self.theirs.iter().map(value)), median(ratios))
    }

    fn max_other_load(&self) -> f64 {
        self.ours.iter().chain(&self.theirs).map(|sample| sample.other).fold(0.0, f64::max)
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<10}", self.name)?;
        for (_, value) in METRICS {
            let (ours, theirs, ratio) = self.compare(value);
            if theirs > 0.0 {
                let digits = usize::from(theirs < 1000.0);
                write!(f, "{ours:>9.digits$} {theirs:>9.digits$} {ratio:>6.2}")?;
            } else {
                write!(f, "{:>9} {:>9} {:>6}", "-", "-", "-")?;
            }
        }
        Ok(())
    }
}

/// Returns a warning if other programs used too much processor time.
pub(crate) fn warning(rows: &[Row]) -> Option<String> {
    let max = rows.iter().map(Row::max_other_load).fold(0.0, f64::max);
    let percent = max * 100.0;
    (max > MAX_OTHER_LOAD).then(|| {
        format!(
            "Other programs used up to {percent:.0} % of a processor: p99 and requests/s can be wrong, CPU hardly."
        )
    })
}

/// Returns the results and the samples of all rounds.
pub(crate) fn json(rows: &[Row], reference: Implementation) -> Value {
    let key = reference.name().to_lowercase();
    let row_json = |row: &Row| {
        let mut value = json!({"case": row.name, "other_work": row.max_other_load()});
        for (name, metric) in METRICS {
            let (ours, theirs, ratio) = row.compare(metric);
            if theirs > 0.0 {
                let samples_json = |samples: &[Sample]| samples.iter().map(metric).collect::<Vec<_>>();
                value[name] = json!({"ours": ours, &key: theirs, "ratio": ratio,
                    "rounds": {"ours": samples_json(&row.ours), &key: samples_json(&row.theirs)}});
            }
        }
        value
    };
    rows.iter().map(row_json).collect()
}
