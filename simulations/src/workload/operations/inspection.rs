//! The calls with which a backend, a support engineer or an operator inspects accounts, tickets and the cluster. Each
//! reply about an account or a ticket is compared with the reference model.

use std::time::Duration;

use kindred_client::{Client, Error};
use kindred_core::cluster::settings;
use kindred_core::id::{AccountId, Digest, RegionIndex, SessionId};
use kindred_core::model::{Role, TicketState};
use kindred_core::reconcile::{ClientView, Set};
use kindred_model::conformance::State;
use kindred_model::spec::{Account, Status, Subject};
use kindred_wire::convert::raw;
use kindred_wire::pb::admin::v1::{AccountBundle, ImportItem, ListAccountsRequest, NamedSession};
use kindred_wire::pb::session::v1::reconcile_reply::Result as Reconciled;
use kindred_wire::pb::status::v1::gateways_client::GatewaysClient;
use kindred_wire::pb::status::v1::{Advice, DiagnoseRequest, GatewayReport, GatewayState, ReportGatewayRequest, Stage};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::timeout;

use crate::summary::Violation;
use crate::workload::checks::replies::{self, Claim, Expectation, Listing, Span, When};
use crate::workload::clients::Clients;
use crate::workload::clients::account::SimAccount;
use crate::workload::run_state::Phase;

/// Counts the summaries of `ListAccounts` that must be current.
const SUMMARY_IS_CURRENT: &str = "reply_differs_from_model (listing)";
/// A node that has crashed never ends its stream.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Errors that an outage causes, and that must never lead to the advice to link again (P2).
const OUTAGE_ERRORS: [&str; 4] = ["SHARD_UNAVAILABLE", "OUTCOME_UNKNOWN", "OVERLOADED", "RATE_LIMITED"];

struct Inspection<'a> {
    clients: &'a Clients,
    client: &'a Client,
    account: &'a SimAccount,
    began_us: u64,
}

/// Makes one call after another until the fault phase ends. It does not retry them.
pub async fn run(clients: &Clients, mut rng: StdRng) {
    let accounts = clients.sim_accounts();
    let mut views = Vec::new();
    while let Some(account) = accounts.choose(&mut rng) {
        let pause = Duration::from_millis(rng.random_range(200..3_000));
        if timeout(pause, clients.run_state.wait(Phase::Heal)).await.is_ok() {
            return;
        }
        let client = clients.client(rng.random_range(0..clients.node_count()));
        let inspection = Inspection { clients, client, account, began_us: clients.run_state.now_us() };
        _ = timeout(CALL_TIMEOUT, Box::pin(inspection.make_call(&mut views, &mut rng))).await;
    }
}

/// Exports all accounts once.
pub(super) async fn check_export(clients: &Clients, client: &Client) {
    if let Some(account) = clients.sim_accounts().first() {
        let inspection = Inspection { clients, client, account, began_us: clients.run_state.now_us() };
        _ = timeout(CALL_TIMEOUT, Box::pin(inspection.export())).await;
    }
}

impl Inspection<'_> {
    async fn make_call(&self, views: &mut Vec<(AccountId, ClientView)>, rng: &mut StdRng) -> Result<(), Error> {
        match (rng.random_range(0..28), views.choose(rng).cloned()) {
            (0..4, Some((id, view))) => self.reconcile(&id, view).await?,
            (0..6, _) => views.push((self.account.account.clone(), self.get_account().await?)),
            (6..8, _) => views.push((self.account.account.clone(), self.list_sessions().await?)),
            (8..13, _) => self.get_ticket(rng).await?,
            (13..15, _) => self.list_accounts(rng).await?,
            (15, _) => self.export().await?,
            (16, _) => self.sweep().await?,
            (17..19, _) => self.diagnose(rng).await?,
            (19, _) => _ = self.client.health(60).await?,
            (20, _) => _ = self.client.health_summary().await?,
            (21, _) => _ = self.client.cluster_status().await?,
            (22, _) => _ = self.client.get_linking().await?,
            (23, _) => _ = self.client.health_history(600, 0).await?,
            (24, _) => _ = self.client.pairings(&self.account.account).await?,
            (25, _) => self.report_stopped_gateway(rng).await,
            (26, _) => self.list_gateways().await?,
            // The value is the nodes' own, so that only the command itself has an effect.
            _ => self.client.set_cluster_setting(settings::ISSUER, "").await?,
        }
        Ok(())
    }

    async fn get_account(&self) -> Result<ClientView, Error> {
        let reply = self.client.account(&self.account.account, "").await?;
        let digest = Digest::from_slice(&reply.set_digest).unwrap_or(Digest([0; 32]));
        let view = ClientView { set_version: reply.set_version, set: Set::Digest(digest) };
        self.expect_account(&self.account.account, format!("GetAccount returned {reply:?}"), move |it| {
            (it.set_version, it.set_digest, it.auth_epoch) == (reply.set_version, digest, reply.auth_epoch)
                && (counts(it), it.companion_limit) == ((reply.sessions, reply.companions), reply.companion_limit)
                && it.locked_at_ms.is_some() == reply.locked
        });
        Ok(view)
    }

    async fn list_sessions(&self) -> Result<ClientView, Error> {
        let reply = self.client.sessions(&self.account.account, "").await?;
        let listed = reply.sessions.iter().filter_map(|it| Some((SessionId::from_slice(&it.session)?, it.seq)));
        Ok(ClientView { set_version: reply.set_version, set: Set::Sessions(listed.collect()) })
    }

    /// The view was once correct, so it is in sync or behind. Only a disaster recovery can make it diverge.
    async fn reconcile(&self, id: &AccountId, view: ClientView) -> Result<(), Error> {
        let reply = self.client.reconcile(id, &view, "").await?;
        let has_recovered = self.clients.run_state.disturbances.recoveries() > 0;
        self.expect_account(id, format!("Reconcile of {view:?} returned {reply:?}"), move |it| {
            let missed = view.set_version + 1..=it.set_version;
            let is_right = match &reply.result {
                Some(Reconciled::InSync(_)) => missed.is_empty(),
                Some(Reconciled::Behind(behind)) => {
                    let is_replayed = behind.changes.iter().map(|change| change.version).eq(missed.clone());
                    let listed = if let Set::Sessions(listed) = &view.set { &listed[..] } else { &[] };
                    let ended = listed.iter().filter(|(id, _)| it.sessions.iter().all(|live| live.id != *id));
                    let told = behind.ended.iter().flat_map(|it| &it.session).map(|it| &it.session[..]);
                    !missed.is_empty()
                        && (is_replayed || (has_recovered && behind.snapshot.is_some()))
                        && (has_recovered || ended.map(|(id, _)| id.as_bytes()).eq(told))
                }
                Some(Reconciled::Diverged(_)) | None => has_recovered,
            };
            is_right && (it.set_version, &it.set_digest.0[..]) == (reply.set_version, &reply.set_digest[..])
        });
        Ok(())
    }

    async fn get_ticket(&self, rng: &mut StdRng) -> Result<(), Error> {
        let Some(ticket) = self.account.past_tickets().choose(rng).map(|it| it.ticket) else { return Ok(()) };
        let reply = self.client.ticket_status(&ticket).await?;
        let text = format!("GetTicket returned {reply:?}");
        let when = if reply.is_stale { When::Before } else { When::During };
        let state = reply.state.clone();
        let is_match = Box::new(move |state: Option<&State>| {
            let ticket = if let Some(State::Ticket(pairing)) = state { pairing.ticket.as_ref() } else { None };
            // A refusal is remembered for longer than its ticket, which may also never have reached the log.
            ticket.map_or(reply.state == "NO_TICKET", |ticket| {
                let session = match &ticket.state {
                    TicketState::Linked { receipt, .. } => receipt.session.as_bytes(),
                    _ => &[][..],
                };
                // A ticket is reported as expired from its deadline on, even before its timer fires.
                let is_late = reply.state == "EXPIRED" && ticket.state.is_waiting() && reply.ttl_ms == 0;
                is_late || (replies::has_name(&ticket.state, &reply.state) && *session == *reply.session)
            })
        });
        self.claim(text, Claim::Ticket { id: ticket, state, when, is_match });
        Ok(())
    }

    async fn list_accounts(&self, rng: &mut StdRng) -> Result<(), Error> {
        let prefix = ["", "", "a", "mortal"][rng.random_range(0..4_usize)];
        let region = rng.random_bool(0.3).then(|| rng.random_range(0..self.clients.regions.len()));
        let mut request = ListAccountsRequest {
            page_size: rng.random_range(1..12),
            prefix: raw(prefix.as_bytes()),
            region: region.map(|index| self.clients.regions[index].clone()).unwrap_or_default(),
            ..ListAccountsRequest::default()
        };
        let region = region.and_then(|index| Some(RegionIndex(index.try_into().ok()?)));
        let mut ids = Vec::new();
        loop {
            let page = self.client.list_accounts(request.clone()).await?;
            for summary in page.accounts {
                let Some(id) = AccountId::new(&summary.account) else { continue };
                // The summary of a moving account may be that of the copy in its former region.
                let is_current = self.clients.run_state.judges(SUMMARY_IS_CURRENT, summary.moving);
                let when = if is_current { When::During } else { When::Before };
                self.expect_account_at(&id, when, format!("ListAccounts returned {summary:?}"), move |it| {
                    (counts(it), it.locked_at_ms.is_some()) == ((summary.sessions, summary.companions), summary.locked)
                });
                ids.push(id);
            }
            if page.next.is_empty() {
                let listing = Listing { ids, prefix, region, is_by_region: region.is_some() };
                self.claim(format!("ListAccounts has ended after {request:?}"), Claim::Listing(listing));
                return Ok(());
            }
            request.after = page.next;
        }
    }

    /// Also imports the deleted accounts again, which must change nothing.
    async fn export(&self) -> Result<(), Error> {
        let mut export = self.client.export_accounts(None);
        let mut exported = Vec::new();
        let mut deleted = Vec::new();
        let mut pieces = Vec::new();
        while let Some(page) = export.next().await? {
            pieces.extend(page.piece);
            for mut bundle in page.accounts {
                let Some(id) = AccountId::new(&bundle.account) else { continue };
                let own = pieces.iter().filter(|piece| piece.history_id == bundle.history_id);
                bundle.tombstones.extend(own.flat_map(|piece| piece.tombstones.clone()));
                let text = format!("ExportAccounts returned version {}", bundle.set_version);
                self.expect_account(&id, text, move |account| is_bundle(account, &bundle));
                exported.push(id);
            }
            deleted.extend(page.deleted_accounts);
        }
        let listing = Listing { ids: exported, ..Listing::default() };
        self.claim("ExportAccounts has ended".into(), Claim::Listing(listing));
        let request_id = raw(kindred_client::request_id(&self.clients.env).as_bytes());
        let Some(bundle) = deleted.pop() else { return Ok(()) };
        let item = ImportItem { request_id, account: Some(bundle), ..ImportItem::default() };
        self.client.import_deleted_accounts(vec![item]).await.map(drop)
    }

    /// No session is idle for long enough. If one ends nevertheless, the history shows a lost sibling.
    async fn sweep(&self) -> Result<(), Error> {
        let account = raw(self.account.account.as_bytes());
        let name = |session: &[u8]| NamedSession { account: account.clone(), session: raw(session) };
        let sessions = self.account.companions().iter().map(|it| name(it.session.as_bytes())).collect();
        self.client.sweep_sessions(sessions).await.map(drop)
    }

    async fn diagnose(&self, rng: &mut StdRng) -> Result<(), Error> {
        let report = DiagnoseRequest {
            stage: Stage::Approve.into(),
            error: OUTAGE_ERRORS[rng.random_range(0..OUTAGE_ERRORS.len())].to_owned(),
            region: self.clients.regions[self.account.home].clone(),
            platform: "web".to_owned(),
            ..DiagnoseRequest::default()
        };
        let reply = self.client.diagnose(report.clone()).await?;
        if reply.advice.contains(&Advice::Relink.into()) {
            self.report(format!("Diagnose advises to link again after {}", report.error));
        }
        Ok(())
    }

    async fn report_stopped_gateway(&self, rng: &mut StdRng) {
        let Some(channel) = self.clients.channel(rng.random_range(0..self.clients.node_count())) else { return };
        let now_ms = self.clients.env.clock.wall_ms();
        let report = GatewayReport {
            name: format!("gateway-{}", rng.random_range(0..3)),
            instance: rng.random(),
            sequence: 1,
            batch: 1,
            started_ms: now_ms,
            stopped_ms: now_ms,
            ..GatewayReport::default()
        };
        let request = ReportGatewayRequest { report: Some(report), ..ReportGatewayRequest::default() };
        _ = GatewaysClient::new(channel).report_gateway(request).await;
    }

    /// Every gateway has stopped cleanly, so no fault of the nodes may make one count as running or missing.
    async fn list_gateways(&self) -> Result<(), Error> {
        let reply = self.client.list_gateways().await?;
        if let Some(wrong) = reply.gateways.iter().find(|it| it.state() != GatewayState::Stopped) {
            self.report(format!("ListGateways returned {wrong:?} for a gateway that has stopped"));
        }
        Ok(())
    }

    fn report(&self, text: String) {
        self.clients.run_state.report_violation(Violation::new(replies::RULE, text));
    }

    fn expect_account(&self, id: &AccountId, text: String, is_match: impl Fn(&Account) -> bool + Send + 'static) {
        self.expect_account_at(id, When::During, text, is_match);
    }

    fn expect_account_at(
        &self,
        id: &AccountId,
        when: When,
        text: String,
        is_match: impl Fn(&Account) -> bool + Send + 'static,
    ) {
        let is_live_match = move |state: Option<&State>| match state {
            Some(State::Account(account)) => account.status == Status::Live && is_match(account),
            _ => false,
        };
        self.expect(Subject::Account(id.clone()), when, text, is_live_match);
    }

    fn expect(
        &self,
        subject: Subject,
        when: When,
        text: String,
        is_match: impl Fn(Option<&State>) -> bool + Send + 'static,
    ) {
        self.claim(text, Claim::State { subject, when, is_match: Box::new(is_match) });
    }

    fn claim(&self, text: String, claim: Claim) {
        let span = Span { called_us: self.began_us, done_us: self.clients.run_state.now_us() };
        self.clients.run_state.push_expectation(Expectation { span, text, claim });
    }
}

/// The numbers of sessions and of companions.
fn counts(account: &Account) -> (u32, u32) {
    let companions = account.sessions.iter().filter(|session| session.role == Role::Companion).count();
    (account.sessions.len() as u32, companions as u32)
}

fn is_bundle(account: &Account, bundle: &AccountBundle) -> bool {
    let own = account.sessions.iter().map(|it| (it.id.as_bytes(), it.seq, it.device_key.as_bytes(), it.pinned));
    let ended = bundle.tombstones.iter().flat_map(|tombstone| &tombstone.session).map(|it| &it.session[..]);
    let mut ended: Vec<_> = ended.collect();
    ended.sort();
    (account.set_version, &account.set_digest.0[..]) == (bundle.set_version, &bundle.set_digest[..])
        && (account.auth_epoch, account.next_seq) == (bundle.auth_epoch, bundle.next_session_seq)
        && (account.companion_limit, account.locked_at_ms) == (bundle.companion_limit, bundle.locked_at_ms)
        && own.eq(bundle.sessions.iter().map(|it| (&it.session[..], it.seq, &it.device_key[..], it.pinned)))
        && account.logins_revoked_wall_ms == bundle.logins_revoked_wall_ms
        && account.signed_out_wall_ms == bundle.signed_out_wall_ms
        && account.ended.keys().map(SessionId::as_bytes).eq(ended)
}
