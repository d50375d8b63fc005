//! A file of secrets that can be rotated while the node runs.

use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::RELOAD_INTERVAL;

/// Reads a text file, whichever way it was saved.
pub type ReadText = fn(&Path) -> io::Result<String>;

/// The parsed content of a file. The errors of `T`'s parser are logged, so they must not quote the file.
pub struct SecretFile<T> {
    path: PathBuf,
    read: ReadText,
    state: Arc<Mutex<State<T>>>,
}

impl<T> Clone for SecretFile<T> {
    fn clone(&self) -> Self {
        Self { path: self.path.clone(), read: self.read, state: self.state.clone() }
    }
}

struct State<T> {
    content: Arc<T>,
    read_at: Instant,
    error: Option<String>,
}

impl<T: FromStr<Err = String> + PartialEq> SecretFile<T> {
    pub fn load(path: &Path, read: ReadText) -> Result<Self, String> {
        let state = State { content: Arc::new(parse(path, read)?), read_at: Instant::now(), error: None };
        Ok(Self { path: path.to_owned(), read, state: Arc::new(Mutex::new(state)) })
    }

    /// The latest valid content. Reads the file again if the last read is older than [`RELOAD_INTERVAL`].
    pub(crate) fn current(&self) -> Arc<T> {
        let mut state = self.state.lock();
        if state.read_at.elapsed() >= RELOAD_INTERVAL {
            let latest = parse(&self.path, self.read);
            let previous_error = std::mem::replace(&mut state.error, latest.as_ref().err().cloned());
            state.read_at = Instant::now();
            match latest {
                Ok(content) if content != *state.content => {
                    state.content = Arc::new(content);
                    tracing::info!(file = %self.path.display(), "reloaded a file of secrets");
                }
                Err(error) if state.error != previous_error => {
                    tracing::error!(error, "rejected a changed file of secrets; the previous ones stay in use");
                }
                _ => {}
            }
        }
        state.content.clone()
    }
}

fn parse<T: FromStr<Err = String>>(path: &Path, read: ReadText) -> Result<T, String> {
    let content = read(path).map_err(|error| error.to_string()).and_then(|text| text.parse());
    content.map_err(|cause| format!("{}: {cause}", path.display()))
}

/// The number and the words of each line that is not blank or a comment.
pub(crate) fn entries(text: &str) -> impl Iterator<Item = (usize, Vec<&str>)> {
    let lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    (1..).zip(lines).filter(|(_, words)| words.first().is_some_and(|first| !first.starts_with('#')))
}

/// Whether the words after a line's fields are nothing, or a comment.
pub(crate) fn is_comment(rest: &[&str]) -> bool {
    rest.first().is_none_or(|first| first.starts_with('#'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ApiKeys;

    #[tokio::test(start_paused = true)]
    async fn valid_change_takes_effect_and_invalid_one_does_not() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let keys = ["a".repeat(32), "b".repeat(32)];
        std::fs::write(&file, format!("app {}", keys[0])).unwrap();
        let loaded = SecretFile::<ApiKeys>::load(file.path(), |path| std::fs::read_to_string(path)).unwrap();
        for (text, expected) in [("app short".to_owned(), [true, false]), (format!("app {}", keys[1]), [false, true])] {
            std::fs::write(&file, text).unwrap();
            tokio::time::advance(RELOAD_INTERVAL).await;
            assert_eq!(keys.each_ref().map(|key| loaded.current().name_of(key).is_some()), expected);
        }
    }
}
