//! Keeps a node's health history in files beside its store: one for each record, one for the facts and one for refused
//! scans. It is not in the store, because it must be written without a quorum, and its format must not depend on the
//! cluster version.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use kindred_core::id::hex;
use kindred_health::history::{History, RecordId};
use kindred_health::limits::RECORD_BYTES_MAX;
use kindred_node::HealthHistory;
use kindred_process::files;
use kindred_wire::pb::status::v1::FactLogs;
use parking_lot::Mutex;
use prost::Message as _;

const DIRECTORY: &str = "health";
const FACTS_FILE: &str = "facts";
const REFUSALS_FILE: &str = "refusals";
const SAVE_INTERVAL: Duration = Duration::from_secs(2);

pub struct HealthFiles {
    directory: PathBuf,
    /// The files that exist.
    names: BTreeSet<String>,
    /// The revision of the history that they hold.
    revision: Option<u64>,
    refusals_revision: u64,
    has_failed: bool,
}

impl HealthFiles {
    /// Reads the history of this data directory. A file that is not a record is skipped, and later deleted.
    pub fn load(data_dir: &Path) -> (Self, History) {
        let directory = data_dir.join(DIRECTORY);
        let mut names = BTreeSet::new();
        let mut history = History::default();
        let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
        for entry in entries.filter(|it| it.file_name() != FACTS_FILE && it.file_name() != REFUSALS_FILE) {
            let is_small = entry.metadata().is_ok_and(|file| file.is_file() && file.len() <= RECORD_BYTES_MAX as u64);
            if !is_small || !fs::read(entry.path()).is_ok_and(|bytes| history.insert(&bytes)) {
                tracing::warn!(file = %entry.path().display(), "ignoring a damaged record of the health history");
            }
            names.extend(entry.file_name().into_string().ok().filter(|_| is_small));
        }
        (Self { directory, names, revision: None, refusals_revision: 0, has_failed: false }, history)
    }

    /// Gives a node that has just started its history. A damaged file of facts or refusals counts as empty.
    pub fn restore(&self, node: &HealthHistory, history: &History) {
        let [facts, refusals] =
            [FACTS_FILE, REFUSALS_FILE].map(|name| fs::read(self.directory.join(name)).unwrap_or_default());
        node.restore(history, FactLogs::decode(&*facts).unwrap_or_default(), &refusals);
    }

    /// Writes the changes whenever there are any, until dropped.
    pub async fn save_changes(files: Arc<Mutex<Self>>, history: Arc<HealthHistory>) {
        loop {
            tokio::time::sleep(SAVE_INTERVAL).await;
            let files = files.clone();
            let history = history.clone();
            let _ = tokio::task::spawn_blocking(move || files.lock().save(&history)).await;
        }
    }

    pub fn save(&mut self, history: &HealthHistory) {
        let result = self.write_all(history);
        if let (Err(error), false) = (&result, self.has_failed) {
            tracing::warn!(directory = %self.directory.display(), %error, "cannot save the health history; will retry");
        }
        self.has_failed = result.is_err();
    }

    fn write_all(&mut self, history: &HealthHistory) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        history.changed_since(self.revision).map_or(Ok(()), |history| self.write(&history))?;
        files::replace(&self.directory.join(FACTS_FILE), history.facts().encode_to_vec(), files::PUBLIC)?;
        if let Some((revision, bytes)) = history.refusals_changed_since(self.refusals_revision) {
            files::replace(&self.directory.join(REFUSALS_FILE), &bytes, files::PRIVATE)?;
            self.refusals_revision = revision;
        }
        Ok(())
    }

    /// Deletes nothing until everything new is written, so that a crash loses no counts to downsampling.
    fn write(&mut self, history: &History) -> io::Result<()> {
        let mut kept = BTreeSet::new();
        for (id, record) in history.records() {
            let name = file_name(id);
            if self.revision.is_none_or(|saved| record.revision > saved) {
                let file = self.directory.join(&name);
                if fs::read(&file).ok().as_deref() != Some(&*record.bytes) {
                    fs::create_dir_all(&self.directory)?;
                    files::replace(&file, &record.bytes, files::PUBLIC)?;
                }
                self.names.insert(name.clone());
            }
            kept.insert(name);
        }
        self.names.difference(&kept).for_each(|name| _ = fs::remove_file(self.directory.join(name)));
        (self.names, self.revision) = (kept, Some(history.revision()));
        Ok(())
    }
}

fn file_name(RecordId { node, start_ms, end_ms }: &RecordId) -> String {
    format!("{}-{}-{}", start_ms / 1_000, (end_ms - start_ms) / 1_000, hex(node.as_bytes()))
}

#[cfg(test)]
mod tests {
    use kindred_health::history::{combine, step_seconds};
    use kindred_health::recorder::Recorder;
    use kindred_health::snapshot::Snapshot;
    use kindred_health::steps::{Step, StepResult};

    use super::*;

    fn minute(number: u64) -> Snapshot {
        let mut recorder = Recorder::default();
        recorder.record(
            (number - 1) * 60_000,
            &Default::default(),
            Step::Link,
            StepResult::Succeeded(None),
            &Default::default(),
        );
        recorder.windows().minute(number - 1)
    }

    #[test]
    fn files_of_release_0_3_0_give_the_counts_that_it_reported() {
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/0.3.0");
        let reported = fs::read_to_string(fixtures.join("expected/health.jsonl")).unwrap();
        let reported: Snapshot = serde_json::from_str(&reported).unwrap();
        assert!(!reported.funnel.segments.is_empty() && !reported.operator_actions.is_empty());
        let period = reported.taken_at_ms - 1_000 * u64::from(reported.window_seconds)..reported.taken_at_ms;
        let parts = reported.nodes_reporting.iter().flat_map(|node| {
            let (files, history) = HealthFiles::load(&fixtures.join("cluster").join(node).join("data"));
            assert_eq!(history.records().keys().map(file_name).collect::<BTreeSet<_>>(), files.names);
            history.by_node(period.clone())
        });
        let found = combine(parts, &period).with_funnel(step_seconds(&period));
        assert_eq!(
            (&found.funnel.segments, &found.funnel.sign_outs),
            (&reported.funnel.segments, &reported.funnel.sign_outs)
        );
        assert_eq!((found.funnel.series, found.operator_actions), (reported.funnel.series, reported.operator_actions));
    }

    #[test]
    fn files_follow_the_history_and_a_damaged_one_costs_only_itself() {
        let dir = tempfile::tempdir().unwrap();
        let (mut files, mut history) = HealthFiles::load(dir.path());
        (1..=20).for_each(|number| history.save("a", &minute(number)));
        files.write(&history).unwrap();
        history.compact("a", 86_400_000);
        files.write(&history).unwrap();
        let list = || fs::read_dir(dir.path().join(DIRECTORY)).unwrap().count();
        assert_eq!(list(), 2);

        fs::write(dir.path().join(DIRECTORY).join("900-900-61"), "cut off").unwrap();
        let (mut files, loaded) = HealthFiles::load(dir.path());
        assert_eq!(loaded.by_node(0..3_600_000)[0].succeeded(Step::Link), 15);
        files.write(&loaded).unwrap();
        assert_eq!(list(), 1);
    }

    #[test]
    fn a_failed_write_keeps_the_old_files_and_the_next_save_catches_up() {
        let dir = tempfile::tempdir().unwrap();
        let (mut files, mut history) = HealthFiles::load(dir.path());
        let stored = || HealthFiles::load(dir.path()).1.by_node(0..3_600_000)[0].succeeded(Step::Link);
        history.save("a", &minute(1));
        files.write(&history).unwrap();

        history.save("a", &minute(2));
        history.compact("a", 86_400_000);
        let mut paths = history.records().keys().map(|id| dir.path().join(DIRECTORY).join(file_name(id)));
        let obstacle = paths.find(|path| !path.exists()).unwrap();
        fs::create_dir(&obstacle).unwrap();
        assert_eq!(files.write(&history).unwrap_err().kind(), io::ErrorKind::IsADirectory);
        assert_eq!(stored(), 1);

        fs::remove_dir(obstacle).unwrap();
        files.write(&history).unwrap();
        assert_eq!(stored(), 2);
    }
}
