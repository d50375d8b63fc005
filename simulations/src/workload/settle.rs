//! The checks after healing: clients resolve pending requests, every account links once more, and every acknowledged
//! session is validated.

use std::time::Duration;

use kindred_check::{Body, Level, Note, Operation};
use kindred_client::request_id;
use kindred_core::limits::COMPANION_LIMIT_DEFAULT;
use kindred_recorder::Ask;
use kindred_recorder::driver::{Actor, KnownSession, LinkOptions, Reply, Route, device_info};
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use tokio::time::Instant;

use super::household::{Abandoned, Household};
use super::people::People;
use super::{gateways, revocations, watches};
use crate::summary::Violation;

/// Number of concurrent validations.
const LANES: usize = 8;
/// Bound on a link or validation after healing, in simulated time.
const SERVES_WITHIN: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(200);
/// Tickets expire after 180 s of shard time, which may run slower than simulated time.
const TICKETS_END_WITHIN: Duration = Duration::from_secs(240);
/// Attempts to resolve a pending change of the primary.
const TRIES: usize = 3;

/// Prepares each account for the final link: resolves its primary, unlocks it and makes room for one companion.
pub async fn find_out(people: &People) {
    let households = people.households();
    for_each(&households, |household| async move {
        let who = household.actor("phone after");
        for _ in 0..TRIES {
            if household.resolve(&who, Route::write(household.home)).await {
                break;
            }
        }
        if household.is_locked() {
            household.unlock(&who, household.home).await;
        }
        household.recover_phone().await;
        household.make_room().await;
    })
    .await;
}

/// Checks that every account can link a companion in bounded time.
pub async fn serve(people: &People) {
    let began = Instant::now();
    let households = people.households();
    for_each(&households, |household| async move {
        let who = household.actor("phone at last");
        let way = LinkOptions::via(household.home + 1, household.home);
        let links = async {
            loop {
                match household.link(&who, &way).await {
                    // A link abandoned during the fault phase may complete only now and take the free place.
                    None if household.make_room().await => {}
                    linked => return linked,
                }
            }
        };
        let linked = tokio::time::timeout(SERVES_WITHIN, links).await;
        let Ok(Some(receipt)) = linked else {
            let text = format!("no link succeeded within {} s after healing", SERVES_WITHIN.as_secs());
            let violation = Violation::new("liveness", text);
            return people.stage.violates(Violation { account: Some(household.name.clone()), ..violation });
        };
        // Unlink some at once: only for these is the end time known, and with it the revocation latency.
        let (phone, route) = (household.primary(), Route::write(household.home));
        if household.index % 2 == 0
            && let Some(reply) = household.unlink(&who, &phone, receipt.session, route).await
            && reply.suspension.is_none()
        {
            let known = KnownSession { account: household.account.clone(), session: receipt.session };
            revocations::has_ended(people, &known, Instant::now()).await;
        }
    })
    .await;
    step(people, "served", began);
}

/// Lists every account and validates every acknowledged session linearizably.
pub async fn scan(people: &People) {
    let began = Instant::now();
    let households = people.households();
    for_each(&households, |household| async move {
        let who = household.actor("auditor");
        if !household.list(&who, household.home).await {
            let text = "listing the account's sessions failed after healing";
            people
                .stage
                .violates(Violation { account: Some(household.name.clone()), ..Violation::new("liveness", text) });
        }
        watches::is_told(household).await;
    })
    .await;
    let known = people.sessions();
    let lanes: Vec<_> = (0..LANES).collect();
    for_each(&lanes, |lane| {
        let known = &known;
        async move {
            for (number, known) in known.iter().enumerate().skip(*lane).step_by(LANES) {
                verdict(people, (*lane, number), known, began).await;
            }
        }
    })
    .await;
    step(people, "scanned", began);
}

/// Checks that abandoned tickets expire.
pub async fn wait_for_tickets(people: &People) {
    let abandoned: Vec<Abandoned> = people.households().iter().flat_map(|household| household.abandoned()).collect();
    for_each(&abandoned, |left| async move {
        let deadline = Instant::now() + TICKETS_END_WITHIN;
        let who = format!("{} comes back", left.name);
        for node in 0.. {
            let ask = people.ask(node, &who);
            let (of, request) = ((&left.device, &left.ticket), request_id(&people.env));
            match ask.watch_linked(of, request, Duration::from_secs(30)).await {
                Err(error) if error.reason().map(kindred_wire::reason::Reason::name) == Some("TICKET_EXPIRED") => {
                    return;
                }
                // The ticket was locked, denied or deleted instead of expiring.
                Err(error) if kindred_recorder::refusal(&error).is_some() => return,
                Ok(_) => return,
                Err(_) if Instant::now() >= deadline => break,
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
        let text = format!("ticket {} of {} is still open long after its deadline", left.ticket, left.name);
        people.stage.violates(Violation::new("tickets", text));
    })
    .await;
}

impl Household {
    /// Has an operator replace a primary that was signed out by an unacknowledged change.
    async fn recover_phone(&self) {
        let (phone, who) = (self.primary(), self.actor("operator"));
        let told = self.people.retry(&who, Route::read(self.home), async |ask| {
            ask.validate((&self.account, phone.session), Level::Linearizable).await
        });
        let Reply::Ok(reply) = told.await else { return };
        if !matches!(reply.verdict, Some(Verdict::SignedOut(_))) {
            return;
        }
        let (device, request, about) =
            (self.people.device(), request_id(&self.people.env), device_info("phone", &self.name));
        let told = self.people.retry(&who, Route::write(self.home), async |ask| {
            ask.give_primary(&self.account, &device, (&about, true), request).await
        });
        if let Reply::Ok((member, _)) = told.await {
            self.take_phone(member);
        }
    }

    /// Unlinks the oldest companions until one more fits. Returns true if the account was full.
    async fn make_room(&self) -> bool {
        let who = self.actor("phone makes room");
        let told = self.people.retry(&who, Route::read(self.home), async |ask| ask.list(&self.account).await).await;
        let Reply::Ok(reply) = told else { return false };
        self.observe_epoch(reply.auth_epoch);
        let phone = self.primary();
        let others = reply.sessions.iter().filter_map(|s| kindred_core::id::SessionId::from_slice(&s.session));
        let others: Vec<_> = others.filter(|session| *session != phone.session).collect();
        let surplus = (others.len() + 1).saturating_sub(COMPANION_LIMIT_DEFAULT as usize);
        for target in others.into_iter().take(surplus) {
            self.unlink(&who, &phone, target, Route::write(self.home)).await;
        }
        surplus > 0
    }
}

async fn verdict(people: &People, (lane, first): (usize, usize), known: &KnownSession, began: Instant) {
    let (deadline, who) = (Instant::now() + SERVES_WITHIN, format!("auditor {lane}"));
    for node in first.. {
        let told = people.ask(node, &who).validate((&known.account, known.session), Level::Linearizable).await;
        match told.ok().and_then(|reply| reply.verdict) {
            // The home region needs a moment to process the suspended unlink.
            Some(Verdict::Valid(_)) if people.was_suspended(&known.session) && Instant::now() < deadline => {
                tokio::time::sleep(PAUSE).await;
            }
            Some(Verdict::Valid(_)) => return gateways::is_live(people, known),
            Some(Verdict::SignedOut(_)) => {
                revocations::has_ended(people, known, began).await;
                gateways::has_ended(people, known, began).await;
                let who = Actor::new(who);
                let why = async |ask: Ask<'_>| ask.why(&known.account, known.session).await;
                people.retry(&who, Route::read(node), why).await.ok();
                return;
            }
            Some(Verdict::Suspended(_)) if Instant::now() >= deadline && is_unlink_void(people, known) => return,
            _ if Instant::now() >= deadline => break,
            _ => tokio::time::sleep(PAUSE).await,
        }
    }
    people.stage.violates(Violation {
        account: Some(known.account.to_string()),
        session: Some(known.session.to_string()),
        ..Violation::new("liveness", "validation returns no definite verdict for this session after healing")
    });
}

/// Whether a recovery followed the session's unlink. If that unlink became a suspension, the session stays denied until
/// the unlink is repeated (docs/how-to/disaster-recovery.md).
fn is_unlink_void(people: &People, known: &KnownSession) -> bool {
    let (events, id) = (people.stage.recorder.events(), known.session.to_string());
    let is_unlink = |body: &Body| matches!(body, Body::Call(Operation::Unlink { session, .. }) if *session == id);
    let mut since = events.iter().skip_while(|event| !is_unlink(&event.body));
    since.any(|event| matches!(event.body, Body::Note(Note::Recovered { .. })))
}

fn step(people: &People, name: &str, began: Instant) {
    let ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    people.stage.recorder.note("world", Note::Step { name: name.into(), ms });
}

async fn for_each<'a, T, F: Future<Output = ()> + 'a>(all: &'a [T], act: impl Fn(&'a T) -> F) {
    use futures::StreamExt as _;
    let mut under_way: futures::stream::FuturesUnordered<F> = all.iter().map(act).collect();
    while under_way.next().await.is_some() {}
}
