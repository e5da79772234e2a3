//! Ownership of a member's files.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Gives a file, or a directory with its content, to the owner of the data directory.
///
/// Commands that write into the data directory are often run by root, while the member runs as a user of its
/// own. For any other user nothing changes, because the files are already their own.
///
/// # Errors
///
/// Returns an error if a directory cannot be read or the owner of a file cannot be changed.
pub fn give_to_owner_of(data_dir: &Path, path: &Path) -> std::io::Result<()> {
    // The volume of a pod belongs to root, and the member writes to it through its group.
    if !nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    let owner = std::fs::metadata(data_dir)?;
    give(path, owner.uid(), owner.gid())
}

fn give(path: &Path, user: u32, group: u32) -> std::io::Result<()> {
    let found = std::fs::symlink_metadata(path)?;
    if (found.uid(), found.gid()) != (user, group) {
        std::os::unix::fs::lchown(path, Some(user), Some(group))?;
    }
    if found.is_dir() {
        for entry in std::fs::read_dir(path)? {
            give(&entry?.path(), user, group)?;
        }
    }
    Ok(())
}
