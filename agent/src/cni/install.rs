//! Files of the plugin on the node.
//!
//! The plugin is this program. The node may have another C library than the image, so the program is copied
//! with its libraries and their loader into a folder, and a script with the name of the plugin starts it.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::plugin::NAME;

/// Installs this program as the plugin, in place of an earlier version. Calls that have begun keep their files.
pub(super) fn install(bin_dir: &Path) -> io::Result<()> {
    let (script, versions) = (bin_dir.join(NAME), bin_dir.join(format!("{NAME}.d")));
    fs::create_dir_all(&versions)?;
    let previous = fs::read_to_string(&script).unwrap_or_default();
    for entry in fs::read_dir(&versions)? {
        let entry = entry?;
        if !previous.contains(&*entry.file_name().to_string_lossy()) {
            fs::remove_dir_all(entry.path())?;
        }
    }

    let version = format!("{}-{:016x}", env!("CARGO_PKG_VERSION"), fastrand::u64(..));
    let folder = versions.join(&version);
    fs::create_dir(&folder)?;
    copy(Path::new("/proc/self/exe"), &folder.join("istio-agent"))?;
    let mut loader = String::new();
    for (path, name) in libraries(&fs::read_to_string("/proc/self/maps")?) {
        copy(Path::new(path), &folder.join(name))?;
        if name.starts_with("ld-") {
            loader = format!("\"$d/{name}\" --library-path \"$d\" ");
        }
    }
    let text = format!("#!/bin/sh\nd=\"$0.d/{version}\"\nexec {loader}\"$d/istio-agent\" cni-plugin\n");
    replace(&script, text.as_bytes(), 0o755)
}

/// Copies a file to the disk. After a power failure, an empty program would keep all pods from starting.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::copy(from, to)?;
    fs::File::open(to)?.sync_all()
}

/// Returns path and file name of the shared libraries in the text of `/proc/self/maps`.
fn libraries(maps: &str) -> BTreeSet<(&str, &str)> {
    let paths = maps.lines().filter_map(|line| line.split_whitespace().nth(5));
    let named = paths.filter_map(|path| Some((path, path.rsplit_once('/')?.1)));
    named.filter(|(_, name)| name.ends_with(".so") || name.contains(".so.")).collect()
}

/// Replaces a file atomically.
pub(super) fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let next = path.with_added_extension("next");
    let mut file = fs::File::create(&next)?;
    file.set_permissions(fs::Permissions::from_mode(mode))?;
    file.write_all(content)?;
    file.sync_all()?;
    // A script that is open for writing cannot be run.
    drop(file);
    fs::rename(next, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_installed_program_runs_and_only_its_predecessor_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        for expected in [1, 2, 2] {
            install(folder.path()).unwrap();
            assert_eq!(fs::read_dir(folder.path().join("istio-agent-cni.d")).unwrap().count(), expected);
        }
        // The program is this test, which takes the argument for a filter.
        let output = std::process::Command::new("sh").arg(folder.path().join(NAME)).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("running 0 tests"), "{output:?}");
    }
}
