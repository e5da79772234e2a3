//! Chained CNI plugin (CNI specification 0.3 to 1.1). It tells the node agent of new pods, and changes nothing
//! in the result of the plugins before it.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::bail;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Type of the plugin in the network configuration, and name of its program.
pub(super) const NAME: &str = "istio-agent-cni";

const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];
/// Time limit for the reply of the node agent. It is the most by which a pod outside the mesh is delayed.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Error code for an input that cannot be decoded.
const INVALID_INPUT: u32 = 6;
/// Error code for rules that cannot be installed. Codes from 100 belong to the plugin.
const NOT_CAPTURED: u32 = 100;

/// Request to the node agent: the new network namespace of a pod.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sandbox {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: Option<String>,
    /// Path of the network namespace on the node.
    pub(super) netns: PathBuf,
}

/// Reply of the node agent.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Reply {
    /// The reason why the traffic of a pod of the mesh is not captured.
    pub(super) error: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Input {
    cni_version: String,
    socket: Option<PathBuf>,
    prev_result: Option<Value>,
}

/// Carries out one call of the container runtime.
///
/// # Errors
///
/// The call fails. The reason is also written to `output`, for the runtime.
pub fn run(
    environment: &BTreeMap<String, String>,
    input: impl Read,
    mut output: impl Write,
) -> anyhow::Result<()> {
    let command = environment.get("CNI_COMMAND").map(String::as_str);
    let (version, result) = match (command, serde_json::from_reader::<_, Input>(input)) {
        (Some("VERSION"), input) => {
            let version = input.map_or_else(|_| "1.0.0".to_owned(), |input| input.cni_version);
            (version, Ok(json!({"supportedVersions": VERSIONS})))
        }
        (Some("ADD"), Ok(input)) => (input.cni_version.clone(), add(environment, input)),
        (Some("ADD"), Err(error)) => ("1.0.0".to_owned(), Err((INVALID_INPUT, error.to_string()))),
        // The rules end with the network namespace, so other commands have nothing to do.
        (Some(_), _) => return Ok(()),
        (None, _) => bail!("CNI_COMMAND is not set; the container runtime calls this command"),
    };
    let mut printed = result.clone().unwrap_or_else(|(code, message)| json!({"code": code, "msg": message}));
    if let Some(fields) = printed.as_object_mut() {
        fields.insert("cniVersion".to_owned(), version.into());
    }
    writeln!(output, "{printed}")?;
    result.map(drop).map_err(|(_, message)| anyhow::Error::msg(message))
}

fn add(environment: &BTreeMap<String, String>, input: Input) -> Result<Value, (u32, String)> {
    if let (Some(socket), Some(sandbox)) = (&input.socket, sandbox(environment)) {
        match ask(socket, &sandbox) {
            Ok(Reply { error: None }) => {}
            Ok(Reply { error: Some(error) }) => return Err((NOT_CAPTURED, error)),
            Err(error) => tracing::warn!(%error, "node agent does not answer, pods of the mesh wait for it"),
        }
    }
    Ok(input.prev_result.unwrap_or_else(|| json!({})))
}

/// Returns the pod of a call; `None` if the container does not belong to Kubernetes.
fn sandbox(environment: &BTreeMap<String, String>) -> Option<Sandbox> {
    let arguments = environment.get("CNI_ARGS")?.split(';').filter_map(|pair| pair.split_once('='));
    let arguments: BTreeMap<&str, &str> = arguments.filter(|(_, value)| !value.is_empty()).collect();
    let argument = |name| arguments.get(name).map(|value| (*value).to_owned());
    Some(Sandbox {
        namespace: argument("K8S_POD_NAMESPACE")?,
        name: argument("K8S_POD_NAME")?,
        uid: argument("K8S_POD_UID"),
        netns: environment.get("CNI_NETNS")?.into(),
    })
}

fn ask(socket: &Path, sandbox: &Sandbox) -> io::Result<Reply> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    stream.write_all(&serde_json::to_vec(sandbox)?)?;
    stream.shutdown(Shutdown::Write)?;
    Ok(serde_json::from_reader(io::BufReader::new(stream))?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    fn call(command: &str, socket: &Path) -> (bool, Value) {
        let environment = [
            ("CNI_COMMAND", command),
            ("CNI_NETNS", "/var/run/netns/cni-1"),
            ("CNI_ARGS", "IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web"),
        ];
        let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let input = json!({"cniVersion": "0.4.0", "socket": socket, "prevResult": {"ips": [1]}}).to_string();
        let mut output = Vec::new();
        let result = run(&environment, input.as_bytes(), &mut output);
        (result.is_ok(), serde_json::from_slice(&output).unwrap_or_default())
    }

    #[test]
    fn a_pod_fails_only_if_the_node_agent_says_so() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("socket");
        let passed = (true, json!({"ips": [1], "cniVersion": "0.4.0"}));
        assert_eq!(call("ADD", &socket), passed);
        assert_eq!(call("DEL", &socket), (true, Value::Null));
        assert_eq!(call("VERSION", &socket).1["supportedVersions"][0], "0.3.0");

        let listener = UnixListener::bind(&socket).unwrap();
        let failed = (false, json!({"code": 100, "msg": "no nft", "cniVersion": "0.4.0"}));
        for (reply, expected) in [("{}", &passed), ("", &passed), (r#"{"error": "no nft"}"#, &failed)] {
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    let (mut stream, _) = listener.accept().unwrap();
                    let sandbox: Sandbox = serde_json::from_reader(&stream).unwrap();
                    assert_eq!((sandbox.name.as_str(), sandbox.uid), ("web", None));
                    stream.write_all(reply.as_bytes()).unwrap();
                });
                assert_eq!(call("ADD", &socket), *expected, "{reply}");
            });
        }
    }
}
