//! Account migration under load.

use std::time::Duration;

use kindred_client::request_id;
use kindred_recorder::driver::{Actor, LinkOptions, Route};
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::workload::clients::account::SimAccount;

impl SimAccount {
    /// Migrates the account to a random region, possibly its current one, and links or unlinks a companion meanwhile.
    pub async fn migrate(&self, actor: &Actor, options: &LinkOptions, rng: &mut StdRng) {
        let (clients, request) = (&self.clients, request_id(&self.clients.env));
        let to = &clients.regions[rng.random_range(0..clients.regions.len())];
        let operator = self.actor("operator");
        let call = clients.retry(&operator, Route::write(options.primary_at), async |caller| {
            caller.move_home(&self.account, to, request).await
        });
        call.await.ok();
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..400))).await;
        match self.companions().first() {
            Some(companion) if rng.random_bool(0.6) => {
                self.unlink(actor, &self.primary(), companion.session, Route::write(options.primary_at)).await;
            }
            _ => drop(self.link(actor, options).await),
        }
    }
}
