//! Health, reflection and error details of the public RPCs.

use std::collections::BTreeSet;
use std::path::Path;

use futures::StreamExt as _;
use http::uri::PathAndQuery;
use kindred_client::{Approve, Client, Device, LinkedDevice};
use kindred_core::id::{AccountId, RequestId, SessionId, TicketId};
use kindred_core::limits::ENVELOPE_BYTES_MAX;
use kindred_core::model::Requester;
use kindred_core::request_hash;
use kindred_tests::users::{PendingTicket, device_info};
use kindred_tests::{Cluster, REGIONS, TestUsers, WAIT_TIMEOUT, eventually, run_test};
use kindred_wire::convert::{self, raw};
use kindred_wire::net::channel;
use kindred_wire::pb::account::v1::account_client::AccountClient;
use kindred_wire::pb::pairing::v1::pairing_client::PairingClient;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::pb::{account::v1 as account, pairing::v1 as pairing, session::v1 as session};
use kindred_wire::reason::Reason;
use kindred_wire::status::metadata;
use regex_lite::Regex;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};

use crate::support::start;

#[tokio::test]
async fn health_and_reflection_are_served() {
    run_test(async {
        let cluster = start().await;
        for node in &cluster.nodes {
            let channel = channel(cluster.net.clone(), &node.gateway).unwrap();
            let request = HealthCheckRequest { service: String::new() };
            let health: HealthCheckResponse =
                HealthClient::new(channel.clone()).check(request).await.unwrap().into_inner();
            assert_eq!(health.status(), ServingStatus::Serving);

            let services = reflect(&channel, MessageRequest::ListServices(String::new())).await;
            let MessageResponse::ListServicesResponse(listed) = services else { panic!("{services:?}") };
            let names: Vec<_> = listed.service.iter().map(|service| service.name.as_str()).collect();
            for expected in ["kindred.account.v1.Account", "kindred.pairing.v1.Pairing", "kindred.session.v1.Session"] {
                assert!(names.contains(&expected), "{expected} in {names:?}");
            }
            assert!(names.iter().all(|name| !name.starts_with("kindred.testing.")), "{names:?}");

            let symbol = MessageRequest::FileContainingSymbol("kindred.session.v1.Session.Validate".to_owned());
            let found = reflect(&channel, symbol).await;
            assert!(
                matches!(&found, MessageResponse::FileDescriptorResponse(r) if !r.file_descriptor_proto.is_empty()),
                "{found:?}"
            );
        }
    })
    .await;
}

async fn reflect(channel: &Channel, message: MessageRequest) -> MessageResponse {
    let request = ServerReflectionRequest { host: String::new(), message_request: Some(message) };
    let mut client = ServerReflectionClient::new(channel.clone());
    let mut responses = client.server_reflection_info(tokio_stream::once(request)).await.unwrap().into_inner();
    let response: ServerReflectionResponse = responses.next().await.unwrap().unwrap();
    response.message_response.unwrap()
}

#[tokio::test]
async fn every_refusal_carries_error_info() {
    run_test(async {
        let mut cluster = start().await;
        let world = World::new(&cluster).await;
        let before = world.client.sessions(&world.phone.account, "").await.unwrap();

        let mut problems = Vec::new();
        for case in [malformed_requests(&world), unauthorized_requests(&world), unknown_targets(&world).await]
            .into_iter()
            .flatten()
        {
            let Case { name, call, code, reason, field } = case;
            let status = call.refusal(name, &world).await;
            let actual = status.as_ref().map(|status| (status.code(), Reason::of(status)));
            let actual_field = status.as_ref().and_then(|status| metadata(status).get("field").cloned());
            if actual != Some((code, Some(reason))) || (!field.is_empty() && actual_field.as_deref() != Some(field)) {
                problems.push(format!(
                    "{name}: {actual:?} (field {actual_field:?}), not {code:?} {reason:?} (field `{field}`)"
                ));
            }
        }
        assert!(problems.is_empty(), "\n  {}\n", problems.join("\n  "));

        let after = world.client.sessions(&world.phone.account, "").await.unwrap();
        assert_eq!(after, before, "a refused call changed the session set");
        for node in &mut cluster.nodes {
            assert_eq!(node.check_health().await, Ok(()), "{}", node.name);
        }
        // The ticket that many of the refused calls targeted is still usable.
        let receipt =
            world.client.approve(&world.phone, &world.pending.approve().unwrap(), world.users.request_id()).await;
        assert_eq!(receipt.unwrap().version_before, before.set_version);
    })
    .await;
}

/// Finds field names in the source: arguments of the error constructors and of the decoders that take a name.
#[test]
fn every_invalid_field_has_a_limit_or_valid_values() {
    let calls = "[iI]nvalid|InvalidRequest|check_len|valid_node_name|known_region|ids|digest|signature|device_key";
    let names = Regex::new(&format!(r#"\b(?:{calls}|[a-z]+_id)\((?:[^"\n]*, )?"([a-z_.]+)"\)"#)).unwrap();
    let returned = Regex::new(r#"\b(?:Err|Some)\("([a-z_.]+)"\)"#).unwrap();
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates");
    let mut pending = ["core/src", "wire/src", "frontend/src"].map(|dir| crates.join(dir)).to_vec();
    let mut fields = BTreeSet::new();
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let text = std::fs::read_to_string(&path).unwrap();
        let returns_names = path.ends_with("migration/bundle.rs") || path.ends_with("model/session.rs");
        let found = names.captures_iter(&text).chain(returned.captures_iter(&text).filter(|_| returns_names));
        fields.extend(found.map(|found| found[1].to_owned()));
    }
    for field in ["limit", "proof.nonce", "sealed", "time_ms", "platform", "approval.signature"] {
        assert!(fields.contains(field), "the search missed {field}");
    }
    fields.retain(|field| kindred_wire::expected::for_field(field).is_none());
    assert!(fields.is_empty(), "add these to crates/wire/src/expected.rs: {fields:?}");
}

struct Case {
    name: &'static str,
    call: Call,
    code: Code,
    reason: Reason,
    /// The field expected in the details of INVALID_REQUEST.
    field: &'static str,
}

fn case(name: &'static str, call: impl Into<Call>, reason: Reason) -> Case {
    Case { name, call: call.into(), code: reason.code(), reason, field: "" }
}

fn invalid(name: &'static str, call: impl Into<Call>, field: &'static str) -> Case {
    Case { field, ..case(name, call, Reason::InvalidRequest) }
}

macro_rules! calls {
    ($($variant:ident($request:ty) = $client:ident.$method:ident;)*) => {
        enum Call {
            $($variant($request),)*
            Path(&'static str, session::SessionRecord),
        }

        $(impl From<$request> for Call {
            fn from(request: $request) -> Self {
                Self::$variant(request)
            }
        })*

        impl Call {
            async fn send(&self, world: &World) -> Result<(), Status> {
                match self {
                    $(Self::$variant(request) => world.$client().$method(request.clone()).await.map(drop),)*
                    Self::Path(path, message) => world.send(path, message.clone()).await,
                }
            }
        }
    };
}

calls! {
    GetAccount(account::GetAccountRequest) = accounts.get_account;
    Register(account::RegisterRequest) = accounts.register;
    SetLimit(account::SetLimitRequest) = accounts.set_limit;
    ReplacePrimary(account::ReplacePrimaryRequest) = accounts.replace_primary;
    Lock(account::LockRequest) = accounts.lock;
    Unlock(account::UnlockRequest) = accounts.unlock;
    Delete(account::DeleteRequest) = accounts.delete;
    Open(pairing::OpenTicketRequest) = pairing.open_ticket;
    WatchTicket(pairing::WatchTicketRequest) = pairing.watch_ticket;
    Scan(pairing::ScanTicketRequest) = pairing.scan_ticket;
    Approve(pairing::ApproveTicketRequest) = pairing.approve_ticket;
    Cancel(pairing::CancelTicketRequest) = pairing.cancel_ticket;
    Validate(session::ValidateRequest) = sessions.validate;
    List(session::ListSessionsRequest) = sessions.list_sessions;
    Why(session::WhySignedOutRequest) = sessions.why_signed_out;
    Unlink(session::UnlinkRequest) = sessions.unlink;
    UnlinkOthers(session::UnlinkOthersRequest) = sessions.unlink_others;
    Pin(session::PinRequest) = sessions.pin;
    Rotate(session::RotateDeviceKeyRequest) = sessions.rotate_device_key;
    WatchAccount(session::WatchAccountRequest) = sessions.watch_account;
}

impl Call {
    /// Returns the call's error, or `None` if it succeeded. Retries while the shard is unavailable.
    async fn refusal(&self, name: &str, world: &World) -> Option<Status> {
        let response = eventually(name, WAIT_TIMEOUT, async || match self.send(world).await.err() {
            Some(status) if status.code() == Code::Unavailable => Err(status.to_string()),
            status => Ok(status),
        });
        response.await.unwrap()
    }
}

/// An account with companions, and a ticket that its primary has scanned.
struct World {
    users: TestUsers,
    client: Client,
    channel: Channel,
    phone: LinkedDevice,
    companion: LinkedDevice,
    sibling: LinkedDevice,
    unlinked: LinkedDevice,
    pending: PendingTicket,
    /// Id of the completed request that set the limit to 5.
    used_request_id: RequestId,
}

impl World {
    async fn new(cluster: &Cluster) -> Self {
        let client = cluster.client(&[0, 1, 2]).unwrap();
        let users = TestUsers::new(&client).await.unwrap();
        let mut phone = users.register(&client, "ann", REGIONS[0]).await.unwrap();
        let companion = users.link(&mut phone, &client, &client).await.unwrap().companion;
        let sibling = users.link(&mut phone, &client, &client).await.unwrap().companion;
        let unlinked = users.link(&mut phone, &client, &client).await.unwrap().companion;
        client.unlink(&phone, &unlinked.session, users.request_id()).await.unwrap();
        let used_request_id = users.request_id();
        client.set_limit(&phone, 5, used_request_id).await.unwrap();
        // These calls are refused, but give each device a nonce for signing the raw requests.
        for signer in [&companion, &unlinked] {
            client.unlink(signer, &phone.session, users.request_id()).await.unwrap_err();
        }
        let pending = users.open(&client).await.unwrap();
        client.scan(&mut phone, &pending.qr.reference, users.request_id()).await.unwrap();
        let channel = channel(cluster.net.clone(), &cluster.nodes[0].gateway).unwrap();
        Self { users, client, channel, phone, companion, sibling, unlinked, pending, used_request_id }
    }

    fn accounts(&self) -> AccountClient<Channel> {
        AccountClient::new(self.channel.clone())
    }

    fn pairing(&self) -> PairingClient<Channel> {
        PairingClient::new(self.channel.clone())
    }

    fn sessions(&self) -> SessionClient<Channel> {
        SessionClient::new(self.channel.clone())
    }

    fn account(&self) -> prost::bytes::Bytes {
        raw(self.phone.account.as_bytes())
    }

    fn approval(&self, pending: &PendingTicket) -> pairing::ApproveTicketRequest {
        self.client.approval(&self.phone, &pending.approve().unwrap(), self.users.request_id())
    }

    fn scan(&self, reference: &[u8]) -> pairing::ScanTicketRequest {
        let proof = Some(self.phone.sign_scan(self.users.request_id(), reference));
        pairing::ScanTicketRequest { proof, reference: raw(reference), ..pairing::ScanTicketRequest::default() }
    }

    /// An OpenTicket request whose device key is not the signer's.
    fn open_ticket(&self, signer: &Device) -> pairing::OpenTicketRequest {
        let requester = Requester::default();
        pairing::OpenTicketRequest {
            proof: Some(signer.sign_open(self.users.request_id(), &requester)),
            device_key: raw(self.users.new_device().key().as_bytes()),
            requester: Some(convert::requester(&requester)),
            ..pairing::OpenTicketRequest::default()
        }
    }

    fn registration(&self, id: &AccountId, region: &str) -> account::RegisterRequest {
        let device = self.users.new_device();
        let info = device_info("phone");
        account::RegisterRequest {
            proof: Some(device.sign_register(self.users.request_id(), id, &info)),
            account: raw(id.as_bytes()),
            device_key: raw(device.key().as_bytes()),
            device: Some(convert::device(&info)),
            home_region: region.to_owned(),
        }
    }

    fn unlink(&self, signer: &LinkedDevice, target: &SessionId) -> session::UnlinkRequest {
        let hash = request_hash::unlink(&signer.account, target);
        let proof = Some(signer.sign(request_hash::METHOD_UNLINK, self.users.request_id(), &hash));
        session::UnlinkRequest { proof, session: raw(target.as_bytes()), ..session::UnlinkRequest::default() }
    }

    /// A ReplacePrimary request without a proof of possession.
    fn replacement(&self, keep_companions: Option<bool>) -> account::ReplacePrimaryRequest {
        let device = self.users.new_device();
        let info = device_info("phone");
        let hash = request_hash::replace_primary(&self.phone.account, &device.key(), &info, true);
        account::ReplacePrimaryRequest {
            proof: Some(self.phone.sign(request_hash::METHOD_REPLACE_PRIMARY, self.users.request_id(), &hash)),
            device_key: raw(device.key().as_bytes()),
            device: Some(convert::device(&info)),
            keep_companions,
            ..account::ReplacePrimaryRequest::default()
        }
    }

    fn deletion(&self, signer: &LinkedDevice) -> account::DeleteRequest {
        let hash = request_hash::delete(&signer.account);
        let proof = Some(signer.sign(request_hash::METHOD_DELETE, self.users.request_id(), &hash));
        account::DeleteRequest { proof, ..account::DeleteRequest::default() }
    }

    fn limit(&self, limit: u32, request: RequestId) -> account::SetLimitRequest {
        let hash = request_hash::set_limit(&self.phone.account, limit);
        let proof = Some(self.phone.sign(request_hash::METHOD_SET_LIMIT, request, &hash));
        account::SetLimitRequest { proof, limit, ..account::SetLimitRequest::default() }
    }

    async fn send(&self, path: &'static str, message: session::SessionRecord) -> Result<(), Status> {
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        grpc.ready().await.map_err(|error| Status::unknown(error.to_string()))?;
        let codec = tonic_prost::ProstCodec::<session::SessionRecord, session::ValidateReply>::default();
        grpc.unary(Request::new(message), PathAndQuery::from_static(path), codec).await.map(drop)
    }
}

fn malformed_requests(world: &World) -> Vec<Case> {
    let validate = |account: &[u8], session: &[u8]| session::ValidateRequest {
        account: raw(account),
        session: raw(session),
        ..session::ValidateRequest::default()
    };
    let no_session = session::WhySignedOutRequest { account: world.account(), ..Default::default() };
    let envelope = |length: usize| pairing::ApproveTicketRequest {
        envelope: vec![7; length].into(),
        ..world.approval(&world.pending)
    };
    let limit = |limit: u32| world.limit(limit, world.users.request_id());
    // Field 3 is a varint in ValidateRequest but bytes in this message.
    let wrong_type = session::SessionRecord { device_key: raw(&[1; 32]), ..session::SessionRecord::default() };
    let unknown_method = Call::Path("/kindred.session.v1.Session/Steal", session::SessionRecord::default());
    vec![
        invalid("an empty Validate", validate(b"", b""), "account"),
        invalid("a session of 15 bytes", validate(b"ann", &[1; 15]), "session"),
        invalid("an account of 65 bytes", validate(&[b'a'; 65], &[1; 16]), "account"),
        invalid("an empty ListSessions", session::ListSessionsRequest::default(), "account"),
        invalid("WhySignedOut without a session", no_session, "which"),
        invalid("an empty RotateDeviceKey", session::RotateDeviceKeyRequest::default(), "proof"),
        invalid("ReplacePrimary without keep_companions", world.replacement(None), "keep_companions"),
        invalid("ReplacePrimary without proof of possession", world.replacement(Some(true)), "possession"),
        invalid("an empty Register", account::RegisterRequest::default(), "proof"),
        invalid("an empty OpenTicket", pairing::OpenTicketRequest::default(), "proof"),
        invalid("an empty WatchTicket", pairing::WatchTicketRequest::default(), "ticket"),
        invalid("a reference of 33 bytes", world.scan(&[9; 33]), "reference"),
        invalid("a limit of 0", limit(0), "limit"),
        invalid("a limit of 65", limit(65), "limit"),
        invalid("an envelope over 64 KiB", envelope(ENVELOPE_BYTES_MAX + 1), "envelope"),
        invalid("a message over 128 KiB", envelope(4 * ENVELOPE_BYTES_MAX), ""),
        invalid("a body of the wrong type", Call::Path("/kindred.session.v1.Session/Validate", wrong_type), ""),
        Case { code: Code::Unimplemented, ..invalid("an unknown method", unknown_method, "") },
    ]
}

/// Requests with the wrong signer, a signature over other arguments, or an unauthorized caller.
fn unauthorized_requests(world: &World) -> Vec<Case> {
    let wrong_key = LinkedDevice { device: world.users.new_device(), ..world.phone.clone() };
    let mut swapped = world.unlink(&world.phone, &world.companion.session);
    swapped.session = raw(world.phone.session.as_bytes());
    let other_key = Approve { device_key: wrong_key.device.key(), ..world.pending.approve().unwrap() };
    let other_key = world.client.approval(&world.phone, &other_key, world.users.request_id());
    let mut other_envelope = world.approval(&world.pending);
    other_envelope.envelope = raw(b"another envelope");
    let mut forged = world.approval(&world.pending);
    forged.approval.as_mut().unwrap().signature = raw(&[5; 64]);
    let ticket = world.pending.qr.ticket().unwrap();
    let cancelled = pairing::CancelTicketRequest {
        proof: Some(wrong_key.device.sign_cancel(world.users.request_id(), &ticket)),
        ticket: raw(ticket.as_bytes()),
    };
    let watched = pairing::WatchTicketRequest {
        ticket: raw(ticket.as_bytes()),
        access: Some(pairing::watch_ticket_request::Access::WatchSecret(raw(&[3; 32]))),
    };
    let duplicate = world.registration(&world.phone.account, REGIONS[1]);
    vec![
        case("an unlink without a proof", session::UnlinkRequest::default(), Reason::CallerNotAllowed),
        case("UnlinkOthers without a proof", session::UnlinkOthersRequest::default(), Reason::CallerNotAllowed),
        case("a pin without a proof", session::PinRequest::default(), Reason::CallerNotAllowed),
        case("a replacement without a proof", account::ReplacePrimaryRequest::default(), Reason::CallerNotAllowed),
        case("a deletion without a proof", account::DeleteRequest::default(), Reason::CallerNotAllowed),
        case("a lock by a gateway", account::LockRequest::default(), Reason::CallerNotAllowed),
        case("an unlock by a gateway", account::UnlockRequest::default(), Reason::CallerNotAllowed),
        case("a deletion by a companion", world.deletion(&world.companion), Reason::CallerNotAllowed),
        case("an unlink by a wrong key", world.unlink(&wrong_key, &world.companion.session), Reason::ProofInvalid),
        case("an unlink with an altered target", swapped, Reason::ProofInvalid),
        case("an approval of another key", other_key, Reason::ApprovalInvalid),
        case("an approval with another envelope", other_envelope, Reason::ApprovalInvalid),
        case("a forged approval", forged, Reason::ProofInvalid),
        case("a ticket for another device's key", world.open_ticket(&wrong_key.device), Reason::ProofInvalid),
        case("a cancel signed with the wrong key", cancelled, Reason::ProofInvalid),
        case("a watch with a wrong secret", watched, Reason::ProofInvalid),
        case("registering an existing account", duplicate, Reason::AccountExists),
        case("an unlink by an ended session", world.unlink(&world.unlinked, &world.sibling.session), Reason::SignedOut),
        case(
            "an unlink by a quarantined session",
            world.unlink(&world.companion, &world.sibling.session),
            Reason::QuarantinedActor,
        ),
        case(
            "an unlink of the primary",
            world.unlink(&world.companion, &world.phone.session),
            Reason::CallerNotAllowed,
        ),
        case("a reused request id", world.limit(6, world.used_request_id), Reason::RequestIdReused),
    ]
}

async fn unknown_targets(world: &World) -> Vec<Case> {
    let unknown_account = account::GetAccountRequest { account: raw(b"nobody"), home_region: String::new() };
    let list = session::ListSessionsRequest { account: raw(b"nobody"), home_region: REGIONS[1].to_owned() };
    let unknown_session = SessionId([8; 16]);
    let why = session::WhySignedOutRequest {
        account: world.account(),
        which: Some(session::why_signed_out_request::Which::Session(raw(unknown_session.as_bytes()))),
        home_region: String::new(),
    };
    let approval = |ticket: TicketId| {
        let approve = Approve { ticket, ..world.pending.approve().unwrap() };
        world.client.approval(&world.phone, &approve, world.users.request_id())
    };
    let mut unissued = world.pending.qr.reference.clone();
    *unissued.last_mut().unwrap() ^= 1;
    let unscanned = world.users.open(&world.client).await.unwrap();
    let unknown_region = world.registration(&AccountId::new(b"ben").unwrap(), "atlantis");
    let future = session::WatchAccountRequest { account: world.account(), from_set_version: 99, ..Default::default() };
    vec![
        case("an unknown account", unknown_account, Reason::AccountNotFound),
        case("listing an unknown account", list, Reason::AccountNotFound),
        case("WhySignedOut for an unknown session", why, Reason::SessionUnknown),
        case("an unlink of an unknown session", world.unlink(&world.phone, &unknown_session), Reason::SessionUnknown),
        case("an approval of an unknown ticket", approval(TicketId([0; 16])), Reason::TicketNotFound),
        case("a ticket of an unknown region", approval(TicketId([0xff; 16])), Reason::TicketNotFound),
        case("a reference that was never issued", world.scan(&unissued), Reason::TicketNotFound),
        case("an approval before the scan", world.approval(&unscanned), Reason::TicketNotReady),
        invalid("an unknown home region", unknown_region, "home_region"),
        case("a watch from a future version", future, Reason::SetVersionConflict),
    ]
}
