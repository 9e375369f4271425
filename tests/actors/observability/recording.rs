//! A recorder that keeps all metrics for the tests.

use quorate::telemetry::{
    Recorder,
    metrics::{ALL, Kind, Metric},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

type Key = (&'static str, Vec<String>);

fn key(metric: &Metric, labels: &[&str]) -> Key {
    (metric.name, labels.iter().map(|&label| label.to_owned()).collect())
}

/// Sums of counters, values of gauges, and for histograms the number of observations and the last one.
#[derive(Clone, Default)]
pub(crate) struct Recording(Arc<Mutex<BTreeMap<Key, f64>>>, Arc<Mutex<BTreeMap<Key, Duration>>>);

impl Recording {
    fn at(&self, metric: &'static Metric, labels: &[&str], kind: &str, change: impl FnOnce(&mut f64)) {
        assert!(ALL.contains(&metric), "{} is in no list", metric.name);
        assert_eq!(metric.kind.as_str(), kind, "{}", metric.name);
        assert_eq!(metric.labels.len(), labels.len(), "{}: {labels:?}", metric.name);
        change(self.0.lock().unwrap().entry(key(metric, labels)).or_default());
    }
    /// One value; `None` if it was never set, or was removed.
    pub(crate) fn value(&self, metric: &Metric, labels: &[&str]) -> Option<f64> {
        self.0.lock().unwrap().get(&key(metric, labels)).copied()
    }
    /// The last observation.
    pub(crate) fn last(&self, metric: &Metric, labels: &[&str]) -> Option<Duration> {
        self.1.lock().unwrap().get(&key(metric, labels)).copied()
    }
    /// The names of all metrics with a value.
    pub(crate) fn names(&self) -> BTreeSet<&'static str> {
        self.0.lock().unwrap().keys().map(|(name, _)| *name).collect()
    }
    /// The label values of all metrics.
    pub(crate) fn labels(&self) -> BTreeSet<String> {
        self.0.lock().unwrap().keys().flat_map(|(_, labels)| labels.clone()).collect()
    }
}

impl Recorder for Recording {
    fn count(&self, metric: &'static Metric, labels: &[&str], by: u64) {
        self.at(metric, labels, "counter", |sum| *sum += by as f64);
    }
    fn set(&self, metric: &'static Metric, labels: &[&str], value: f64) {
        self.at(metric, labels, "gauge", |now| *now = value);
    }
    fn forget(&self, metric: &'static Metric, labels: &[&str]) {
        self.at(metric, labels, "gauge", |_| {});
        self.0.lock().unwrap().remove(&key(metric, labels));
    }
    fn observe(&self, metric: &'static Metric, labels: &[&str], took: Duration) {
        assert!(matches!(metric.kind, Kind::Histogram(_)) && took < Duration::from_secs(3_600));
        self.at(metric, labels, "histogram", |count| *count += 1.0);
        self.1.lock().unwrap().insert(key(metric, labels), took);
    }
}
