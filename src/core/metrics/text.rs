//! Prometheus's text exposition format, version 0.0.4. Numbers are formatted as in Go, because
//! histogram bounds are labels, and queries compare labels as strings.

use super::kinds::{Counter, Gauge, Histogram, go_float};

/// The format's content type, exactly as etcd 3.7 sends it.
pub(crate) const CONTENT_TYPE: &str =
    "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

/// A label's name and value.
pub type Label<'a> = (&'a str, &'a str);

/// The metric type of a family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Counter,
    Gauge,
    Histogram,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        }
    }
}

/// Builds a `/metrics` response. A family without samples is omitted.
#[derive(Debug, Default)]
pub struct Text {
    text: String,
}

impl Text {
    /// Creates an empty response.
    pub fn new() -> Text {
        Text { text: String::with_capacity(128 * 1024) }
    }

    /// Returns the response body.
    pub fn finish(self) -> String {
        self.text
    }

    /// Writes a counter without labels.
    pub(crate) fn counter(&mut self, name: &str, help: &str, counter: &Counter) {
        self.counters(name, help, [(&[][..], counter.get() as f64)]);
    }

    /// Writes a family of labelled counters.
    pub fn counters<'a>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (&'a [Label<'a>], f64)>,
    ) {
        self.family(name, help, Kind::Counter, samples);
    }

    /// Writes a gauge without labels.
    pub(crate) fn gauge(&mut self, name: &str, help: &str, gauge: &Gauge) {
        self.value(name, help, gauge.get() as f64);
    }

    /// Writes `value` as a gauge without labels.
    pub fn value(&mut self, name: &str, help: &str, value: f64) {
        self.values(name, help, [(&[][..], value)]);
    }

    /// Writes a family of labelled gauges.
    pub fn values<'a>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (&'a [Label<'a>], f64)>,
    ) {
        self.family(name, help, Kind::Gauge, samples);
    }

    /// Writes a histogram without labels.
    pub(crate) fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) {
        self.histograms(name, help, [(&[][..], histogram)]);
    }

    /// Writes a family of labelled histograms.
    pub(crate) fn histograms<'a>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (&'a [Label<'a>], &'a Histogram)>,
    ) {
        let mut header_is_written = false;
        for (labels, histogram) in samples {
            if !std::mem::replace(&mut header_is_written, true) {
                self.header(name, help, Kind::Histogram);
            }
            let summed = histogram.values();
            for (bound, count) in &summed.buckets {
                self.sample(name, "_bucket", labels, Some(("le", bound)), *count as f64);
            }
            self.sample(name, "_sum", labels, None, summed.sum);
            self.sample(name, "_count", labels, None, summed.count() as f64);
        }
    }

    fn family<'a>(
        &mut self,
        name: &str,
        help: &str,
        kind: Kind,
        samples: impl IntoIterator<Item = (&'a [Label<'a>], f64)>,
    ) {
        let mut header_is_written = false;
        for (labels, value) in samples {
            if !std::mem::replace(&mut header_is_written, true) {
                self.header(name, help, kind);
            }
            self.sample(name, "", labels, None, value);
        }
    }

    fn header(&mut self, name: &str, help: &str, kind: Kind) {
        self.push(&["# HELP ", name, " "]);
        escape(help, false, &mut self.text);
        self.push(&["\n# TYPE ", name, " ", kind.name(), "\n"]);
    }

    fn sample(
        &mut self,
        name: &str,
        suffix: &str,
        labels: &[Label<'_>],
        last: Option<Label<'_>>,
        value: f64,
    ) {
        self.push(&[name, suffix]);
        let mut before = "{";
        for (name, value) in labels.iter().chain(&last) {
            self.push(&[std::mem::replace(&mut before, ","), name, "=\""]);
            escape(value, true, &mut self.text);
            self.text.push('"');
        }
        if before == "," {
            self.text.push('}');
        }
        self.push(&[" ", &go_float(value), "\n"]);
    }

    fn push(&mut self, parts: &[&str]) {
        for part in parts {
            self.text.push_str(part);
        }
    }
}

/// Help texts escape line feeds and backslashes, label values quotes too.
fn escape(text: &str, quotes: bool, into: &mut String) {
    for c in text.chars() {
        match c {
            '\\' => into.push_str("\\\\"),
            '\n' => into.push_str("\\n"),
            '"' if quotes => into.push_str("\\\""),
            c => into.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::kinds::Scale;
    use super::*;

    #[test]
    fn floats_are_formatted_as_in_go() {
        for (number, text) in [
            (0.0, "0"),
            (1.0, "1"),
            (-1.0, "-1"),
            (0.0001, "0.0001"),
            (0.00001, "1e-05"),
            (7.5323e-05, "7.5323e-05"),
            (819_200.0, "819200"),
            (999_999.0, "999999"),
            (1_000_000.0, "1e+06"),
            (1_048_576.0, "1.048576e+06"),
            (2_147_483_648.0, "2.147483648e+09"),
            (1_795_446_016.58, "1.79544601658e+09"),
            (1e100, "1e+100"),
            (1.8446744073709552e19, "1.8446744073709552e+19"),
            (f64::INFINITY, "+Inf"),
            (f64::NEG_INFINITY, "-Inf"),
            (f64::NAN, "NaN"),
        ] {
            assert_eq!(go_float(number), text);
        }
    }

    #[test]
    fn help_and_type_precede_samples_once() {
        let mut text = Text::new();
        text.counters(
            "c_total",
            "What it is.",
            [(&[("a", "1"), ("b", "x")][..], 1.0), (&[][..], 2.0)],
        );
        text.value("g", "Another.", 0.5);
        let expected = "# HELP c_total What it is.\n# TYPE c_total counter\nc_total{a=\"1\",b=\"x\"} 1\nc_total 2\n\
                        # HELP g Another.\n# TYPE g gauge\ng 0.5\n";
        assert_eq!(text.finish(), expected);
    }

    #[test]
    fn empty_family_is_omitted() {
        let mut text = Text::new();
        text.counters("c_total", "Nothing.", []);
        text.histograms("h", "Nothing.", []);
        assert_eq!(text.finish(), "");
    }

    #[test]
    fn help_and_labels_are_escaped() {
        let mut text = Text::new();
        text.values("g", "back\\slash \"quoted\"\nline", [(&[("l", "a\\b\"c\nd")][..], 1.0)]);
        let expected = "# HELP g back\\\\slash \"quoted\"\\nline\n# TYPE g gauge\ng{l=\"a\\\\b\\\"c\\nd\"} 1\n";
        assert_eq!(text.finish(), expected);
    }

    #[test]
    fn histogram_buckets_are_cumulative() {
        let histogram = Histogram::new(Scale::powers_of_two(2));
        for value in [1, 2, 2, 9] {
            histogram.observe_units(value);
        }
        let mut text = Text::new();
        text.histograms("h", "H.", [(&[("op", "Put")][..], &histogram)]);
        let expected = "# HELP h H.\n# TYPE h histogram\nh_bucket{op=\"Put\",le=\"1\"} 1\nh_bucket{op=\"Put\",le=\"2\"} 3\n\
                        h_bucket{op=\"Put\",le=\"+Inf\"} 4\nh_sum{op=\"Put\"} 14\nh_count{op=\"Put\"} 4\n";
        assert_eq!(text.finish(), expected);
    }
}
