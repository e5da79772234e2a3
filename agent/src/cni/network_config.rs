//! Entry of the plugin in the network configuration of the node.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde_json::{Value, json};

use super::install::replace;
use super::plugin::NAME;

/// Adds the plugin with this socket to the configuration that the container runtime uses, or removes it if
/// `socket` is `None`. A file that is as it should be is not written.
pub(super) fn update(folder: &Path, socket: Option<&Path>) -> anyhow::Result<()> {
    let first = first_file(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    let Some(path) = first else {
        anyhow::ensure!(socket.is_none(), "{} has no network configuration yet", folder.display());
        return Ok(());
    };
    update_file(&path, socket).with_context(|| path.display().to_string())
}

/// Returns the file that container runtimes use: the first one by name.
fn first_file(folder: &Path) -> std::io::Result<Option<PathBuf>> {
    let paths = fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    let is_config = |path: &PathBuf| {
        path.extension().is_some_and(|found| ["conf", "conflist", "json"].iter().any(|known| found == *known))
    };
    Ok(paths.into_iter().filter(is_config).min())
}

fn update_file(path: &Path, socket: Option<&Path>) -> anyhow::Result<()> {
    let found: Value = serde_json::from_slice(&fs::read(path)?)?;
    let list_path = path.with_extension("conflist");
    // Only a list can have a second plugin.
    let list = match (list_path == path, socket) {
        (true, _) => found,
        (false, Some(_)) => {
            json!({"cniVersion": found.get("cniVersion"), "name": found.get("name"), "plugins": [found]})
        }
        (false, None) => return Ok(()),
    };
    let Some(changed) = with_plugin(list, socket)? else { return Ok(()) };
    replace(&list_path, format!("{changed:#}\n").as_bytes(), fs::metadata(path)?.permissions().mode())?;
    if list_path != path {
        fs::remove_file(path)?;
    }
    tracing::info!(file = %list_path.display(), has_plugin = socket.is_some(), "network configuration changed");
    Ok(())
}

/// Returns the list with or without the plugin; `None` if it is so already.
fn with_plugin(mut list: Value, socket: Option<&Path>) -> anyhow::Result<Option<Value>> {
    let version = list.get("cniVersion").and_then(Value::as_str).unwrap_or_default();
    let can_chain = !["", "0.1.0", "0.2.0"].contains(&version);
    anyhow::ensure!(can_chain || socket.is_none(), "cniVersion must be at least 0.3.0");
    let plugins = list.get_mut("plugins").and_then(Value::as_array_mut).context("`plugins` is not a list")?;
    let is_ours = |plugin: &Value| plugin.get("type").is_some_and(|name| name == NAME);
    let wanted = socket.map(|socket| json!({"type": NAME, "socket": socket.to_string_lossy()}));
    // The position does not matter. Other chained plugins may want to be the last.
    if plugins.iter().filter(|plugin| is_ours(plugin)).eq(&wanted) {
        return Ok(None);
    }
    plugins.retain(|plugin| !is_ours(plugin));
    plugins.extend(wanted);
    Ok(Some(list))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SINGLE: &str = r#"{"cniVersion": "1.0.0", "name": "pods", "type": "ptp"}"#;

    fn types(file: &Path) -> Vec<String> {
        let list: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
        list["plugins"]
            .as_array()
            .unwrap()
            .iter()
            .map(|plugin| plugin["type"].as_str().unwrap().to_owned())
            .collect()
    }

    #[test]
    fn the_plugin_is_chained_to_the_first_configuration_once() {
        let (folder, socket) = (tempfile::tempdir().unwrap(), Some(Path::new("/socket")));
        let (folder, list) = (folder.path(), folder.path().join("10-a.conflist"));
        assert!(update(folder, socket).is_err() && update(folder, None).is_ok());
        for name in ["00-kubeconfig", "10-a.conf", "99-b.conf"] {
            fs::write(folder.join(name), SINGLE).unwrap();
        }
        for _ in 0..2 {
            update(folder, socket).unwrap();
            assert_eq!(types(&list), ["ptp", NAME]);
        }
        assert!(!folder.join("10-a.conf").exists());
        assert_eq!(fs::read_to_string(folder.join("99-b.conf")).unwrap(), SINGLE);
        update(folder, None).unwrap();
        assert_eq!(types(&list), ["ptp"]);
    }

    #[test]
    fn a_configuration_that_cannot_be_chained_is_left_alone() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("a.conflist");
        for text in [r#"{"cniVersion": "1.0"#, r#"{"cniVersion": "0.2.0", "plugins": []}"#, SINGLE] {
            fs::write(&file, text).unwrap();
            assert!(update(folder.path(), Some(Path::new("/socket"))).is_err(), "{text}");
            assert_eq!(fs::read_to_string(&file).unwrap(), text);
        }
    }
}
