//! A node's access to the backup location.

use std::iter::once;
use std::sync::Arc;

use bytes::Bytes;
use futures::executor::block_on_stream;
use kindred_backup::{Location, Name, NodeKey, S3Settings, Writer};
use kindred_core::cluster::archive::{Archive, Segment, Timeline};
use kindred_core::id::{ClusterId, ShardId};
use kindred_replica::archive::{ArchiveStore, Stored};
use kindred_replica::restore::verify_backup;
use kindred_wire::pb::admin::v1::take_backup_reply::Part;
use kindred_wire::pb::admin::v1::{BackupHeader, TakeBackupReply};
use kindred_wire::shards::BackupMessages;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::oneshot;

use super::name_of;

pub struct LocationStore(Arc<Shared>);

struct Shared {
    settings: S3Settings,
    /// Kept for its connections.
    open: Mutex<Option<Arc<Opened>>>,
}

struct Opened {
    address: String,
    encoded_key: Vec<u8>,
    location: Location,
    key: NodeKey,
}

impl LocationStore {
    pub fn new(settings: S3Settings) -> Self {
        Self(Arc::new(Shared { settings, open: Mutex::default() }))
    }

    /// Runs `work` on a thread of its own. The runtime would wait for a blocking task at shutdown, and a location can
    /// hang for ever. Each replica waits for its call, which bounds the threads.
    fn run<T: Send + 'static>(
        &self,
        archive: &Archive,
        cluster: ClusterId,
        work: impl FnOnce(&Opened) -> anyhow::Result<T> + Send + 'static,
    ) -> Stored<T> {
        let shared = self.0.clone();
        let archive = archive.clone();
        let (done, result) = oneshot::channel();
        let thread = std::thread::Builder::new().name("archive".into()).spawn(move || {
            let run = || {
                let opened = shared.open(&archive)?;
                opened.location.check_archive_id(cluster, archive.id)?;
                work(&opened)
            };
            let _ = done.send(run().map_err(|error| format!("{error:#}")));
        });
        Box::pin(async move {
            thread.map_err(|error| format!("cannot start a thread: {error}"))?;
            result.await.map_err(|_| "the thread that writes to the location has panicked".to_owned())?
        })
    }
}

impl Shared {
    fn open(&self, Archive { location, key, .. }: &Archive) -> Result<Arc<Opened>, kindred_backup::Error> {
        let cached = self.open.lock().clone();
        if let Some(opened) = cached.filter(|opened| opened.address == *location && opened.encoded_key == key.0) {
            return Ok(opened);
        }
        let opened = Arc::new(Opened {
            address: location.clone(),
            encoded_key: key.0.clone(),
            location: Location::open(location, &self.settings)?,
            key: NodeKey::decode(&key.0)?,
        });
        *self.open.lock() = Some(opened.clone());
        Ok(opened)
    }
}

impl Drop for Shared {
    /// A location has a runtime of its own, which must not be dropped inside another.
    fn drop(&mut self) {
        if let Some(opened) = self.open.get_mut().take() {
            std::thread::spawn(move || drop(opened));
        }
    }
}

impl ArchiveStore for LocationStore {
    fn upload(&self, to: &Archive, timeline: Timeline, at: Segment, content: Bytes) -> Stored<()> {
        self.run(to, timeline.cluster, move |it| Ok(it.location.write_segment(timeline, at, &content, &it.key)?))
    }

    fn segments_after(&self, of: &Archive, timeline: Timeline, shard: ShardId, index: u64) -> Stored<Vec<Segment>> {
        self.run(of, timeline.cluster, move |it| Ok(it.location.segments_after(timeline, shard, index)?))
    }

    fn save_backup(&self, to: &Archive, header: BackupHeader, rest: BackupMessages) -> Stored<()> {
        match name_of(&header) {
            Ok(name) => self.run(to, name.cluster, move |opened| save(opened, name, header, rest)),
            Err(error) => Box::pin(std::future::ready(Err(error.to_string()))),
        }
    }
}

fn save(opened: &Opened, name: Name, header: BackupHeader, rest: BackupMessages) -> anyhow::Result<()> {
    let mut writer = Writer::create(opened.location.upload(name)?, &opened.key, &name)?;
    let messages = once(Ok(TakeBackupReply { part: Some(Part::Header(header)) })).chain(block_on_stream(rest));
    verify_backup(messages.map(|message| {
        let message = message.map_err(|status| status.message().to_owned())?;
        writer.write(&message.encode_to_vec()).map(|()| message).map_err(|error| error.to_string())
    }))?;
    writer.finish()?.publish()?;
    Ok(())
}
