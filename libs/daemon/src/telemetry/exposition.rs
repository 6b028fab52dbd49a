//! The two text formats of metrics, and which of them a request gets.
//!
//! `prometheus-client` writes OpenMetrics. Prometheus asks for it by name; `promtool check metrics`, the textfile
//! collector of node_exporter and people read the older text format. Its samples are the same, its comments name a
//! counter with the ending `_total`, and it has no marker of the end.

use std::fmt::Write as _;

use http::{HeaderMap, header};

const OPENMETRICS: &str = "application/openmetrics-text";
const TEXT: &str = "text/plain";

/// A text format of metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exposition {
    /// Prometheus' text format 0.0.4.
    Text,
    /// OpenMetrics 1.0.
    OpenMetrics,
}

impl Exposition {
    /// The format that a request's `Accept` prefers. Wildcards, and no header at all, get the text format, as from
    /// other exporters.
    pub fn accepted(headers: &HeaderMap) -> Self {
        let (openmetrics, text) = (quality(headers, OPENMETRICS), quality(headers, TEXT));
        if openmetrics > 0.0 && openmetrics >= text { Self::OpenMetrics } else { Self::Text }
    }

    /// The value of `Content-Type`.
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::Text => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => super::CONTENT_TYPE,
        }
    }

    /// Converts what [`Metrics::render`](super::Metrics::render) returns to this format.
    pub fn encode(self, openmetrics: String) -> String {
        match self {
            Self::Text => text_format(&openmetrics),
            Self::OpenMetrics => openmetrics,
        }
    }
}

/// The largest `q` that `Accept` gives to a media type by name; 0 if it does not name it.
fn quality(headers: &HeaderMap, media_type: &str) -> f32 {
    let values = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let ranges = values.flat_map(|value| value.split(',')).filter_map(|range| {
        let mut parts = range.split(';').map(str::trim);
        parts.next().filter(|name| name.eq_ignore_ascii_case(media_type))?;
        Some(parts.find_map(|parameter| parameter.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0))
    });
    ranges.fold(0.0, f32::max)
}

fn text_format(openmetrics: &str) -> String {
    let mut out = String::with_capacity(openmetrics.len());
    let mut help = "";
    for line in openmetrics.lines() {
        if let Some(text) = line.strip_prefix("# HELP ") {
            // Written with the type, which decides about the name.
            help = text;
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|text| text.split_once(' ')) {
            let (ending, kind) = match kind {
                "counter" => ("_total", "counter"),
                "info" => ("_info", "gauge"),
                "unknown" => ("", "untyped"),
                other => ("", other),
            };
            if let Some(help) = help.strip_prefix(name) {
                let _ = writeln!(out, "# HELP {name}{ending}{help}");
            }
            let _ = writeln!(out, "# TYPE {name}{ending} {kind}");
        } else if !line.starts_with('#') {
            let _ = writeln!(out, "{line}");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn accept_header_decides_the_format() {
        let cases = [
            ("", Exposition::Text),
            ("*/*", Exposition::Text),
            ("text/plain", Exposition::Text),
            ("application/openmetrics-text", Exposition::OpenMetrics),
            // Prometheus 2 and 3.
            (
                "application/openmetrics-text;version=1.0.0,application/openmetrics-text;version=0.0.1;q=0.75,\
                 text/plain;version=0.0.4;q=0.5,*/*;q=0.1",
                Exposition::OpenMetrics,
            ),
            ("text/plain; version=0.0.4, application/openmetrics-text; q=0.3", Exposition::Text),
            ("application/openmetrics-text;q=0", Exposition::Text),
        ];
        for (accept, format) in cases {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT, accept.parse().unwrap());
            assert_eq!(Exposition::accepted(&headers), format, "{accept}");
        }
        assert_eq!(Exposition::accepted(&HeaderMap::new()), Exposition::Text);
    }

    #[test]
    fn counters_and_infos_are_named_with_their_ending() {
        let openmetrics = "# HELP lines Lines read.\n# TYPE lines counter\n# UNIT lines x\nlines_total{log=\"# a\"} 3\n\
            # HELP build The build.\n# TYPE build info\nbuild_info{v=\"1\"} 1\n\
            # HELP open Open files.\n# TYPE open gauge\nopen 4\n# EOF\n";
        let text = "# HELP lines_total Lines read.\n# TYPE lines_total counter\nlines_total{log=\"# a\"} 3\n\
            # HELP build_info The build.\n# TYPE build_info gauge\nbuild_info{v=\"1\"} 1\n\
            # HELP open Open files.\n# TYPE open gauge\nopen 4\n";
        assert_eq!(Exposition::Text.encode(openmetrics.into()), text);
        assert_eq!(Exposition::OpenMetrics.encode(openmetrics.into()), openmetrics);
    }
}
