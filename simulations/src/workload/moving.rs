//! Account migration under load.

use std::time::Duration;

use kindred_client::request_id;
use kindred_recorder::driver::{Actor, LinkOptions, Route};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::household::Household;

impl Household {
    /// Migrates the account to a random region, possibly its current one, and links or unlinks a companion meanwhile.
    pub async fn move_home(&self, who: &Actor, way: &LinkOptions, chance: &mut StdRng) {
        let (people, request) = (&self.people, request_id(&self.people.env));
        let to = &people.regions[chance.random_range(0..people.regions.len())];
        let operator = self.actor("operator");
        let asked = people.retry(&operator, Route::write(way.primary_at), async |ask| {
            ask.move_home(&self.account, to, request).await
        });
        asked.await.ok();
        tokio::time::sleep(Duration::from_millis(chance.random_range(0..400))).await;
        match self.companions().first() {
            Some(companion) if chance.random_bool(0.6) => {
                self.unlink(who, &self.primary(), companion.session, Route::write(way.primary_at)).await;
            }
            _ => drop(self.link(who, way).await),
        }
    }
}
