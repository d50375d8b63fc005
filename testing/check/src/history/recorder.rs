//! Records a history as it happens. Safe to share between threads and tasks.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use parking_lot::Mutex;

use crate::Error;
use crate::history::{
    Answer, Body, EVENTS_MAX, Event, Note, Operation, Outcome, Refusal, STORM_CLIENT_PREFIX, Tombstone,
};

/// Collects events in memory. With a file, it also writes each event at once, so that the history survives a crash of
/// the recording process.
///
/// Recording never interrupts a scenario: [`Recorder::finish`] returns the first error.
pub struct Recorder {
    now_us: Box<dyn Fn() -> u64 + Send + Sync>,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    file: Option<(String, File)>,
    events: Vec<Event>,
    next_id: u64,
    last_us: u64,
    node_calls: u64,
    node_successes: u64,
    first_error: Option<Error>,
}

/// An operation in flight. If dropped, it remains in the history as a call with an unknown outcome.
#[derive(Debug)]
#[must_use = "an operation without a recorded return has an unknown outcome"]
pub struct PendingCall {
    id: u64,
    client: String,
    op: &'static str,
}

impl Recorder {
    /// Records to memory only. A reading of `now_us` that goes backwards is clamped to the previous one.
    pub fn in_memory(now_us: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self { now_us: Box::new(now_us), inner: Mutex::new(Inner { next_id: 1, ..Inner::default() }) }
    }

    /// Records to memory and to `path`. Creates the parent directory and truncates an existing file.
    pub fn to_file(path: &Path, now_us: impl Fn() -> u64 + Send + Sync + 'static) -> Result<Self, Error> {
        let name = path.display().to_string();
        let io = |source| Error::Io { path: name.clone(), source };
        if let Some(parent) = path.parent().filter(|p| !p.as_os_str().is_empty()) {
            std::fs::create_dir_all(parent).map_err(io)?;
        }
        let file = File::create(path).map_err(io)?;
        let recorder = Self::in_memory(now_us);
        recorder.inner.lock().file = Some((name, file));
        Ok(recorder)
    }

    /// Records the start of an operation. Call this *before* sending the request.
    pub fn call(&self, client: &str, op: Operation) -> PendingCall {
        let name = op.name();
        let mut inner = self.inner.lock();
        let id = inner.take_id();
        inner.node_calls += u64::from(measures_availability(client, name));
        inner.push(&self.now_us, id, client, Body::Call(op));
        PendingCall { id, client: client.to_owned(), op: name }
    }

    /// Records an operation's outcome. Call this *after* receiving the reply.
    pub fn done(&self, pending: PendingCall, outcome: Outcome) {
        let mut inner = self.inner.lock();
        let is_success = matches!(outcome, Outcome::Ok(_));
        inner.node_successes += u64::from(is_success && measures_availability(&pending.client, pending.op));
        let body = Body::Return { op: pending.op.to_owned(), outcome };
        inner.push(&self.now_us, pending.id, &pending.client, body);
    }

    pub fn ok(&self, pending: PendingCall, answer: Answer) {
        self.done(pending, Outcome::Ok(Box::new(answer)));
    }

    /// Records a refusal that had no effect and never will.
    pub fn refused(&self, pending: PendingCall, reason: &str, tombstone: Option<Tombstone>) {
        self.done(pending, Outcome::Refused(Refusal { tombstone, ..Refusal::new(reason) }));
    }

    pub fn unknown(&self, pending: PendingCall) {
        self.done(pending, Outcome::Unknown);
    }

    pub fn note(&self, client: &str, note: Note) {
        let mut inner = self.inner.lock();
        let id = inner.take_id();
        inner.push(&self.now_us, id, client, Body::Note(note));
    }

    /// How many calls to nodes have succeeded so far, and how many were made.
    pub fn node_successes(&self) -> (u64, u64) {
        let inner = self.inner.lock();
        (inner.node_successes, inner.node_calls)
    }

    pub fn events(&self) -> Vec<Event> {
        self.inner.lock().events.clone()
    }

    /// Returns the first recording error, or else syncs the file.
    pub fn finish(&self) -> Result<(), Error> {
        let mut inner = self.inner.lock();
        if let Some(error) = inner.first_error.take() {
            return Err(error);
        }
        match &inner.file {
            Some((path, file)) => file.sync_all().map_err(|source| Error::Io { path: path.clone(), source }),
            None => Ok(()),
        }
    }
}

fn measures_availability(client: &str, op: &str) -> bool {
    !Operation::GATEWAY_LOCAL.contains(&op) && !client.starts_with(STORM_CLIENT_PREFIX)
}

impl Inner {
    fn take_id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    /// Appends an event. Reads the clock under the lock, so that timestamps follow line order.
    fn push(&mut self, now_us: &(dyn Fn() -> u64 + Send + Sync), id: u64, client: &str, body: Body) {
        if self.events.len() >= EVENTS_MAX {
            self.first_error.get_or_insert(Error::TooLong { max: EVENTS_MAX });
            return;
        }
        self.last_us = now_us().max(self.last_us);
        let event = Event { id, client: client.to_owned(), at_us: self.last_us, body };
        if let Err(error) = self.write(&event) {
            self.first_error.get_or_insert(error);
        }
        self.events.push(event);
    }

    fn write(&mut self, event: &Event) -> Result<(), Error> {
        let Some((path, file)) = &mut self.file else { return Ok(()) };
        let mut line =
            serde_json::to_vec(event).map_err(|source| Error::Line { line: self.events.len() + 1, source })?;
        line.push(b'\n');
        file.write_all(&line).map_err(|source| Error::Io { path: path.clone(), source })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    fn ticks() -> impl Fn() -> u64 + Send + Sync + 'static {
        let now = AtomicU64::new(0);
        move || now.fetch_add(1, Ordering::SeqCst)
    }

    #[test]
    fn recorded_file_reads_back() {
        let path = std::env::temp_dir().join(format!("kindred-check-{}", std::process::id())).join("one.jsonl");
        let recorder = Recorder::to_file(&path, ticks()).unwrap();
        let open = recorder.call("web", Operation::Open { device_key: "k".into() });
        recorder.ok(open, Answer { ticket: Some("t".into()), ..Answer::default() });
        let cancel = recorder.call("web", Operation::Cancel { ticket: "t".into() });
        recorder.refused(cancel, "TICKET_EXPIRED", None);
        recorder.note("demo", Note::Restart { node: "n2".into() });
        drop(recorder.call("phone", Operation::List { account: "a".into(), level: Default::default() }));
        recorder.finish().unwrap();
        assert_eq!(crate::read_file(&path).unwrap(), recorder.events());
        assert_eq!((recorder.events().len(), recorder.node_successes()), (6, (1, 3)));
        std::fs::remove_dir_all(path.parent().unwrap()).unwrap();
    }

    #[test]
    fn concurrent_events_are_totally_ordered() {
        let recorder = Recorder::in_memory(ticks());
        std::thread::scope(|scope| {
            for client in ["a", "b", "c", "d"] {
                let recorder = &recorder;
                scope.spawn(move || {
                    for _ in 0..100 {
                        let pending = recorder.call(client, Operation::Open { device_key: client.into() });
                        recorder.unknown(pending);
                    }
                });
            }
        });
        let events = recorder.events();
        assert_eq!(events.len(), 800);
        assert!(events.windows(2).all(|pair| pair[0].at_us < pair[1].at_us));
        crate::timeline::Timeline::new(&events).unwrap();
    }
}
