//! Token renewal and reuse, and rotation of token and ticket keys.

use std::time::Duration;

use kindred_client::{LinkedDevice, request_id};
use kindred_core::id::SessionId;
use kindred_recorder::driver::{Actor, LinkOptions, Route};
use kindred_recorder::{RecordingClient, Token};
use kindred_wire::pb::admin::v1::KeyPurpose;
use kindred_wire::pb::edge::v1::KeyState;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use crate::workload::clients::account::SimAccount;

const TOKENS_AFTER_ROTATION: usize = 4;

impl SimAccount {
    /// Renews the token of `companion`, or else of the primary, then validates a random token of the account.
    pub async fn renew(&self, actor: &Actor, companion: Option<&LinkedDevice>, first_node: usize, rng: &mut StdRng) {
        let signer = companion.cloned().unwrap_or_else(|| self.primary());
        if let Some(token) = self.new_token(actor, &signer, first_node).await {
            self.keep_token(signer.session, token);
        }
        if let Some(token) = self.old_tokens().choose(rng) {
            self.present_token(actor, token, first_node).await;
        }
    }

    pub async fn new_token(&self, actor: &Actor, signer: &LinkedDevice, first_node: usize) -> Option<Token> {
        let request = request_id(&self.clients.env);
        let route = Route::read(first_node);
        self.clients.retry(actor, route, async |caller| caller.renew(signer, request).await).await.ok().flatten()
    }

    pub async fn rotate_region_key(&self, actor: &Actor, options: &LinkOptions, rng: &mut StdRng) {
        match rng.random_bool(0.5) {
            true => self.rotate_ticket_key(actor, options, rng).await,
            false => self.rotate_token_key(actor, rng.random_bool(0.3), options.primary_at).await,
        }
    }

    /// Rotates or retires the key of the latest token, then validates the latest tokens.
    async fn rotate_token_key(&self, actor: &Actor, retires: bool, first_node: usize) {
        let tokens = self.old_tokens();
        let Some((_, latest)) = tokens.last() else { return };
        let rotation = self.clients.retry(actor, Route::write(first_node), async |caller| {
            caller.rotate_region_key(&latest.key, retires).await
        });
        rotation.await.ok();
        for token in tokens.iter().rev().take(TOKENS_AFTER_ROTATION) {
            self.present_token(actor, token, first_node).await;
        }
    }

    /// Rotates or retires the key of a displayed QR code. Nodes learn of it shortly before or after the scan.
    async fn rotate_ticket_key(&self, actor: &Actor, options: &LinkOptions, rng: &mut StdRng) {
        let Some(displayed) = self.open(options.companion_at).await else { return };
        let keys = self.clients.client(options.primary_at).region_keys().await.unwrap_or_default();
        let active_key = keys.iter().find(|key| {
            let is_active_ticket_key = key.purpose() == KeyPurpose::Tickets && key.state() == KeyState::Active;
            is_active_ticket_key && key.region == displayed.qr.region
        });
        let retires = rng.random_bool(0.1);
        let after_ms = rng.random_range(0..2_500);
        if let Some(key) = active_key {
            let operator = self.actor("operator");
            let route = Route::write(options.primary_at);
            let rotate = async |caller: RecordingClient<'_>| caller.rotate_region_key(&key.name, retires).await;
            self.clients.retry(&operator, route, rotate).await.ok();
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
        }
        match self.sign(actor, displayed.clone(), options).await {
            Some(signed) => drop(self.finish(actor, &signed, options).await),
            None if retires => drop(self.await_linked(&displayed, options).await),
            None => {}
        }
    }

    async fn present_token(&self, actor: &Actor, (session, token): &(SessionId, Token), first_node: usize) {
        let call = async |caller: RecordingClient<'_>| caller.validate_token((&self.account, *session), token).await;
        self.clients.retry(actor, Route::read(first_node), call).await.ok();
    }
}
