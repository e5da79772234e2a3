//! Templates of the operator: Go templates that yield a partial pod.

use std::collections::{BTreeMap, BTreeSet};

use gotemplate::Templates;
use serde_json::{Value, json};

use crate::yaml::parse_yaml;

/// Templates in the injector's configuration.
pub(crate) struct CustomTemplates {
    parsed: Templates,
    /// Names that pods can ask for, without those that templates define for each other.
    names: BTreeSet<String>,
}

impl CustomTemplates {
    pub(crate) fn parse(texts: &BTreeMap<String, String>, problems: &mut Vec<String>) -> Self {
        let mut parsed = Templates::default();
        for (name, text) in texts {
            if let Err(error) = parsed.add(name, text) {
                problems.push(format!("config: templates.{name}: {error}"));
            }
        }
        Self { parsed, names: texts.keys().cloned().collect() }
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(String::as_str)
    }

    /// Renders a template and parses the result.
    pub(crate) fn render(&self, name: &str, data: &Value) -> Result<Value, String> {
        let text = self.parsed.render(name, data).map_err(|error| format!("template {name}: {error}"))?;
        let documents =
            parse_yaml(&text).map_err(|error| format!("template {name}: its output is not YAML: {error}"))?;
        let pod = documents.into_iter().next().unwrap_or_else(|| json!({}));
        let is_part = |key: &String| ["metadata", "spec"].contains(&key.as_str());
        if !pod.as_object().is_some_and(|fields| fields.keys().all(is_part)) {
            return Err(format!("template {name}: must yield a partial pod, with only metadata and spec"));
        }
        Ok(pod)
    }
}
