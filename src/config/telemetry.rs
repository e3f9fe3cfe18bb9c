//! Reads the settings of the log's format, the slow log, traces and metrics.

use std::path::Path;

use url::Url;

use super::kinds::{Kind, Raw, switch, text_kind, time_ms, whole};
use super::reader::{Reader, Section};
use super::{DAY_MS, ExtraSettings, secrets};
use crate::host::telemetry::{SLOW_ENTRIES_MAX, TelemetrySettings};
use crate::net::http_post::is_header;
use crate::net::secret::SecretValue;

/// The path at which an OTLP/HTTP collector receives traces.
const TRACES_PATH: &str = "/v1/traces";
/// The limits of `trace.headers`. A bearer token can have several kilobytes.
const HEADERS_MAX: usize = 16;
const HEADER_BYTES_MAX: usize = 8 << 10;

/// `log.format`: the form of a node's log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LogFormat {
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

pub(super) fn read<'a>(
    reader: &mut Reader<'a>,
    root: &Section<'a>,
    log: &Section<'a>,
    base: &Path,
    extra: &mut ExtraSettings,
) {
    let format = text_kind(|text| matches!(text, "text" | "json"), "\"text\" or \"json\"");
    if reader.or(log, "format", format, "text".into()) == "json" {
        extra.log_format = LogFormat::Json;
    }
    let default = TelemetrySettings::default();
    let (trace, metrics) = (reader.section(root, "trace"), reader.section(root, "metrics"));
    extra.host.telemetry = TelemetrySettings {
        slow_threshold_ms: reader.or(log, "slow_threshold", time_ms(0, DAY_MS), default.slow_threshold_ms),
        slow_entries: reader.or(log, "slow_entries", whole(0, SLOW_ENTRIES_MAX as u64), default.slow_entries),
        log_key_names: reader.or(log, "key_names", switch(), default.log_key_names),
        trace_endpoint: reader.or(&trace, "endpoint", endpoint(), default.trace_endpoint),
        trace_per_million: reader.or(&trace, "sample", share(), default.trace_per_million),
        trace_headers: secrets::read(reader, &trace, "headers", headers, base),
        trace_key_names: reader.or(&trace, "key_names", switch(), default.trace_key_names),
        metrics_key_names: reader.or(&metrics, "key_names", switch(), default.metrics_key_names),
    };
}

/// Returns a warning if `environment` names a collector in OpenTelemetry's own variables while tracing is off.
pub(super) fn warning(settings: &TelemetrySettings, environment: &[(String, String)]) -> Option<String> {
    let is_endpoint = |name: &str| matches!(name, "OTEL_EXPORTER_OTLP_ENDPOINT" | "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT");
    let (name, _) = environment.iter().find(|(name, _)| is_endpoint(name) && settings.trace_endpoint.is_none())?;
    Some(format!("environment variable {name} is ignored; set trace.endpoint to send traces"))
}

/// An OTLP/HTTP trace collector's URL, or `none`. A URL without a path gets [`TRACES_PATH`].
fn endpoint() -> Kind<Option<Url>> {
    let text = text_kind(|_| true, "").read;
    let read = move |raw: Raw| {
        let text = text(raw)?;
        if text == "none" {
            return Some(None);
        }
        let mut url = Url::parse(&text).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
        if url.path() == "/" {
            url.set_path(TRACES_PATH);
        }
        (url.username().is_empty() && url.password().is_none() && url.query().is_none()).then_some(Some(url))
    };
    Kind {
        read: Box::new(read),
        show: Box::new(|url: &Option<Url>| url.as_ref().map_or("none".into(), Url::to_string)),
        allowed:
            "\"none\" or the URL of an OTLP/HTTP collector, as \"http://127.0.0.1:4318\", without credentials or a \
                  query (put those in trace.headers)"
                .into(),
        // A rejected URL may contain a password.
        secret: true,
    }
}

/// A fraction, written as a number from 0 to 1 and stored in millionths.
fn share() -> Kind<u32> {
    let read = |raw: Raw| {
        let text = match raw {
            Raw::Typed(text) => text,
            Raw::Toml(value) => {
                value.as_float().map(|number| number.as_str()).or(value.as_integer().map(|number| number.as_str()))?
            }
        };
        let share = text.parse::<f64>().ok().filter(|share| *share == 0.0 || (1e-6..=1.0).contains(share))?;
        Some((share * 1e6).round() as u32)
    };
    Kind {
        read: Box::new(read),
        show: Box::new(|millionths: &u32| (f64::from(*millionths) / 1e6).to_string()),
        allowed: "0, or a share from 0.000001 to 1".into(),
        secret: false,
    }
}

/// A list of HTTP headers, which usually hold credentials.
fn headers() -> Kind<Vec<SecretValue>> {
    let read = |raw: Raw| {
        let texts = raw.texts().filter(|texts| texts.len() <= HEADERS_MAX)?;
        let header =
            |text: String| (text.len() <= HEADER_BYTES_MAX && is_header(&text)).then_some(SecretValue::new(text));
        texts.into_iter().map(header).collect()
    };
    Kind {
        read: Box::new(read),
        show: Box::new(|list: &Vec<SecretValue>| format!("({} given)", list.len())),
        allowed: "a list of at most 16 HTTP headers of up to 8KiB, as [\"authorization=Bearer TOKEN\"]".into(),
        secret: true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_gets_the_standard_path_and_may_hold_no_credentials() {
        let read = |text| (endpoint().read)(Raw::Typed(text)).map(|url| url.map(String::from));
        assert_eq!(read("none"), Some(None));
        assert_eq!(read("http://127.0.0.1:4318"), Some(Some("http://127.0.0.1:4318/v1/traces".into())));
        assert_eq!(read("https://example.net/otlp"), Some(Some("https://example.net/otlp".into())));
        for text in ["", "127.0.0.1:4318", "grpc://a:4317", "http://user:secret@a/", "http://a/?token=secret"] {
            assert_eq!(read(text), None, "{text}");
        }
    }

    #[test]
    fn a_share_lies_between_zero_and_one() {
        let read = |text| (share().read)(Raw::Typed(text));
        assert_eq!(["0", "0.001", "1"].map(read), [Some(0), Some(1_000), Some(1_000_000)]);
        assert_eq!(["-1", "1.5", "1e-9", "NaN", "half"].map(read), [None; 5]);
    }

    #[test]
    fn headers_must_be_valid_and_are_never_shown() {
        let read = |text| (headers().read)(Raw::Typed(text));
        let valid = read("authorization=Basic c2VjcmV0==,x-team=a").unwrap();
        assert_eq!((headers().show)(&valid), "(2 given)");
        assert_eq!(["no value", "a b=c", "a=line\nbreak"].map(read), [None, None, None]);
    }

    #[test]
    fn a_header_may_hold_a_long_token() {
        let is_valid = |bytes: usize| (headers().read)(Raw::Typed(&format!("a={}", "t".repeat(bytes - 2)))).is_some();
        assert!(is_valid(HEADER_BYTES_MAX) && !is_valid(HEADER_BYTES_MAX + 1));
    }
}
