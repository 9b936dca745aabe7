//! Reads metrics in Prometheus's text format.

use std::collections::BTreeMap;

use crate::http::Http;

#[derive(Clone, Debug)]
pub struct Scrape {
    pub text: String,
    /// The value of each series: `name` or `name{label="value",...}`.
    pub series: BTreeMap<String, f64>,
}

impl Scrape {
    pub async fn of(http: &Http) -> Self {
        let text = http.get(lock_api::path::METRICS).await.expect(200);
        Self::parse(text.as_str().expect("metrics are text"))
    }

    pub fn parse(text: &str) -> Self {
        let samples = text
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        let sample = |line: &str| {
            let (series, value) = line.rsplit_once(' ')?;
            Some((series.to_owned(), value.parse().ok()?))
        };
        let series = samples.map(|line| sample(line).unwrap_or_else(|| panic!("{line}")));
        Self {
            text: text.to_owned(),
            series: series.collect(),
        }
    }

    /// Returns the sample that has exactly these labels, in this order.
    pub fn get(&self, name: &str, labels: &[(&str, &str)]) -> Option<f64> {
        let label = |(name, value): &(&str, &str)| format!("{name}=\"{value}\"");
        let labels = labels.iter().map(label).collect::<Vec<_>>().join(",");
        let series = match labels.as_str() {
            "" => name.to_owned(),
            labels => format!("{name}{{{labels}}}"),
        };
        self.series.get(&series).copied()
    }

    /// Returns all samples of this name by the value of the label `by`.
    pub fn by_label(&self, name: &str, by: &str) -> BTreeMap<String, f64> {
        self.series
            .iter()
            .filter_map(|(series, value)| {
                let labels = series.strip_prefix(name)?.strip_prefix('{')?;
                let (_, rest) = labels.split_once(&format!("{by}=\""))?;
                Some((rest.split('"').next()?.to_owned(), *value))
            })
            .collect()
    }
}
