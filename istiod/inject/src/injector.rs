//! Configuration of the injection: the keys `config` and `values` of the injector's `ConfigMap`.

use std::collections::BTreeMap;

use registry::config::decode::{Decode, Decoder, nearest};
use registry::config::{Path, yaml};
use registry::model::mesh::LabelSelector;
use serde_json::{Value, json};

use crate::SIDECAR_TEMPLATE;
use crate::capture::Capture;
use crate::json::{at, scalar, set};
use crate::template::CustomTemplates;

/// Keys of `config`.
const KEYS: [&str; 7] = [
    "policy",
    "defaultTemplates",
    "templates",
    "aliases",
    "injectedAnnotations",
    "neverInjectSelector",
    "alwaysInjectSelector",
];

/// Mistakes in the injector's configuration, each with its key and field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("; "))]
pub struct InvalidConfig(pub Vec<String>);

/// Configuration of the injection for one cluster.
pub struct Injector {
    /// True if pods that no label, annotation or selector decides on get a sidecar.
    pub(crate) enabled: bool,
    pub(crate) never: Vec<LabelSelector>,
    pub(crate) always: Vec<LabelSelector>,
    pub(crate) annotations: BTreeMap<String, String>,
    pub(crate) templates: CustomTemplates,
    /// Capture settings of pods without annotations.
    pub(crate) capture: Capture,
    /// Values of the Helm chart.
    pub(crate) values: Value,
    default_templates: Vec<String>,
    aliases: BTreeMap<String, Vec<String>>,
}

impl Injector {
    /// Parses the keys `config` and `values`, which are YAML or JSON.
    ///
    /// # Errors
    ///
    /// Returns all mistakes of both texts.
    pub fn parse(config: &str, values: &str) -> Result<Self, InvalidConfig> {
        let mut problems = Vec::new();
        let config = document("config", config, &mut problems);
        let values = document("values", values, &mut problems);
        for key in config.as_object().into_iter().flat_map(|fields| fields.keys()) {
            if !KEYS.contains(&key.as_str()) {
                let fix = nearest(key, &KEYS).map_or_else(|| KEYS.join(", "), str::to_owned);
                problems.push(format!("config: {key}: unknown field; use {fix}"));
            }
        }
        let policy: String = field(&config, "policy", &mut problems);
        if !["", "enabled", "disabled"].contains(&policy.as_str()) {
            problems.push(format!("config: policy: must be enabled or disabled, this is {policy:?}"));
        }
        let templates = field(&config, "templates", &mut problems);
        let injector = Self {
            enabled: policy != "disabled",
            never: field(&config, "neverInjectSelector", &mut problems),
            always: field(&config, "alwaysInjectSelector", &mut problems),
            annotations: field(&config, "injectedAnnotations", &mut problems),
            templates: CustomTemplates::parse(&templates, &mut problems),
            capture: Capture::from_values(&values, &mut problems),
            default_templates: field(&config, "defaultTemplates", &mut problems),
            aliases: field(&config, "aliases", &mut problems),
            values,
        };
        if problems.is_empty() {
            if let Err(problem) = injector.template_names(None) {
                problems.push(format!("config: defaultTemplates: {problem}"));
            }
            if injector.image().is_none() {
                problems.push("values: global.hub and global.tag: are required for the image".to_owned());
            }
        }
        if problems.is_empty() { Ok(injector) } else { Err(InvalidConfig(problems)) }
    }

    /// Sets the ID of the cluster and, unless it is empty, its network. They replace those in the values.
    #[must_use]
    pub fn in_cluster(mut self, cluster: &str, network: &str) -> Self {
        set(&mut self.values, &["global", "multiCluster", "clusterName"], cluster);
        if !network.is_empty() {
            set(&mut self.values, &["global", "network"], network);
        }
        self
    }

    /// Returns the value at a JSON pointer as text, unless it is missing or empty.
    pub(crate) fn value(&self, pointer: &str) -> Option<String> {
        scalar(at(&self.values, pointer)).filter(|text| !text.is_empty())
    }

    /// Returns the boolean value at a JSON pointer.
    pub(crate) fn flag(&self, pointer: &str) -> Option<bool> {
        self.value(pointer)?.parse().ok()
    }

    pub(crate) fn revision(&self) -> String {
        self.value("/revision").unwrap_or_else(|| "default".to_owned())
    }

    /// Returns the image of the agent. A name with a slash is complete.
    pub(crate) fn image(&self) -> Option<String> {
        let name = self.value("/global/proxy/image").unwrap_or_else(|| "istio-agent".to_owned());
        if name.contains('/') {
            return Some(name);
        }
        Some(format!("{}/{name}:{}", self.value("/global/hub")?, self.value("/global/tag")?))
    }

    /// Returns the templates that a pod asks for, or the default ones, with aliases replaced.
    pub(crate) fn template_names(&self, asked: Option<&[String]>) -> Result<Vec<String>, String> {
        let built_in = [SIDECAR_TEMPLATE.to_owned()];
        let defaults = if self.default_templates.is_empty() { &built_in } else { &*self.default_templates };
        let expanded = asked.unwrap_or(defaults).iter().flat_map(|name| {
            self.aliases.get(name).map_or(std::slice::from_ref(name), Vec::as_slice).iter().cloned()
        });
        let mut names = Vec::new();
        for name in expanded {
            if name != SIDECAR_TEMPLATE && !self.templates.contains(&name) {
                let custom = self.templates.names().filter(|name| *name != SIDECAR_TEMPLATE);
                let known: Vec<&str> = [SIDECAR_TEMPLATE].into_iter().chain(custom).collect();
                return Err(format!("there is no template {name:?}; use one of {}", known.join(", ")));
            }
            if !names.contains(&name) {
                names.push(name);
            }
        }
        Ok(names)
    }
}

/// Parses a text with one mapping. An empty text is an empty mapping.
fn document(key: &str, text: &str, problems: &mut Vec<String>) -> Value {
    let (documents, errors) = yaml::read(text);
    problems.extend(errors.iter().map(|e| format!("{key}:{}:{}: {}", e.at.line, e.at.column, e.message)));
    match documents.iter().find(|node| !node.is_null()).map(|node| node.to_json()) {
        Some(value) if value.is_object() => value,
        Some(_) => {
            problems.push(format!("{key}: must be a mapping"));
            json!({})
        }
        None => json!({}),
    }
}

/// Decodes a field of `config`; the default if it is absent or wrong.
fn field<T: Decode + Default>(config: &Value, key: &str, problems: &mut Vec<String>) -> T {
    let Some(value) = config.get(key).filter(|value| !value.is_null()) else { return T::default() };
    let mut cx = Decoder::at(Path::default().key(key));
    let decoded = T::decode(&registry::config::node::Node::from_json(value), &mut cx);
    problems.extend(cx.errors.iter().map(|error| format!("config: {}: {}", error.path, error.message)));
    decoded.unwrap_or_default()
}
