//! An in-memory cluster with the accounts, devices and tickets that the bad requests need.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kindred_client::{Approve, Client, Device, LinkedDevice};
use kindred_core::account::event_log::WebhookProgress;
use kindred_core::crypto::region_keys::Purpose;
use kindred_core::handoff::{Manifest, Timeouts};
use kindred_core::id::{AccountId, RegionIndex, ShardId, TicketId};
use kindred_core::model::{Device as DeviceInfo, Requester};
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::Command;
use kindred_frontend::middleware::router::Router;
use kindred_frontend::{IMPORT_BYTES_MAX, REQUEST_BYTES_MAX};
use kindred_wire::caller::{Caller, Role};
use kindred_wire::convert::approvals::decode_answer;
use kindred_wire::pb::error::v1::{Reason, Refusal};
use kindred_wire::pb::{FILE_DESCRIPTOR_SET, account as account_pb, admin, edge, pairing, session};
use kindred_wire::shards::{ShardError, Shards};
use kindred_wire::status::metadata;
use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FileDescriptorSet};
use tonic::Status;

use super::calls::call;
use super::table::Case;
use super::{account, admin as admin_calls, handoff, pairing as pairing_calls, revocations, session as session_calls};
use crate::support::{Cluster, FailAt, FailpointLog, MemoryShards, routes};

/// All shard records except the clocks.
pub type Records = BTreeMap<(ShardId, Key), Record>;

pub struct Fixture {
    pub cluster: Cluster,
    pub client: Client,
    pub routes: Router,
    unresponsive: Router,
    /// The primary of the account ann, whose home region is west.
    pub phone: LinkedDevice,
    pub companion: LinkedDevice,
    pub unlinked: LinkedDevice,
    /// The primary of the account bob, whose home region is east.
    pub bob: LinkedDevice,
    /// A ticket that ann's primary has scanned, and its device.
    pub scanned: (Device, Approve),
    /// The QR reference of the `scanned` ticket.
    pub reference: Vec<u8>,
    /// A device that has opened a ticket before.
    pub opener: Device,
    /// An unlinked key with nonces for ann's account and for registering cleo in the west region.
    pub new_device: Device,
    /// An unlinked key with a nonce for registering cleo in the east region.
    pub east_device: Device,
    /// An unlinked key without nonces.
    pub stranger: Device,
}

impl Fixture {
    pub async fn new() -> Self {
        let cluster = Cluster::start().await;
        let client = cluster.client(&["north"]);
        let mut phone = cluster.register("ann", "west").await;
        let (companion, _) = cluster.link("north", &mut phone).await;
        let (unlinked, _) = cluster.link("north", &mut phone).await;
        client.unlink(&phone, &unlinked.session, cluster.request()).await.unwrap();
        client.set_limit(&phone, 6, cluster.request()).await.unwrap();
        // The first call leaves the companion with a nonce.
        client.resume_handoffs(&companion, cluster.request()).await.unwrap();
        let manifest = Manifest { chunks: handoff::CHUNKS, ..Manifest::default() };
        client
            .begin_handoff(&phone, &companion.session, &manifest, Timeouts::default(), cluster.request())
            .await
            .unwrap();
        let bob = cluster.register("bob", "east").await;
        let scanned = cluster.open_and_scan("north", &mut phone).await;
        let opener = cluster.device();
        client.open(&opener, &Requester::default(), cluster.request()).await.unwrap();
        // These calls fail, but leave the devices with nonces for hand-built requests.
        client.unlink(&unlinked, &phone.session, cluster.request()).await.unwrap_err();
        let new_device = cluster.device();
        let east_device = cluster.device();
        client.rotate_key(&unlinked, &new_device, cluster.request()).await.map(drop).unwrap_err();
        let no_retry = cluster.no_retry("north");
        let cleo = AccountId::new(b"cleo").unwrap();
        let info = DeviceInfo::default();
        for (device, home) in [(&new_device, "west"), (&east_device, "east")] {
            // The directory shard fails, so nothing is claimed.
            let unavailable = (FailAt::Before, ShardError::Unavailable { retry_after_ms: 9 });
            cluster.groups.fail_submits(ShardId(1), &[unavailable]);
            no_retry.register(device, &cleo, &info, home, cluster.request()).await.map(drop).unwrap_err();
        }
        let stranger = cluster.device();
        let name = super::events::ENDPOINT.into();
        let progress = WebhookProgress { version: 1, ..Default::default() };
        cluster.groups.propose_as_leader(ShardId(1), Command::SaveWebhook { name, progress }).reply.unwrap();
        let shards = Arc::new(MemoryShards::at(cluster.groups.clone(), RegionIndex(0)));
        let served =
            |shards| Router::new(&routes(shards, Arc::new(FailpointLog::default()), &cluster.env), &cluster.env);
        let routes = served(shards.clone() as Arc<dyn Shards>);
        let unresponsive = served(Arc::new(shards.unresponsive()));
        let reference = cluster.groups.reference(&scanned.1.ticket);
        Self {
            cluster,
            client,
            routes,
            unresponsive,
            phone,
            companion,
            unlinked,
            bob,
            scanned,
            reference,
            opener,
            new_device,
            east_device,
            stranger,
        }
    }

    /// Encodes a request to `method` that is valid except for `case`.
    pub fn request(&self, method: &str, case: Case) -> Vec<u8> {
        match case {
            Case::Empty => return Vec::new(),
            // A bytes field whose length exceeds the rest of the message.
            Case::Malformed => return vec![0x0A, 0xFF, 0xFF, 0xFF, 0xFF, 0x0F, 1, 2, 3],
            Case::TooLarge => return padded(self.valid_request(method), bytes_max(method) + 1),
            _ => {}
        }
        let (service, name) = method.rsplit_once('/').unwrap();
        match service {
            "kindred.account.v1.Account" => account::request(self, name, case),
            "kindred.account.v1.AccountRecovery" => super::account_recovery::request(self, name, case),
            "kindred.account.v1.Lifecycle" => super::lifecycle::request(self, name, case),
            "kindred.account.v1.Logins" => super::logins::request(self, name, case),
            "kindred.admin.v1.Accounts" => super::accounts::request(case),
            "kindred.admin.v1.Admin" | "kindred.admin.v1.Placement" | "kindred.admin.v1.Regions" => {
                admin_calls::request(self, name, case)
            }
            "kindred.admin.v1.Bootstrap" => kindred_wire::pb::admin::v1::InitRequest { dry_run: true }.encode_to_vec(),
            // Both requests begin with the same fields.
            "kindred.admin.v1.Backups" if matches!(name, "HoldBackup" | "ReadBackup") => {
                let node = if case == Case::Oversized { "n".repeat(1_000) } else { "west-0".into() };
                admin::v1::HoldBackupRequest { node, session: 7, release: false }.encode_to_vec()
            }
            "kindred.admin.v1.Backups" if name == "SetArchive" => {
                let location = "/".repeat(if case == Case::Oversized { 2_000 } else { 1 });
                admin::v1::SetArchiveRequest { location, id: 7, key: vec![1].into(), ..Default::default() }
                    .encode_to_vec()
            }
            "kindred.admin.v1.Backups" => Vec::new(),
            "kindred.admin.v1.Linking" => super::linking::request(self, name, case),
            "kindred.admin.v1.Trust" => super::trust::request(name, case),
            "kindred.edge.v1.Keys" => edge::v1::GetKeysRequest { version: 1 }.encode_to_vec(),
            "kindred.edge.v1.Revocations" => revocations::request(name, case),
            "kindred.edge.v1.Watches" => super::watches::request(self, name, case),
            "kindred.events.v1.Events" => super::events::request(name, case),
            "kindred.handoff.v1.Handoff" => handoff::request(self, name, case),
            "kindred.pairing.v1.Pairing" => pairing_calls::request(self, name, case),
            "kindred.session.v1.Nonces" => super::nonces::request(case),
            "kindred.session.v1.Session" => session_calls::request(self, name, case),
            "kindred.status.v1.Gateways" | "kindred.status.v1.Inspection" | "kindred.status.v1.Status" => {
                super::status::request(self, name, case)
            }
            _ => panic!("no request builder for {method}"),
        }
    }

    pub fn valid_request(&self, method: &str) -> Vec<u8> {
        self.request(method, Case::Replayed)
    }

    /// Sends `body` as an allowed role or, for `WrongRole`, as each role that is not allowed.
    pub async fn send(&self, method: &'static str, case: Case, body: Vec<u8>) -> Vec<Result<Bytes, Status>> {
        let allowed = roles(method);
        if case == Case::WrongRole {
            let mut answers = Vec::new();
            for role in Role::ALL.into_iter().filter(|role| !allowed.contains(role)) {
                answers.push(call(&self.routes, Caller::anonymous(role), method, body.clone(), None).await);
            }
            return answers;
        }
        let caller = Caller::anonymous(allowed[0]);
        let answer = match case {
            Case::Deadline => call(&self.unresponsive, caller, method, body, Some(Duration::from_millis(1))).await,
            _ => call(&self.routes, caller, method, body, None).await,
        };
        vec![answer]
    }

    pub async fn send_as(&self, role: Role, method: &str, body: Vec<u8>) -> Result<Bytes, Status> {
        call(&self.routes, Caller::anonymous(role), method, body, None).await
    }

    /// The name of the region's active ticket key.
    pub fn key_name(&self, region: &str) -> String {
        let keys = self.cluster.groups.region_keys();
        let index = self.cluster.groups.region(region);
        let key = keys.active(Purpose::Ticket, index).unwrap();
        kindred_wire::token::signing::key_name(key.purpose, region, &key.id)
    }

    pub fn records(&self) -> Records {
        let all =
            self.cluster.groups.snapshot().into_iter().flat_map(|(shard, memory)| {
                memory.records.into_iter().map(move |(key, record)| ((shard, key), record))
            });
        // A ticket's stored replies are not compared, like those under keys of their own.
        let without_replies = |(key, mut record)| {
            if let Record::Ticket(ticket) = &mut record {
                std::sync::Arc::make_mut(ticket).replies = None;
            }
            (key, record)
        };
        all.filter(|((_, key), _)| *key != Key::Shard).map(without_replies).collect()
    }

    /// Describes the first difference from `before`. Ignores new stored replies and their removal timers, since a shard
    /// also stores its rejections.
    pub fn changed_since(&self, before: &Records) -> Option<String> {
        let now = self.records();
        let changed = before.iter().find(|(key, record)| now.get(*key) != Some(*record));
        let added = now.keys().find(|key| {
            let (_, of) = key;
            let is_stored_reply = match of {
                Key::AccountReply(..) | Key::TicketReply(..) => true,
                Key::Timer(_, timer) => timer.is_removal(),
                _ => false,
            };
            !is_stored_reply && !before.contains_key(*key)
        });
        changed.map(|(key, _)| format!("{key:?}")).or(added.map(|key| format!("{key:?}, which is new")))
    }

    /// Returns a copy of `member` that signs with the wrong key.
    pub fn impostor(&self, member: &LinkedDevice) -> LinkedDevice {
        LinkedDevice { device: self.stranger.clone(), ..member.clone() }
    }

    /// Bob's session, claiming to belong to ann's account.
    pub fn intruder(&self) -> LinkedDevice {
        LinkedDevice { account: self.phone.account.clone(), ..self.bob.clone() }
    }

    pub fn ticket(&self) -> TicketId {
        self.scanned.1.ticket
    }
}

/// Rewrites the region in a ticket id or reference.
pub fn with_region(bytes: &[u8], region: u16) -> Vec<u8> {
    [&region.to_be_bytes(), &bytes[2..]].concat()
}

/// Corrupts the signature of a request's proof of possession.
pub fn with_bad_possession(method: &str, valid: &[u8]) -> Vec<u8> {
    let forged = |proof: &mut Option<session::v1::DeviceProof>| proof.as_mut().unwrap().signature = vec![9; 64].into();
    if method.ends_with("/RotateDeviceKey") {
        let mut request = session::v1::RotateDeviceKeyRequest::decode(valid).unwrap();
        forged(&mut request.possession);
        return request.encode_to_vec();
    }
    let mut request = account_pb::v1::ReplacePrimaryRequest::decode(valid).unwrap();
    forged(&mut request.possession);
    request.encode_to_vec()
}

/// Pads a message with an unknown field.
pub fn padded(mut body: Vec<u8>, bytes: usize) -> Vec<u8> {
    // Field 2047, length-delimited.
    prost::encoding::encode_key(2_047, prost::encoding::WireType::LengthDelimited, &mut body);
    prost::encode_length_delimiter(bytes, &mut body).unwrap();
    body.resize(body.len() + bytes, 7);
    body
}

pub fn bytes_max(method: &str) -> usize {
    if method.starts_with("kindred.admin.v1.Admin/") { IMPORT_BYTES_MAX } else { REQUEST_BYTES_MAX }
}

pub fn roles(method: &str) -> &'static [Role] {
    kindred_wire::methods::row_of(&format!("/{method}")).roles
}

/// Returns the error reason embedded in a successful reply, and the request field that the error names.
pub fn embedded_reason(method: &str, reply: &Bytes) -> Option<(Reason, String)> {
    let refusal = |refusal: &Refusal| (refusal.reason(), refusal.metadata.get("field").cloned().unwrap_or_default());
    match method.rsplit_once('/')?.1 {
        // The two replies have the same encoding.
        "ImportAccounts" | "ImportDeletedAccounts" => {
            let results = admin::v1::ImportAccountsReply::decode(reply.clone()).ok()?.results;
            match results.first()?.result.as_ref()? {
                admin::v1::import_result::Result::Refused(refused) => Some(refusal(refused)),
                _ => None,
            }
        }
        "ApproveStream" => {
            let answer = pairing::v1::ApproveStreamReply::decode(reply.clone()).ok()?.answers.into_iter().next()?;
            let status = decode_answer(answer).err()?;
            let field = metadata(&status).get("field").cloned().unwrap_or_default();
            Some((kindred_wire::reason::Reason::of(&status)?.proto(), field))
        }
        // Both replies have their events in the same field.
        "Multiplex" | "Relay" => {
            let step = edge::v1::MultiplexReply::decode(reply.clone()).ok()?.events.into_iter().next()?.step?;
            let edge::v1::multiplex_event::Step::Ended(details) = step else { return None };
            let status = kindred_wire::status::from_details(details);
            let field = metadata(&status).get("field").cloned().unwrap_or_default();
            Some((kindred_wire::reason::Reason::of(&status)?.proto(), field))
        }
        "CancelTicket" => match pairing::v1::CancelTicketReply::decode(reply.clone()).ok()?.outcome? {
            pairing::v1::cancel_ticket_reply::Outcome::Refused(refused) => Some(refusal(&refused)),
            _ => None,
        },
        "WatchTicket" => match pairing::v1::WatchTicketReply::decode(reply.clone()).ok()?.event? {
            pairing::v1::watch_ticket_reply::Event::Refused(refused) => Some(refusal(&refused)),
            _ => None,
        },
        "Validate" => verdict(session::v1::ValidateReply::decode(reply.clone()).ok()?),
        "ValidateStream" => {
            let replies = session::v1::ValidateStreamReply::decode(reply.clone()).ok()?.replies;
            verdict(replies.into_iter().next()?)
        }
        _ => None,
    }
}

fn verdict(reply: session::v1::ValidateReply) -> Option<(Reason, String)> {
    match reply.verdict? {
        session::v1::validate_reply::Verdict::SignedOut(_) => Some((Reason::SignedOut, String::new())),
        session::v1::validate_reply::Verdict::Undetermined(undetermined) => {
            Some((undetermined.reason(), String::new()))
        }
        _ => None,
    }
}

fn descriptors() -> FileDescriptorSet {
    FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap()
}

/// Every public RPC and its request type.
fn rpcs() -> BTreeMap<String, String> {
    let mut rpcs = BTreeMap::new();
    for file in descriptors().file {
        for service in &file.service {
            for method in &service.method {
                let name = format!("{}.{}/{}", file.package(), service.name(), method.name());
                rpcs.insert(name, method.input_type().to_owned());
            }
        }
    }
    rpcs
}

/// The names of all RPCs except the test-only ones.
pub fn public_methods() -> BTreeSet<String> {
    rpcs().into_keys().filter(|name| !name.starts_with("kindred.testing.")).collect()
}

/// Every message by its fully qualified name, which starts with a dot.
fn messages() -> BTreeMap<String, DescriptorProto> {
    let files = descriptors().file.into_iter();
    files
        .flat_map(|file| {
            let package = file.package().to_owned();
            file.message_type.into_iter().map(move |message| (format!(".{package}.{}", message.name()), message))
        })
        .collect()
}

/// Returns true if the method's request contains an enum at any depth.
pub fn has_enum(method: &str) -> bool {
    let messages = messages();
    let mut open = vec![rpcs()[method].clone()];
    let mut seen = BTreeSet::new();
    while let Some(name) = open.pop() {
        for field in messages.get(&name).into_iter().flat_map(|message| &message.field) {
            match field.r#type() {
                Type::Enum => return true,
                Type::Message if seen.insert(field.type_name().to_owned()) => open.push(field.type_name().to_owned()),
                _ => {}
            }
        }
    }
    false
}

/// The field-number path of each repeated field in the method's request, at any depth.
pub fn repeated_fields(method: &str) -> Vec<Vec<u32>> {
    let messages = messages();
    let mut open = vec![(rpcs()[method].clone(), Vec::new())];
    let mut lists = Vec::new();
    while let Some((name, path)) = open.pop() {
        for field in messages.get(&name).into_iter().flat_map(|message| &message.field) {
            let path = [path.as_slice(), &[u32::try_from(field.number()).unwrap()]].concat();
            // Repeated numbers need no allocation per element.
            if field.label() == Label::Repeated && matches!(field.r#type(), Type::Message | Type::Bytes | Type::String)
            {
                lists.push(path.clone());
            }
            if field.r#type() == Type::Message {
                open.push((field.type_name().to_owned(), path));
            }
        }
    }
    lists
}
