//! Archives of `packaging/images`.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;

/// Builds the image `istiod` from copies of a small program, and returns the archive.
fn build(umask: &str) -> anyhow::Result<Vec<u8>> {
    let folder = tempfile::tempdir()?;
    for name in ["istiod", "istioctl"] {
        std::fs::copy("/bin/true", folder.path().join(name))?;
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging/images");
    let command = format!("umask {umask} && exec \"$0\" --programs . --out out istiod");
    let mut shell = Command::new("sh");
    shell.args(["-c", &command]).arg(script).current_dir(folder.path()).env("SOURCE_DATE_EPOCH", "1");
    let output = shell.output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(std::fs::read(folder.path().join("out/istiod.tar"))?)
}

#[test]
fn the_same_programs_give_the_same_image() -> anyhow::Result<()> {
    ensure!(build("022")? == build("077")?);
    Ok(())
}
