//! Values of a chart from its defaults, files and `--set`.

use anyhow::{Context, bail, ensure};
use serde_json::{Map, Value, json};

use super::chart::{self, Chart};
use super::schema;
use crate::kubernetes::text;

/// Fields of Istio's `IstioOperator`, and the values that they set.
const OPERATOR_FIELDS: [(&str, &str); 13] = [
    ("hub", "global.hub"),
    ("tag", "global.tag"),
    ("namespace", "global.istioNamespace"),
    ("components.cni.enabled", "cni.enabled"),
    ("components.cni.k8s.resources", "cni.resources"),
    ("components.pilot.k8s.replicaCount", "pilot.replicaCount"),
    ("components.pilot.k8s.resources", "pilot.resources"),
    ("components.pilot.k8s.nodeSelector", "pilot.nodeSelector"),
    ("components.pilot.k8s.tolerations", "pilot.tolerations"),
    ("components.pilot.k8s.affinity", "pilot.affinity"),
    ("components.pilot.k8s.podAnnotations", "pilot.podAnnotations"),
    ("components.pilot.k8s.serviceAnnotations", "pilot.serviceAnnotations"),
    ("components.pilot.k8s.priorityClassName", "global.priorityClassName"),
];

/// Values that the user gave. `null` removes a default.
#[derive(Debug)]
pub(super) struct Overrides {
    values: Value,
    schema: Value,
}

impl Overrides {
    pub(super) fn new() -> anyhow::Result<Self> {
        Ok(Self { values: json!({}), schema: chart::schema()? })
    }

    /// Merges in the text of a file with values or with an `IstioOperator`.
    pub(super) fn add_file(&mut self, name: &str, yaml: &str) -> anyhow::Result<()> {
        for mut document in chart::parse_documents(name, yaml)? {
            if text(&document, "/kind") == "IstioOperator" {
                document = take(&mut document, "spec").unwrap_or_else(|| json!({}));
            }
            ensure!(document.is_object(), "{name}: expected a map of values, or an IstioOperator");
            let mut values = take(&mut document, "values").unwrap_or_else(|| json!({}));
            for (field, path) in OPERATOR_FIELDS {
                if let Some(value) = take(&mut document, field) {
                    *place(&mut values, &parse_path(path)?)? = value;
                }
            }
            merge(&mut self.values, document);
            merge(&mut self.values, values);
        }
        Ok(())
    }

    /// Sets one value from `PATH=VALUE`.
    pub(super) fn set(&mut self, assignment: &str) -> anyhow::Result<()> {
        let context = || format!("--set {assignment}");
        let (path, value) = assignment.split_once('=').context("write PATH=VALUE").with_context(context)?;
        let renamed = OPERATOR_FIELDS.into_iter().find_map(|(field, target)| {
            let rest =
                path.strip_prefix(field).filter(|rest| rest.is_empty() || rest.starts_with(['.', '[']))?;
            Some(format!("{target}{rest}"))
        });
        let path = renamed.as_deref().or(path.strip_prefix("values.")).unwrap_or(path);
        let steps = parse_path(path).with_context(context)?;
        let schema = steps.iter().try_fold(&self.schema, |schema, step| match step {
            Step::Key(key) => schema::property(schema, key),
            Step::Index(_) => schema.get("items"),
        });
        let value = parse_value(value, schema.unwrap_or(&Value::Null));
        *place(&mut self.values, &steps).with_context(context)? = value;
        Ok(())
    }

    /// Selects the chart by the profile, and returns its complete values.
    pub(super) fn complete(self) -> anyhow::Result<(Chart, Value)> {
        let chart =
            if text(&self.values, "/profile") == "remote" { chart::REMOTE } else { chart::CONTROL_PLANE };
        let mut values = chart.default_values()?;
        merge(&mut values, self.values);
        remove_nulls(&mut values);
        let errors = schema::errors(&self.schema, &values, "");
        ensure!(errors.is_empty(), "invalid values:\n  {}", errors.join("\n  "));
        Ok((chart, values))
    }
}

/// Part of the path of a value.
#[derive(Debug)]
enum Step {
    Key(String),
    Index(usize),
}

/// Parses a path such as `a.b[0].c\.d`.
fn parse_path(path: &str) -> anyhow::Result<Vec<Step>> {
    let mut steps = Vec::new();
    for part in path.replace("\\.", "\0").split('.') {
        let mut pieces = part.split('[');
        let key = pieces.next().filter(|key| !key.is_empty()).context("the path has an empty name")?;
        steps.push(Step::Key(key.replace('\0', ".")));
        for piece in pieces {
            let index = piece.strip_suffix(']').and_then(|index| index.parse().ok());
            steps.push(Step::Index(index.context("write an index of a list as [0]")?));
        }
    }
    Ok(steps)
}

/// Parses a value of `--set`: a list as `{a,b}`, and numbers and booleans unless the schema wants a string.
fn parse_value(value: &str, schema: &Value) -> Value {
    let list = value.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
    match (value, list) {
        ("null", _) => Value::Null,
        _ if text(schema, "/type") == "string" => value.replace("\\,", ",").into(),
        (_, Some(list)) => {
            let schema = schema.get("items").unwrap_or(&Value::Null);
            list.split(',').filter(|item| !item.is_empty()).map(|item| parse_value(item, schema)).collect()
        }
        ("true" | "false", _) => (value == "true").into(),
        _ => value
            .parse::<serde_json::Number>()
            .map_or_else(|_| value.replace("\\,", ",").into(), Value::Number),
    }
}

/// Returns the place of a value, and creates the maps and lists on the way.
fn place<'a>(root: &'a mut Value, steps: &[Step]) -> anyhow::Result<&'a mut Value> {
    steps.iter().try_fold(root, |value, step| {
        if value.is_null() {
            *value = if matches!(step, Step::Key(_)) { Map::new().into() } else { Value::Array(Vec::new()) };
        }
        match (value, step) {
            (Value::Object(map), Step::Key(key)) => Ok(map.entry(key).or_insert(Value::Null)),
            (Value::Array(items), Step::Index(index)) => {
                if *index == items.len() {
                    items.push(Value::Null);
                }
                items.get_mut(*index).context("set the items of a list in their order, from [0]")
            }
            (other, _) => bail!("a part of the path is already set to {other}"),
        }
    })
}

/// Removes the value at a path with dots, and the maps above it that become empty.
fn take(value: &mut Value, path: &str) -> Option<Value> {
    let map = value.as_object_mut()?;
    let Some((first, rest)) = path.split_once('.') else { return map.shift_remove(path) };
    let taken = take(map.get_mut(first)?, rest)?;
    map.retain(|key, value| key != first || *value != json!({}));
    Some(taken)
}

/// Merges maps recursively. Other values, including lists, are replaced.
fn merge(target: &mut Value, source: Value) {
    match (target, source) {
        (Value::Object(target), Value::Object(source)) => {
            source
                .into_iter()
                .for_each(|(key, value)| merge(target.entry(key).or_insert(Value::Null), value));
        }
        (target, source) => *target = source,
    }
}

fn remove_nulls(value: &mut Value) {
    if let Some(map) = value.as_object_mut() {
        map.retain(|_, value| !value.is_null());
        map.values_mut().for_each(remove_nulls);
    }
}
