//! Conflicting requests that the cluster must order.

use std::time::Duration;

use kindred_client::request_id;
use kindred_recorder::Shown;
use kindred_recorder::driver::{Actor, LinkOptions, Route};

use super::household::Household;

impl Household {
    /// Cancels a ticket `after` its approval starts. The approval, the companion's watch and the cancellation must all
    /// report the same outcome.
    pub async fn cancel_late(&self, who: &Actor, way: &LinkOptions, after: Duration) {
        let Some(shown) = self.open(way.companion_at).await else { return };
        let (name, device, ticket) = (shown.name.clone(), shown.device.clone(), shown.ticket);
        let Some(signed) = self.sign(who, shown, way).await else { return };
        let cancelling = async {
            tokio::time::sleep(after).await;
            let (companion, request) = (Actor::new(format!("{name} gives up")), request_id(&self.people.env));
            let route = Route::write(way.companion_at);
            let told = self.people.retry(&companion, route, async |ask| ask.cancel(&device, &ticket, request).await);
            told.await.ok();
        };
        tokio::join!(self.finish(who, &signed, way), cancelling);
    }

    /// Signs an approval, unlinks all companions, then submits the approval, which the unlink has invalidated.
    pub async fn approve_late(&self, who: &Actor, way: &LinkOptions) {
        let Some(shown) = self.open(way.companion_at).await else { return };
        let Some(signed) = self.sign(who, shown, way).await else { return };
        self.unlink_others(who, Route::write(way.primary_at)).await;
        self.finish(who, &signed, way).await;
    }

    /// Links a device again with the same key. This creates a new session if the old one has ended and is refused
    /// otherwise.
    pub async fn link_again(&self, who: &Actor, before: &Shown, way: &LinkOptions) {
        let Some(shown) = self.open_as(before.device.clone(), "web", way.companion_at).await else { return };
        let Some(signed) = self.sign(who, shown, way).await else { return };
        self.finish(who, &signed, way).await;
    }
}
