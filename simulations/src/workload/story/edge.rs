//! Steps for tokens, gateway verdicts and device connections.

use std::time::Duration;

use kindred_client::gateway::Verdict;
use kindred_client::request_id;
use kindred_core::id::SessionId;
use kindred_recorder::Token;
use kindred_recorder::driver::{Reply, Route};
use kindred_wire::token::Audience;

use super::{DOUBTS, Story, came};
use crate::workload::household::Household;
use crate::workload::steps::{Step, Verb};

impl Story<'_> {
    pub(super) async fn edge(&mut self, home: &Household, step: &Step) -> String {
        let (who, key, session) = (Self::who(step), Self::key(step), self.session(home, step));
        let (people, request) = (self.people, request_id(&self.people.env));
        if step.verb == Verb::Renew {
            let member = self.members.get(&key).map_or_else(|| home.primary(), |member| home.with_epoch(member));
            let told = people.retry(&who, Route::read(step.through), async |ask| ask.renew(&member, request).await);
            let told = told.await;
            if let Reply::Ok(Some(token)) = &told {
                home.keep_token(session, token.clone());
            }
            return came(told, |_| "ok".into());
        }
        let latest = home.old_tokens().into_iter().rfind(|(of, _)| *of == session);
        let Some((_, token)) = latest else { return "NO_TOKEN".into() };
        if step.verb == Verb::ComeBack {
            let member = self.members.get(&key).map_or_else(|| home.primary(), |member| home.with_epoch(member));
            let told = people.retry(&who, Route::read(step.through), async |ask| {
                ask.client.renew_token_by(&member, Audience::Edge, &token.jwt, || 0, request).await
            });
            return came(told.await, |_| "ok".into());
        }
        if step.verb == Verb::Edge {
            return self.at_the_edge(home, (session, &token), step).await;
        }
        let gateway = step.by.clone().unwrap_or_else(|| "gateway".into());
        let place = (key, gateway.clone());
        let continues = match step.verb {
            Verb::Reconnect => self.connections.get(&place).copied().unwrap_or_default(),
            _ => 0,
        };
        // This changes no membership, so it is not recorded in the history.
        let told = people.retry(&who, Route::write(step.through), async |ask| {
            ask.client.acquire_connection(&token.jwt, &gateway, continues, request).await
        });
        let told = told.await;
        if let Reply::Ok(connection) = &told {
            self.connections.insert(place, connection.number);
        }
        came(told, |_| "ok".into())
    }

    /// Polls the gateway's local verdict until it is the expected one, because updates arrive with a delay. Every
    /// verdict is recorded, so a transient wrong rejection is still a violation.
    async fn at_the_edge(&self, home: &Household, (session, token): (SessionId, &Token), step: &Step) -> String {
        let mut last = String::new();
        for _ in 0..DOUBTS {
            last = match self.people.check_at_the_edge((&home.account, session), token) {
                Some(Verdict::Valid(_)) => "VALID".into(),
                Some(Verdict::SignedOut(_)) => "SIGNED_OUT".into(),
                Some(Verdict::Stale(_)) => "STALE".into(),
                Some(Verdict::Suspended { .. }) => "SUSPENDED".into(),
                Some(other) => format!("{other:?}"),
                None => "NO_GATEWAY".into(),
            };
            if step.expect.contains(&last) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        last
    }
}
