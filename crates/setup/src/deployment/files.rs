//! Writes files atomically and durably, with their final owner and mode from the start.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use anyhow::Context as _;
use kindred_process::files::{PRIVATE, replace_with, sync_parent};
use kindred_process::text_file;
use rustix::fs::{Mode, OFlags};
use serde::Serialize;
use serde::de::DeserializeOwned;

#[derive(Clone, Copy)]
pub struct Access {
    pub mode: u32,
    /// The user and group. `None` means those of the file's directory.
    pub owner: Option<(u32, u32)>,
}

impl Access {
    pub const PUBLIC: Self = Self::mode(0o644);
    pub const PRIVATE: Self = Self::mode(0o600);

    pub const fn mode(mode: u32) -> Self {
        Self { mode, owner: None }
    }

    fn apply(self, file: &File, parent: &Path) -> io::Result<()> {
        if is_root() {
            let parent = parent.metadata()?;
            let (user, group) = self.owner.unwrap_or((parent.uid(), parent.gid()));
            fchown(file, Some(user), Some(group))?;
        }
        file.set_permissions(Permissions::from_mode(self.mode))
    }

    /// Sets the owner and mode of an existing file or directory.
    pub fn restore(self, path: &Path) -> anyhow::Result<()> {
        let restore = || {
            // A service could plant a link in its own directory, to be given some other file.
            let is_trusted = parent(path).metadata()?.uid() == rustix::process::geteuid().as_raw();
            let flags = if is_trusted { OFlags::RDONLY } else { OFlags::RDONLY | OFlags::NOFOLLOW };
            self.apply(&rustix::fs::open(path, flags, Mode::empty())?.into(), parent(path))
        };
        restore().map_err(|error| explain("set the owner of", path, error))
    }
}

pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

pub fn explain(action: &str, path: &Path, error: io::Error) -> anyhow::Error {
    let advice = match error.kind() {
        io::ErrorKind::PermissionDenied if !is_root() => "; run the command with sudo",
        _ => "",
    };
    anyhow::anyhow!("cannot {action} {}: {error}{advice}", path.display())
}

/// Creates missing parents as readable by all, whatever the umask.
pub fn create_directory(path: &Path, access: Access) -> anyhow::Result<()> {
    if !parent(path).exists() {
        create_directory(parent(path), Access::mode(0o755))?;
    }
    fs::create_dir_all(path).map_err(|error| explain("create", path, error))?;
    access.restore(path)
}

/// Returns false if the file already had this text.
pub fn write(path: &Path, text: &str, access: Access) -> anyhow::Result<bool> {
    if fs::read(path).is_ok_and(|before| before == text.as_bytes()) {
        return Ok(false);
    }
    let written = replace_with(path, PRIVATE, |file| {
        access.apply(file, parent(path))?;
        file.write_all(text.as_bytes())
    });
    written.map(|()| true).map_err(|error| explain("write", path, error))
}

pub fn write_json(path: &Path, value: &impl Serialize, access: Access) -> anyhow::Result<bool> {
    write(path, &to_json(value)?, access)
}

pub fn to_json(value: &impl Serialize) -> anyhow::Result<String> {
    Ok(serde_json::to_string_pretty(value)? + "\n")
}

pub fn remove(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path).and_then(|()| sync_parent(path)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(explain("remove", path, error)),
        _ => Ok(()),
    }
}

pub fn read(path: &Path) -> anyhow::Result<String> {
    text_file::read_lossy(path).map_err(|error| explain("read", path, error))
}

pub fn read_optional(path: &Path) -> anyhow::Result<Option<String>> {
    match text_file::read_lossy(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some).map_err(|error| explain("read", path, error)),
    }
}

/// `None` if the file does not exist.
pub fn read_json<T: DeserializeOwned>(path: &Path) -> anyhow::Result<Option<T>> {
    // The parser's message may quote a secret.
    let damaged = |error: serde_json::Error| {
        anyhow::anyhow!("{} is damaged or is another kind of file (line {})", path.display(), error.line())
    };
    // A copy from a web page or a note may have no-break spaces.
    let parse =
        |text: String| serde_json::from_str(&text).or_else(|_| serde_json::from_str(&text.replace('\u{a0}', " ")));
    read_optional(path)?.map(|text| parse(text).map_err(damaged)).transpose()
}

/// Reads lines of `NAME=VALUE`, with optional quotes and `export`.
pub fn read_variables(path: &Path) -> anyhow::Result<Vec<(String, String)>> {
    parse_variables(&read(path)?).with_context(|| path.display().to_string())
}

pub fn parse_variables(text: &str) -> anyhow::Result<Vec<(String, String)>> {
    let lines = text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    lines.map(|(line, number)| variable(line).with_context(|| format!("line {number} is not NAME=VALUE"))).collect()
}

fn variable(line: &str) -> Option<(String, String)> {
    let (name, value) = line.strip_prefix("export ").unwrap_or(line).split_once('=')?;
    let name = name.trim();
    let value = value.trim();
    let unquoted = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    (is_name && !value.contains('\0')).then(|| (name.to_owned(), unquoted.unwrap_or(value).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_gives_usable_variables_or_an_error_that_does_not_repeat_it() {
        let pieces = ["", "export ", "A", "=", "'hunter2'", "\"", "\n", "#", " é", "\0"];
        for number in 0..10_000 {
            let text = [1, 10, 100, 1_000].map(|place| pieces[number / place % 10]).concat();
            match parse_variables(&text) {
                Ok(all) => assert!(all.iter().all(|(name, value)| name.is_ascii() && !value.contains('\0')), "{text}"),
                Err(error) => assert!(!error.to_string().contains("hunter2"), "{text}"),
            }
        }
        assert_eq!(parse_variables("# a\nexport A = \"b=$c\"\n").unwrap(), [("A".into(), "b=$c".into())]);
    }
}
