//! Command `kube-inject`: adds sidecars to the workloads in Kubernetes manifests.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, anyhow};
use inject::{Injector, Mesh};
use registry::config::{Object, parse_mesh};
use registry::model::mesh::MeshConfig;
use serde_json::{Value, json};

use super::config::read_all;
use crate::cli::{KubeInject, Kubeconfig};
use crate::kubernetes::{Cluster, items, name_in_revision, text};
use crate::output::{self, Output};

/// Configuration from the cluster or from files.
struct Configuration {
    injector: Injector,
    mesh: MeshConfig,
    proxy_configs: Vec<Arc<Object>>,
}

/// Prints the manifests with sidecars. Nothing is printed if any of them is refused.
///
/// # Errors
///
/// The configuration cannot be read, or a manifest is invalid.
pub(crate) async fn run(
    args: &KubeInject,
    kubeconfig: &Kubeconfig,
    format: Output,
) -> anyhow::Result<ExitCode> {
    let files = read_all(&args.files.files)?;
    let configuration = Configuration::read(args, kubeconfig).await?;
    let (mut documents, mut warnings) = (Vec::new(), Vec::new());
    for file in &files {
        documents.extend(configuration.inject(
            &file.name,
            &file.text,
            &args.files.namespace,
            &mut warnings,
        )?);
    }
    for warning in &warnings {
        output::write_stderr(&format!("warning: {warning}"));
    }
    let text = if format == Output::Json {
        let objects: Vec<&Value> = documents.iter().map(|(object, _)| object).collect();
        match objects.as_slice() {
            [only] => format!("{only:#}\n"),
            _ => format!("{:#}\n", json!({"apiVersion": "v1", "kind": "List", "items": objects})),
        }
    } else {
        documents.iter().map(|(_, text)| text.as_str()).collect::<Vec<_>>().join("---\n")
    };
    output::write_stdout(&text).map(|()| ExitCode::SUCCESS)
}

impl Configuration {
    async fn read(args: &KubeInject, kubeconfig: &Kubeconfig) -> anyhow::Result<Self> {
        let file = |path: &Path| {
            std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
        };
        let (mut config, mut mesh, mut proxy_configs) = (String::new(), String::new(), Vec::new());
        let values = if let Some(path) = &args.values_file {
            file(path)?
        } else {
            let cluster = Cluster::connect(kubeconfig).await?;
            let injector = config_map(&cluster, args, "istio-sidecar-injector").await?;
            let injector = injector.with_context(|| {
                format!(
                    "namespace {} has no injector of revision {}; set --istio-namespace and --revision, or --values-file",
                    args.istio_namespace, args.revision
                )
            })?;
            config = text(&injector, "/data/config").to_owned();
            mesh = text(&config_map(&cluster, args, "istio").await?.unwrap_or_default(), "/data/mesh")
                .to_owned();
            proxy_configs = read_proxy_configs(&cluster, &args.revision).await?;
            text(&injector, "/data/values").to_owned()
        };
        let config = args.inject_config_file.as_deref().map_or(Ok(config), file)?;
        let mesh = args.mesh_config_file.as_deref().map_or(Ok(mesh), file)?;
        let injector =
            Injector::parse(&config, &values).context("the injector's configuration is invalid")?;
        let (mesh, ..) = parse_mesh("mesh", &mesh).map_err(|errors| {
            let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
            anyhow!("the mesh configuration is invalid: {}", errors.join("; "))
        })?;
        Ok(Self { injector, mesh, proxy_configs })
    }

    /// Returns the objects of a file, each with its YAML. A document without a workload keeps its text.
    fn inject(
        &self,
        file: &str,
        text: &str,
        namespace: &str,
        warnings: &mut Vec<String>,
    ) -> anyhow::Result<Vec<(Value, String)>> {
        let mesh = Mesh {
            config: &self.mesh,
            trust_domain: self.mesh.trust_domain(),
            proxy_configs: &self.proxy_configs,
        };
        let mut documents = Vec::new();
        for (lines_before, source) in split_documents(text) {
            let place = format!("{file}:{}", lines_before + 1);
            // Empty lines make the parser count as in the file.
            let objects = inject::parse_yaml(&source)
                .or_else(|_| inject::parse_yaml(&("\n".repeat(lines_before) + &source)));
            let objects = objects.map_err(|error| anyhow!("{file}: {error}"))?;
            for object in &objects {
                let injected = inject::inject_manifest(&self.injector, &mesh, namespace, object.clone());
                let injected = injected.with_context(|| place.clone())?;
                warnings.extend(injected.warnings.iter().map(|warning| format!("{place}: {warning}")));
                let unchanged = objects.len() == 1 && injected.object == *object;
                let text =
                    if unchanged { source.clone() } else { serde_saphyr::to_string(&injected.object)? };
                documents.push((injected.object, text));
            }
        }
        Ok(documents)
    }
}

async fn config_map(cluster: &Cluster, args: &KubeInject, name: &str) -> anyhow::Result<Option<Value>> {
    let name = name_in_revision(name, &args.revision);
    cluster.get(&format!("/api/v1/namespaces/{}/configmaps/{name}", args.istio_namespace)).await
}

/// Returns the `ProxyConfig` objects of the cluster, except those of other revisions.
async fn read_proxy_configs(cluster: &Cluster, revision: &str) -> anyhow::Result<Vec<Arc<Object>>> {
    let list = cluster.get("/apis/networking.istio.io/v1beta1/proxyconfigs").await?.unwrap_or_default();
    let objects = items(&list, "/items").iter().filter_map(|item| Object::from_stored(item).ok());
    Ok(objects
        .filter(|o| o.labels.get("istio.io/rev").is_none_or(|own| own == revision))
        .map(Arc::new)
        .collect())
}

/// Splits a text at the lines `---`, as kubectl does. Returns each part with the number of lines before it.
fn split_documents(text: &str) -> Vec<(usize, String)> {
    let mut parts = vec![(0, String::new())];
    for (number, line) in (1..).zip(text.lines()) {
        let rest = line.strip_prefix("---").map(str::trim);
        if rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('#')) {
            parts.push((number, String::new()));
        } else if let Some((_, part)) = parts.last_mut() {
            part.extend([line, "\n"]);
        }
    }
    parts
}
