//! Where a sidecar or public gateway keeps its state if no flag names a file.

use std::ffi::OsString;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// The default file of the command `program`. `None` if there is no usable one, which never makes a process unsafe.
pub fn default_file(program: &str, listen: &str) -> Option<PathBuf> {
    let path = default_path(program, listen, |name| std::env::var_os(name))?;
    match prepare(&path) {
        Ok(()) => {
            tracing::info!(path = %path.display(), "keeping the state in the default file");
            Some(path)
        }
        Err(error) => {
            tracing::warn!(%error, path = %path.display(), "running without a state file; name one that is writable");
            None
        }
    }
}

/// The address tells the processes of a host apart, and outlasts a restart unless the system picks the port. A shared
/// directory such as `/tmp` is no fallback, because whoever can write the file can add a signing key.
fn default_path(program: &str, listen: &str, variable: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    let absolute = |name: &str| std::env::split_paths(&variable(name)?).next().filter(|path| path.is_absolute());
    let directory = absolute("STATE_DIRECTORY")
        .or_else(|| Some(absolute("XDG_STATE_HOME")?.join("kindred")))
        .or_else(|| Some(absolute("HOME")?.join(".local/state/kindred")))?;
    let address = listen.replace(|c: char| !c.is_ascii_alphanumeric() && !".-".contains(c), "_");
    (!listen.ends_with(":0")).then(|| directory.join(format!("{program}-{address}")))
}

fn prepare(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
    match File::open(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_depends_on_the_address_and_the_first_absolute_directory() {
        let all = [("STATE_DIRECTORY", "/var/lib/a:/var/lib/b"), ("XDG_STATE_HOME", "/state"), ("HOME", "/home/ann")];
        let path = |listen: &str, variables: &[(&str, &str)]| {
            let variable = |name: &str| variables.iter().find(|it| it.0 == name).map(|it| OsString::from(it.1));
            default_path("edge", listen, variable).map(|path| path.display().to_string()).unwrap_or_default()
        };
        assert_eq!(path("127.0.0.1:7403", &all), "/var/lib/a/edge-127.0.0.1_7403");
        assert_eq!(path("[::1]:80", &all[1..]), "/state/kindred/edge-___1__80");
        assert_eq!(
            path("../a:80", &[("XDG_STATE_HOME", "relative"), all[2]]),
            "/home/ann/.local/state/kindred/edge-.._a_80"
        );
        assert_eq!(path("127.0.0.1:0", &all), "");
        assert_eq!(path("127.0.0.1:7403", &[("HOME", "")]), "");
    }
}
