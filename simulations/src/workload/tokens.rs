//! Token renewal and reuse, and rotation of token and ticket keys.

use std::time::Duration;

use kindred_client::{Member, request_id};
use kindred_core::id::SessionId;
use kindred_recorder::driver::{Actor, LinkOptions, Route};
use kindred_recorder::{Ask, Token};
use kindred_wire::pb::admin::v1::KeyPurpose;
use kindred_wire::pb::edge::v1::KeyState;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::household::Household;

/// Number of tokens presented after a key rotation.
const SHOWN: usize = 4;

impl Household {
    /// Renews the token of `companion`, or else of the primary, then validates a random token of the account.
    pub async fn renew(&self, who: &Actor, companion: Option<&Member>, first: usize, chance: &mut StdRng) {
        let (by, request) = (companion.cloned().unwrap_or_else(|| self.primary()), request_id(&self.people.env));
        let renewed = self.people.retry(who, Route::read(first), async |ask| ask.renew(&by, request).await).await;
        if let Some(token) = renewed.ok().flatten() {
            self.keep_token(by.session, token);
        }
        if let Some(token) = self.old_tokens().choose(chance) {
            self.show(who, token, first).await;
        }
    }

    /// Rotates or retires a token key or a ticket key.
    pub async fn turn_key(&self, who: &Actor, way: &LinkOptions, chance: &mut StdRng) {
        match chance.random_bool(0.5) {
            true => self.turn_key_of_tickets(who, way, chance).await,
            false => self.turn_key_of_tokens(who, chance.random_bool(0.3), way.primary_at).await,
        }
    }

    /// Rotates or retires the key of the latest token, then validates the latest tokens.
    async fn turn_key_of_tokens(&self, who: &Actor, retires: bool, first: usize) {
        let tokens = self.old_tokens();
        let Some((_, latest)) = tokens.last() else { return };
        let turned = self.people.retry(who, Route::write(first), async |ask| ask.turn_key(&latest.key, retires).await);
        turned.await.ok();
        for token in tokens.iter().rev().take(SHOWN) {
            self.show(who, token, first).await;
        }
    }

    /// Rotates or retires the key of a displayed QR code. Nodes learn of it shortly before or after the scan.
    async fn turn_key_of_tickets(&self, who: &Actor, way: &LinkOptions, chance: &mut StdRng) {
        let Some(shown) = self.open(way.companion_at).await else { return };
        let keys = self.people.client(way.primary_at).region_keys().await.unwrap_or_default();
        let signs = keys.iter().find(|key| {
            let is_of_tickets = key.purpose() == KeyPurpose::Tickets && key.state() == KeyState::Active;
            is_of_tickets && key.region == shown.qr.region
        });
        let (retires, after_ms) = (chance.random_bool(0.1), chance.random_range(0..2_500));
        if let Some(key) = signs {
            let operator = self.actor("operator");
            let route = Route::write(way.primary_at);
            self.people.retry(&operator, route, async |ask| ask.turn_key(&key.name, retires).await).await.ok();
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
        }
        match self.sign(who, shown.clone(), way).await {
            Some(signed) => drop(self.finish(who, &signed, way).await),
            None if retires => drop(self.await_linked(&shown, way).await),
            None => {}
        }
    }

    async fn show(&self, who: &Actor, (session, token): &(SessionId, Token), first: usize) {
        let asked = async |ask: Ask<'_>| ask.judge((&self.account, *session), token).await;
        self.people.retry(who, Route::read(first), asked).await.ok();
    }
}
