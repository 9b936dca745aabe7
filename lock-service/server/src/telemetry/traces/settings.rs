//! Decides where traces go and which requests are traced: from the node's own settings, and then from OpenTelemetry's
//! variables `OTEL_*`. The libraries read further variables by themselves: the headers and the resource's attributes.
//!
//! Platforms set these variables for all their programs, so a bad value never keeps a node from starting. The node
//! logs a warning, which names the variable but not its value.

use std::num::NonZero;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use axum::http::Uri;
use opentelemetry_otlp::Protocol;

use super::sampling::Sampling;

/// Added to the address of a collector.
const PATH: &str = "/v1/traces";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_INTERVAL: Duration = Duration::from_millis(500);
const DEFAULT_QUEUE_CAPACITY: usize = 16 * 1024;
/// The SDK allocates the whole queue at once.
const MAX_QUEUE_CAPACITY: usize = 1024 * 1024;

/// The node's own settings for traces. They override OpenTelemetry's variables.
#[derive(Debug, Default)]
pub struct TraceFlags {
    pub collector: Option<Uri>,
    pub service_name: Option<String>,
    pub ratio: Option<f64>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct TraceConfig {
    /// The URL at which the collector accepts traces.
    pub collector: Uri,
    pub protocol: Protocol,
    /// `None` leaves the name to the resource's attributes.
    pub service_name: Option<String>,
    pub sampling: Sampling,
    /// False if only a variable names the collector: a platform may have set it without the operator's knowledge.
    pub sends_lock_names: bool,
    /// How long a batch may take, with all its retries.
    pub timeout: Duration,
    /// The pause between two batches that are not full.
    pub interval: Duration,
    /// How many spans can wait for their batch. Further spans are dropped.
    pub queue_capacity: usize,
    /// The CAs of the collector. `None` for those of the machine.
    pub authorities: Option<PathBuf>,
    pub client_certificate: Option<PathBuf>,
    pub client_key: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "expected the address of a collector that accepts OTLP over HTTP or HTTPS, for example http://127.0.0.1:4318. \
     Credentials belong in OTEL_EXPORTER_OTLP_HEADERS"
)]
pub struct InvalidCollector;

/// Parses a collector's address, with or without `http://` and `/v1/traces`. Returns the full URL for traces.
pub fn parse_collector(text: &str) -> Result<Uri, InvalidCollector> {
    let scheme = if text.contains("://") { "" } else { "http://" };
    let trimmed = text.trim_end_matches('/');
    let base = trimmed.strip_suffix(PATH).unwrap_or(trimmed);
    let url = parse_url(&format!("{scheme}{}{PATH}", base.trim_end_matches('/')))?;
    // If the address has a query or a fragment, the appended path becomes part of it and is lost.
    if url.path().ends_with(PATH) {
        Ok(url)
    } else {
        Err(InvalidCollector)
    }
}

fn parse_url(text: &str) -> Result<Uri, InvalidCollector> {
    let url: Uri = text.parse().map_err(|_| InvalidCollector)?;
    match (url.scheme_str(), url.authority()) {
        (Some("http" | "https"), Some(authority)) if !authority.as_str().contains('@') => Ok(url),
        _ => Err(InvalidCollector),
    }
}

impl TraceConfig {
    /// Returns `None` if the node sends no traces. `environment` returns the value of a variable.
    pub fn resolve(
        flags: TraceFlags,
        environment: &dyn Fn(&str) -> Option<String>,
    ) -> Option<Self> {
        let variables = Variables(environment);
        let has_own_collector = flags.collector.is_some();
        let (collector, protocol) = match flags.collector {
            Some(collector) => {
                let protocol = variables.protocol(Protocol::HttpJson, "the node sends http/json");
                (collector, protocol.unwrap_or(Protocol::HttpJson))
            }
            None => (
                variables.collector()?,
                variables.protocol(Protocol::HttpBinary, "the node sends no traces")?,
            ),
        };
        variables.check_headers();
        let milliseconds = |name: &str| {
            let number = variables.positive::<NonZero<u32>>(name)?;
            Some(Duration::from_millis(number.get().into()))
        };
        let file = |setting| Some(variables.of_exporter(setting)?.1.into());
        Some(Self {
            collector,
            protocol,
            service_name: flags
                .service_name
                .or_else(|| variables.get("OTEL_SERVICE_NAME")),
            sampling: flags
                .ratio
                .map_or_else(|| variables.sampling(), Sampling::ParentOrRatio),
            sends_lock_names: has_own_collector,
            timeout: variables
                .of_exporter("TIMEOUT")
                .and_then(|(name, _)| milliseconds(&name))
                .unwrap_or(DEFAULT_TIMEOUT),
            interval: milliseconds("OTEL_BSP_SCHEDULE_DELAY").unwrap_or(DEFAULT_INTERVAL),
            queue_capacity: variables
                .positive("OTEL_BSP_MAX_QUEUE_SIZE")
                .map_or(DEFAULT_QUEUE_CAPACITY, NonZero::get)
                .min(MAX_QUEUE_CAPACITY),
            authorities: file("CERTIFICATE"),
            client_certificate: file("CLIENT_CERTIFICATE"),
            client_key: file("CLIENT_KEY"),
        })
    }
}

/// <https://opentelemetry.io/docs/specs/otel/configuration/sdk-environment-variables/>
struct Variables<'a>(&'a dyn Fn(&str) -> Option<String>);

impl Variables<'_> {
    /// An empty variable counts as not set.
    fn get(&self, name: &str) -> Option<String> {
        let value = self.0(name)?.trim().to_owned();
        (!value.is_empty()).then_some(value)
    }

    fn keyword(&self, name: &str) -> Option<String> {
        Some(self.get(name)?.to_ascii_lowercase())
    }

    fn positive<T: FromStr>(&self, name: &str) -> Option<T> {
        self.get(name)?
            .parse()
            .inspect_err(|_| tracing::warn!("{name} is ignored: expected a whole number above 0"))
            .ok()
    }

    /// Returns the name and the value of the variable for traces, or else of the one for all kinds of telemetry.
    fn of_exporter(&self, setting: &str) -> Option<(String, String)> {
        ["TRACES_", ""].into_iter().find_map(|kind| {
            let name = format!("OTEL_EXPORTER_OTLP_{kind}{setting}");
            self.get(&name).map(|value| (name, value))
        })
    }

    fn collector(&self) -> Option<Uri> {
        let is_disabled = self.keyword("OTEL_SDK_DISABLED").as_deref() == Some("true");
        let wants_otlp = self
            .keyword("OTEL_TRACES_EXPORTER")
            .is_none_or(|names| names.split(',').any(|name| name.trim() == "otlp"));
        if is_disabled || !wants_otlp {
            return None;
        }
        let (name, address) = self.of_exporter("ENDPOINT")?;
        let url = if name == opentelemetry_otlp::OTEL_EXPORTER_OTLP_TRACES_ENDPOINT {
            parse_url(&address)
        } else {
            parse_collector(&address)
        };
        url.inspect_err(|error| tracing::warn!("the node sends no traces: {name}: {error}"))
            .ok()
    }

    /// Returns `None` for a protocol that the node cannot speak, and logs the `consequence`.
    fn protocol(&self, default: Protocol, consequence: &str) -> Option<Protocol> {
        let Some((name, protocol)) = self.of_exporter("PROTOCOL") else {
            return Some(default);
        };
        match protocol.to_ascii_lowercase().as_str() {
            "http/json" => Some(Protocol::HttpJson),
            "http/protobuf" => Some(Protocol::HttpBinary),
            _ => {
                tracing::warn!("{consequence}: {name} is neither http/protobuf nor http/json");
                None
            }
        }
    }

    /// The exporter leaves out a malformed header without a word.
    fn check_headers(&self) {
        if let Some((name, headers)) = self.of_exporter("HEADERS")
            && headers.split_terminator(',').any(|it| !it.contains('='))
        {
            tracing::warn!("a part of {name} is ignored: expected NAME=VALUE,NAME=VALUE");
        }
    }

    fn sampling(&self) -> Sampling {
        match self.keyword("OTEL_TRACES_SAMPLER").as_deref() {
            None | Some("parentbased_always_on") => Sampling::ParentOrRatio(1.0),
            Some("parentbased_always_off") => Sampling::ParentOrRatio(0.0),
            Some("parentbased_traceidratio") => Sampling::ParentOrRatio(self.ratio()),
            Some("always_on") => Sampling::Ratio(1.0),
            Some("always_off") => Sampling::Ratio(0.0),
            Some("traceidratio") => Sampling::Ratio(self.ratio()),
            Some(_) => {
                tracing::warn!("OTEL_TRACES_SAMPLER is ignored: the node has no such sampler");
                Sampling::ParentOrRatio(1.0)
            }
        }
    }

    fn ratio(&self) -> f64 {
        match self.get("OTEL_TRACES_SAMPLER_ARG").map(|text| text.parse()) {
            None => 1.0,
            Some(Ok(ratio @ 0.0..=1.0)) => ratio,
            Some(_) => {
                tracing::warn!("OTEL_TRACES_SAMPLER_ARG is ignored: expected a number from 0 to 1");
                1.0
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `variables` has words such as `NAME=VALUE`. Their names lack `OTEL_`, and `*` stands for `EXPORTER_OTLP`.
    fn resolve(flags: TraceFlags, variables: &str) -> Option<TraceConfig> {
        let variables = variables.replace('*', "EXPORTER_OTLP");
        TraceConfig::resolve(flags, &|name| {
            let start = format!("{}=", name.strip_prefix("OTEL_")?);
            let mut words = variables.split_whitespace();
            words.find_map(|word| Some(word.strip_prefix(&start)?.to_owned()))
        })
    }

    fn from_variables(variables: &str) -> TraceConfig {
        let variables = format!("*_ENDPOINT=http://a {variables}");
        resolve(TraceFlags::default(), &variables).unwrap()
    }

    #[test]
    fn collector_address_can_have_a_path_and_no_scheme() {
        for text in [
            "http://a:4318",
            "http://a:4318/",
            "http://a:4318/v1/traces",
            "http://a:4318/v1/traces/",
            "HTTP://a:4318",
            "a:4318",
        ] {
            let uri = parse_collector(text).unwrap();
            assert_eq!(uri.to_string(), "http://a:4318/v1/traces", "{text}");
        }
    }

    #[test]
    fn resolve_finds_the_collector_in_variables() {
        for (variables, expected) in [
            ("", None),
            ("*_ENDPOINT=", None),
            ("*_ENDPOINT=https://a/b/", Some("https://a/b/v1/traces")),
            (
                "*_ENDPOINT=a *_TRACES_ENDPOINT=http://b/c",
                Some("http://b/c"),
            ),
            (
                "*_ENDPOINT=a *_TRACES_ENDPOINT=",
                Some("http://a/v1/traces"),
            ),
            (
                "*_ENDPOINT=a SDK_DISABLED=false",
                Some("http://a/v1/traces"),
            ),
            (
                "*_ENDPOINT=a TRACES_EXPORTER=console,otlp",
                Some("http://a/v1/traces"),
            ),
            ("*_ENDPOINT=a SDK_DISABLED=TRUE", None),
            ("*_ENDPOINT=a TRACES_EXPORTER=none", None),
            ("*_ENDPOINT=a *_PROTOCOL=grpc", None),
            ("*_ENDPOINT=unix:///run/otel", None),
            ("*_TRACES_ENDPOINT=https://me:secret@a/", None),
        ] {
            let config = resolve(TraceFlags::default(), variables);
            let url = config.map(|config| config.collector.to_string());
            assert_eq!(url.as_deref(), expected, "{variables}");
        }
    }

    #[test]
    fn resolve_prefers_flags_to_variables() {
        let flags = TraceFlags {
            collector: parse_collector("own").ok(),
            service_name: Some("own".to_owned()),
            ratio: Some(0.5),
        };
        let variables = "*_TRACES_ENDPOINT=http://b/ *_PROTOCOL=grpc SDK_DISABLED=true SERVICE_NAME=b \
                         TRACES_SAMPLER=always_off";
        let config = resolve(flags, variables).unwrap();
        assert_eq!(config.collector, "http://own/v1/traces");
        assert_eq!(config.protocol, Protocol::HttpJson);
        assert_eq!(config.service_name.as_deref(), Some("own"));
        assert_eq!(config.sampling, Sampling::ParentOrRatio(0.5));
        assert!(config.sends_lock_names);
    }

    #[test]
    fn resolve_reads_the_sampler() {
        for (sampler, argument, expected) in [
            ("always_on", "", Sampling::Ratio(1.0)),
            ("ALWAYS_OFF", "", Sampling::Ratio(0.0)),
            ("traceidratio", "0.25", Sampling::Ratio(0.25)),
            ("traceidratio", "NaN", Sampling::Ratio(1.0)),
            ("parentbased_always_off", "", Sampling::ParentOrRatio(0.0)),
            (
                "parentbased_traceidratio",
                "0.1",
                Sampling::ParentOrRatio(0.1),
            ),
            ("xray", "0.1", Sampling::ParentOrRatio(1.0)),
        ] {
            let variables = format!("TRACES_SAMPLER={sampler} TRACES_SAMPLER_ARG={argument}");
            assert_eq!(from_variables(&variables).sampling, expected, "{variables}");
        }
    }

    #[test]
    fn resolve_ignores_bad_numbers() {
        let bad = from_variables("*_TIMEOUT=3s BSP_SCHEDULE_DELAY=0 BSP_MAX_QUEUE_SIZE=-1");
        assert_eq!(bad, from_variables(""));
        let huge = from_variables("BSP_MAX_QUEUE_SIZE=999999999999");
        assert_eq!(huge.queue_capacity, MAX_QUEUE_CAPACITY);
    }
}
