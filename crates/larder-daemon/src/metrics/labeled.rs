//! Adapters for encoding labeled metrics, and histograms that were recorded elsewhere.

use larder_core::DurationCounts;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::{MetricType, TypedMetric};
use std::fmt;

/// Values of one metric, each with its labels.
#[derive(Debug)]
pub struct Labeled<M, const N: usize>(pub Vec<([(&'static str, &'static str); N], M)>);

impl<M: EncodeMetric + TypedMetric, const N: usize> EncodeMetric for Labeled<M, N> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.0
            .iter()
            .try_for_each(|(labels, value)| value.encode(encoder.encode_family(labels)?))
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }
}

/// A histogram of durations, in seconds.
#[derive(Debug)]
pub struct Durations(pub DurationCounts);

impl TypedMetric for Durations {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Durations {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let DurationCounts { buckets, sum } = &self.0;
        encoder.encode_histogram::<NoLabelSet>(sum.as_secs_f64(), self.0.total(), buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}
