//! Helm charts, which are embedded in the program, and the manifests that they render.

use anyhow::{Context, anyhow, bail};
use serde_json::{Value, json};

use super::object::{KINDS, Object};
use crate::kubernetes::{DEFAULT_NAMESPACE, DEFAULT_REVISION, text};

/// Pairs the path of a file below `packaging/helm` with its text.
macro_rules! embed {
    ($path:literal) => {
        ($path, include_str!(concat!("../../../packaging/helm/", $path)))
    };
}

type File = (&'static str, &'static str);

const SCHEMA: File = embed!("values.schema.json");
const DEFINITIONS: File = embed!("crds/crds.yaml");
const SHARED: [File; 7] = [
    embed!("shared/_helpers.tpl"),
    embed!("shared/checks.yaml"),
    embed!("shared/rbac.yaml"),
    embed!("shared/configmaps.yaml"),
    embed!("shared/cni.yaml"),
    embed!("shared/validator.yaml"),
    embed!("shared/injector.yaml"),
];

/// Files of one chart, besides the shared ones.
#[derive(Debug, Clone, Copy)]
pub(super) struct Chart {
    metadata: File,
    values: File,
    templates: &'static [File],
}

/// Chart of the control plane.
pub(super) const CONTROL_PLANE: Chart = Chart {
    metadata: embed!("istiod/Chart.yaml"),
    values: embed!("istiod/values.yaml"),
    templates: &[embed!("istiod/templates/services.yaml"), embed!("istiod/templates/statefulset.yaml")],
};

/// Chart for a cluster whose control plane runs elsewhere.
pub(super) const REMOTE: Chart = Chart {
    metadata: embed!("istiod-remote/Chart.yaml"),
    values: embed!("istiod-remote/values.yaml"),
    templates: &[embed!("istiod-remote/templates/service.yaml")],
};

/// Rendered chart.
#[derive(Debug)]
pub(super) struct Manifest {
    pub(super) namespace: String,
    pub(super) revision: String,
    pub(super) values: Value,
    /// Objects as the templates wrote them.
    pub(super) yaml: String,
    /// Objects in the order in which they are applied.
    pub(super) objects: Vec<Object>,
}

impl Chart {
    pub(super) fn default_values(self) -> anyhow::Result<Value> {
        parse(self.values)
    }

    /// Renders the chart with complete values that match the schema.
    pub(super) fn render(self, values: Value) -> anyhow::Result<Manifest> {
        let or = |pointer, default: &str| {
            Some(text(&values, pointer)).filter(|text| !text.is_empty()).unwrap_or(default).to_owned()
        };
        let namespace = or("/global/istioNamespace", DEFAULT_NAMESPACE);
        let revision = or("/revision", DEFAULT_REVISION);
        let metadata = parse(self.metadata)?;
        let data = json!({
            "Values": values,
            "Chart": {"Name": text(&metadata, "/name"), "AppVersion": text(&metadata, "/appVersion")},
            "Release": {"Namespace": namespace, "IsUpgrade": false},
        });
        let files = || SHARED.iter().chain(self.templates);
        let mut templates = gotemplate::Templates::default();
        files().try_for_each(|(path, text)| templates.add(path, text))?;
        let mut yaml = format!("{}\n", DEFINITIONS.1.trim_end());
        let mut documents = parse_documents(DEFINITIONS.0, DEFINITIONS.1)?;
        for (path, _) in files().filter(|(path, _)| path.ends_with(".yaml")) {
            let rendered = templates.render(path, &data).map_err(|error| explain(&error))?;
            let rendered = rendered.trim().trim_start_matches("---\n");
            if !rendered.is_empty() {
                yaml.extend(["---\n# Source: ", path, "\n", rendered, "\n"]);
                documents.extend(parse_documents(path, rendered)?);
            }
        }
        let mut objects = documents.into_iter().map(Object::new).collect::<anyhow::Result<Vec<_>>>()?;
        objects.sort_by_key(|object| KINDS.iter().position(|kind| *kind == object.kind));
        Ok(Manifest { namespace, revision, values, yaml, objects })
    }
}

/// Returns the JSON schema of the values of both charts.
pub(super) fn schema() -> anyhow::Result<Value> {
    Ok(serde_json::from_str(SCHEMA.1)?)
}

/// Returns only the message of a check of the values, since its place in the chart does not help.
fn explain(error: &gotemplate::Error) -> anyhow::Error {
    let error = error.to_string();
    let message = [": required: ", ": fail: "].into_iter().find_map(|function| error.split_once(function));
    anyhow!("{}", message.map_or(error.as_str(), |(_, message)| message))
}

fn parse((path, text): File) -> anyhow::Result<Value> {
    let Some(document) = parse_documents(path, text)?.pop() else { bail!("{path} is empty") };
    Ok(document)
}

/// Parses the YAML documents of a text, without the empty ones.
pub(super) fn parse_documents(name: &str, text: &str) -> anyhow::Result<Vec<Value>> {
    // The CRDs have more aliases than the default budget allows.
    let options = serde_saphyr::options! { budget: None, strict_booleans: true };
    let documents: Vec<Value> = serde_saphyr::from_str_multiple_with_options(text, options)
        .with_context(|| format!("{name} is not valid YAML"))?;
    Ok(documents.into_iter().filter(|document| !document.is_null()).collect())
}
