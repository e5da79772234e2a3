//! Probes and lifecycle hooks of the application that the injector has pointed at the status port. The
//! kubelet has no certificate, and the proxy accepts every connection, so it cannot probe the application
//! itself.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail};
use serde::Deserialize;
use wire::mesh::{self, probe};

use crate::probe::Probe;

/// Prefix of the paths of lifecycle hooks.
const HOOK_PREFIX: &str = "/app-lifecycle/";
/// Time limit of lifecycle hooks. Kubernetes gives them none, and the kubelet ends the request.
const HOOK_TIMEOUT: Duration = Duration::from_secs(3600);

/// Original probes by their path at the status port.
pub type AppProbes = BTreeMap<String, Probe>;

/// Probe with the fields of Kubernetes.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Original {
    http_get: Option<Action>,
    tcp_socket: Option<Action>,
    grpc: Option<Action>,
    #[serde(default)]
    timeout_seconds: u32,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Action {
    host: String,
    port: u32,
    path: String,
    scheme: String,
    http_headers: Vec<Header>,
    service: Option<String>,
}

#[derive(Deserialize)]
struct Header {
    name: String,
    value: String,
}

/// Parses the value of `ISTIO_KUBE_APP_PROBERS`.
///
/// # Errors
///
/// The text is not JSON, or a probe is invalid.
pub fn parse(json: &str) -> anyhow::Result<AppProbes> {
    let originals: BTreeMap<String, Original> = serde_json::from_str(json)?;
    let convert = |(path, original): (String, Original)| {
        let mut probe = original.into_probe().with_context(|| path.clone())?;
        if path.starts_with(HOOK_PREFIX) {
            probe.timing.timeout = HOOK_TIMEOUT;
        }
        Ok((path, probe))
    };
    originals.into_iter().map(convert).collect()
}

impl Original {
    fn into_probe(self) -> anyhow::Result<Probe> {
        let check = match (self.http_get, self.tcp_socket, self.grpc) {
            (Some(get), None, None) => {
                let header = |Header { name, value }| probe::Header { name, value };
                probe::Check::HttpGet(probe::HttpGet {
                    host: get.host,
                    port: get.port,
                    path: format!("/{}", get.path.strip_prefix('/').unwrap_or(&get.path)),
                    tls: get.scheme.eq_ignore_ascii_case("https"),
                    headers: get.http_headers.into_iter().map(header).collect(),
                })
            }
            (None, Some(Action { host, port, .. }), None) => {
                probe::Check::TcpSocket(probe::TcpSocket { host, port })
            }
            (None, None, Some(Action { port, service, .. })) => {
                probe::Check::Grpc(probe::GrpcHealth { port, service: service.unwrap_or_default() })
            }
            _ => bail!("exactly one of httpGet, tcpSocket and grpc is required"),
        };
        let timeout_seconds = self.timeout_seconds;
        Ok(mesh::Probe { timeout_seconds, check: Some(check), ..mesh::Probe::default() }.try_into()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_keep_their_target_and_their_time_limit() {
        let probes = parse(
            r#"{"/app-health/a/livez": {"httpGet": {"path": "ok?x=1", "port": 8443, "scheme": "HTTPS"}, "timeoutSeconds": 3},
                "/app-health/a/readyz": {"tcpSocket": {"port": 22}},
                "/app-health/a/startupz": {"grpc": {"port": 9000, "service": null}},
                "/app-lifecycle/a/prestopz": {"httpGet": {"port": 80}}}"#,
        );
        let probes = probes.unwrap();
        let found = probes.values().map(|probe| format!("{} in {:?}", probe.check, probe.timing.timeout));
        let expected = [
            "GET https://:8443/ok?x=1 in 3s",
            "connection to :22 in 1s",
            "gRPC health of `` at port 9000 in 1s",
            "GET http://:80/ in 3600s",
        ];
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }
}
