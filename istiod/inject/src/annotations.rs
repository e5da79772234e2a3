//! Annotations with which a pod configures its sidecar.

use registry::config::decode::nearest;
use registry::model::mesh::InboundInterceptionMode;
use serde_json::Value;

use crate::capture::{self, Capture};
use crate::json::{entries, set};
use crate::proxy_config::{self, Overlay};

/// Prefixes under which an unknown annotation is probably a mistake.
const PREFIXES: [&str; 6] = [
    "sidecar.istio.io/",
    capture::PREFIX,
    "status.sidecar.istio.io/",
    "readiness.status.sidecar.istio.io/",
    "proxy.istio.io/",
    "inject.istio.io/",
];

const STATS: &str = "the statistics of the proxy cannot be configured";
const VIRTUAL_INTERFACES: &str = "traffic of virtual interfaces is not rerouted";

/// Annotations of Istio that have no effect, with the reason.
const WITHOUT_EFFECT: [(&str, &str); 19] = [
    ("sidecar.istio.io/proxyImageType", "the image has no variants"),
    ("sidecar.istio.io/bootstrapOverride", "the proxy has no bootstrap file"),
    ("sidecar.istio.io/enableCoreDump", "Istio has removed it"),
    ("sidecar.istio.io/componentLogLevel", "the sidecar has one log level, sidecar.istio.io/logLevel"),
    ("sidecar.istio.io/agentLogLevel", "the sidecar has one log level, sidecar.istio.io/logLevel"),
    ("sidecar.istio.io/statsInclusionPrefixes", STATS),
    ("sidecar.istio.io/statsInclusionSuffixes", STATS),
    ("sidecar.istio.io/statsInclusionRegexps", STATS),
    ("sidecar.istio.io/statsHistogramBuckets", STATS),
    ("sidecar.istio.io/statsHistogramBins", STATS),
    ("sidecar.istio.io/statsFlushInterval", STATS),
    ("sidecar.istio.io/statsEvictionInterval", STATS),
    ("sidecar.istio.io/statsCompression", STATS),
    ("sidecar.istio.io/extraStatTags", STATS),
    ("readiness.status.sidecar.istio.io/applicationPorts", "give the application a readiness probe instead"),
    ("traffic.sidecar.istio.io/kubevirtInterfaces", VIRTUAL_INTERFACES),
    ("istio.io/reroute-virtual-interfaces", VIRTUAL_INTERFACES),
    ("ambient.istio.io/bypass-inbound-capture", "ambient mode is not supported"),
    ("ambient.istio.io/dns-capture", "ambient mode is not supported"),
];

/// Annotations that other modules read.
const READ_ELSEWHERE: [&str; 3] = [crate::policy::INJECT, crate::status::STATUS, crate::status::OVERRIDES];

/// Function that parses the text of an annotation into the settings.
type Parse = fn(&mut Annotations, &str) -> Result<(), String>;

/// Annotations with an effect, except those of [`capture`].
const PARSERS: [(&str, Parse); 19] = [
    ("inject.istio.io/templates", |a, text| some(&mut a.templates, names(text))),
    ("prometheus.istio.io/merge-metrics", |a, text| some(&mut a.merge_metrics, parse_bool(text))),
    ("proxy.istio.io/config", |a, text| {
        a.proxy_config = Overlay::parse(text, &mut a.warnings)?;
        Ok(())
    }),
    ("readiness.status.sidecar.istio.io/failureThreshold", |a, text| a.probe("failureThreshold", text)),
    ("readiness.status.sidecar.istio.io/initialDelaySeconds", |a, text| a.probe("initialDelaySeconds", text)),
    ("readiness.status.sidecar.istio.io/periodSeconds", |a, text| a.probe("periodSeconds", text)),
    ("sidecar.istio.io/discoveryAddress", |a, text| some(&mut a.address, proxy_config::address(text))),
    ("sidecar.istio.io/interceptionMode", |a, text| some(&mut a.interception, interception(text))),
    ("sidecar.istio.io/logLevel", |a, text| some(&mut a.log_level, log_level(text))),
    ("sidecar.istio.io/nativeSidecar", |a, text| some(&mut a.native, parse_bool(text))),
    ("sidecar.istio.io/proxyCPU", |a, text| a.resource(["requests", "cpu"], text)),
    ("sidecar.istio.io/proxyCPULimit", |a, text| a.resource(["limits", "cpu"], text)),
    ("sidecar.istio.io/proxyImage", |a, text| some(&mut a.image, image(text))),
    ("sidecar.istio.io/proxyMemory", |a, text| a.resource(["requests", "memory"], text)),
    ("sidecar.istio.io/proxyMemoryLimit", |a, text| a.resource(["limits", "memory"], text)),
    ("sidecar.istio.io/rewriteAppHTTPProbers", |a, text| some(&mut a.rewrite_probes, parse_bool(text))),
    ("sidecar.istio.io/userVolume", |a, text| {
        a.volumes = named(text, r#"{"certs": {"secret": {"secretName": "certs"}}}"#)?;
        Ok(())
    }),
    ("sidecar.istio.io/userVolumeMount", |a, text| {
        a.mounts = named(text, r#"{"certs": {"mountPath": "/etc/certs"}}"#)?;
        Ok(())
    }),
    ("status.sidecar.istio.io/port", |a, text| some(&mut a.status_port, capture::port(text))),
];

/// Settings in the annotations of a pod.
#[derive(Debug, Default)]
pub(crate) struct Annotations {
    pub(crate) templates: Option<Vec<String>>,
    pub(crate) proxy_config: Overlay,
    /// Capture settings, with the defaults for missing annotations.
    pub(crate) capture: Capture,
    /// Address of the control plane.
    pub(crate) address: Option<String>,
    pub(crate) interception: Option<InboundInterceptionMode>,
    pub(crate) log_level: Option<String>,
    pub(crate) native: Option<bool>,
    pub(crate) image: Option<String>,
    pub(crate) rewrite_probes: Option<bool>,
    pub(crate) merge_metrics: Option<bool>,
    pub(crate) status_port: Option<u16>,
    /// Requests and limits of the sidecar; null without annotations.
    pub(crate) resources: Value,
    /// Fields of the sidecar's readiness probe; null without annotations.
    pub(crate) readiness: Value,
    pub(crate) volumes: Vec<Value>,
    pub(crate) mounts: Vec<Value>,
    pub(crate) warnings: Vec<String>,
}

impl Annotations {
    /// Parses the annotations of a pod. The error has one entry for each invalid annotation.
    pub(crate) fn parse(pod: &Value, capture: &Capture) -> Result<Self, Vec<String>> {
        let mut parsed = Self { capture: capture.clone(), ..Self::default() };
        let mut problems = Vec::new();
        for (name, value) in entries(pod, "/metadata/annotations") {
            if let Err(problem) = parsed.read(name, value) {
                problems.push(format!("annotation {name}: {problem}"));
            }
        }
        if problems.is_empty() { Ok(parsed) } else { Err(problems) }
    }

    fn read(&mut self, name: &str, value: &Value) -> Result<(), String> {
        let text = || value.as_str().ok_or_else(|| format!("must be a string; put {value} in quotes"));
        let traffic = name.strip_prefix(capture::PREFIX);
        if let Some((_, parse)) = PARSERS.iter().find(|(known, _)| *known == name) {
            parse(self, text()?)?;
        } else if let Some(setting) = traffic.filter(|key| capture::SETTINGS.iter().any(|(n, _)| n == key)) {
            self.capture.set(setting, text()?)?;
        } else if let Some((_, reason)) = WITHOUT_EFFECT.iter().find(|(known, _)| *known == name) {
            self.warnings.push(format!("annotation {name} has no effect: {reason}"));
        } else if PREFIXES.iter().any(|prefix| name.starts_with(prefix)) && !READ_ELSEWHERE.contains(&name) {
            let traffic = capture::SETTINGS.map(|(setting, _)| format!("{}{setting}", capture::PREFIX));
            let mut known: Vec<&str> = PARSERS.iter().map(|(name, _)| *name).collect();
            known.extend(traffic.iter().map(String::as_str).chain([crate::policy::INJECT]));
            let hint =
                nearest(name, &known).map(|near| format!("; did you mean {near}?")).unwrap_or_default();
            self.warnings.push(format!("annotation {name} is unknown and has no effect{hint}"));
        }
        Ok(())
    }

    fn resource(&mut self, path: [&str; 2], text: &str) -> Result<(), String> {
        if !is_quantity(text) {
            return Err(format!("must be a quantity such as 100m or 128Mi, this is {text:?}"));
        }
        set(&mut self.resources, &path, text);
        Ok(())
    }

    fn probe(&mut self, field: &str, text: &str) -> Result<(), String> {
        let number = text.parse::<i32>().ok().filter(|number| *number >= 0);
        let number = number.ok_or_else(|| format!("must be a whole number from 0, this is {text:?}"))?;
        set(&mut self.readiness, &[field], number);
        Ok(())
    }
}

/// Parses a boolean in the spellings that Istio has accepted.
pub(crate) fn parse_bool(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" | "yes" | "y" | "on" => Ok(true),
        "false" | "f" | "0" | "no" | "n" | "off" => Ok(false),
        _ => Err(format!("must be \"true\" or \"false\", this is {text:?}")),
    }
}

fn some<T>(slot: &mut Option<T>, parsed: Result<T, String>) -> Result<(), String> {
    *slot = Some(parsed?);
    Ok(())
}

fn names(text: &str) -> Result<Vec<String>, String> {
    let names: Vec<String> = text.split(',').map(|name| name.trim().to_owned()).collect();
    if names.iter().any(String::is_empty) {
        return Err(format!("must be names of templates such as sidecar,custom, this is {text:?}"));
    }
    Ok(names)
}

fn interception(text: &str) -> Result<InboundInterceptionMode, String> {
    match text {
        "REDIRECT" => Ok(InboundInterceptionMode::Redirect),
        "NONE" => Ok(InboundInterceptionMode::None),
        "TPROXY" => Err(proxy_config::NO_TPROXY.to_owned()),
        _ => Err(format!("must be REDIRECT or NONE, this is {text:?}")),
    }
}

fn log_level(text: &str) -> Result<String, String> {
    const LEVELS: [&str; 8] = ["trace", "debug", "info", "warning", "warn", "error", "critical", "off"];
    if LEVELS.contains(&text) {
        Ok(text.to_owned())
    } else {
        Err(format!("must be one of {}, this is {text:?}", LEVELS.join(", ")))
    }
}

fn image(text: &str) -> Result<String, String> {
    if text.contains('/') && !text.contains(char::is_whitespace) {
        Ok(text.to_owned())
    } else {
        Err(format!("must be a full image name such as example.com/istio-agent:1.0, this is {text:?}"))
    }
}

/// Returns true for a Kubernetes quantity that is not negative.
fn is_quantity(text: &str) -> bool {
    const UNITS: [&str; 16] =
        ["", "n", "u", "m", "k", "M", "G", "T", "P", "E", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
    let (number, unit) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let exponent = unit.strip_prefix(['e', 'E']).is_some_and(|digits| digits.parse::<i8>().is_ok());
    number.parse::<f64>().is_ok() && (exponent || UNITS.contains(&unit))
}

/// Parses volumes or mounts: a JSON object by name, or a list of objects with names.
fn named(text: &str, example: &str) -> Result<Vec<Value>, String> {
    let expected = format!("must be JSON such as {example}");
    let parsed: Value = serde_json::from_str(text).map_err(|error| format!("{expected}: {error}"))?;
    let entries: Option<Vec<Value>> = match parsed {
        Value::Array(list) => {
            list.into_iter().map(|entry| entry.get("name").is_some().then_some(entry)).collect()
        }
        Value::Object(by_name) => (by_name.into_iter())
            .map(|(name, entry)| {
                let Value::Object(fields) = entry else { return None };
                Some([("name".to_owned(), name.into())].into_iter().chain(fields).collect())
            })
            .collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => None,
    };
    entries.ok_or(expected)
}
