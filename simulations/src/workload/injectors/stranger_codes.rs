//! Strangers request typed codes for an account while its owner pairs by one (I32).

use std::time::Duration;

use futures::future::join_all;
use kindred_client::request_id;
use kindred_recorder::driver::{Actor, Route};
use tokio::time::sleep;

use crate::workload::clients::account::SimAccount;
use crate::workload::operations::codes::wrong_code;

/// Time for a code to reach its account.
const ATTACH_DELAY: Duration = Duration::from_millis(500);

impl SimAccount {
    /// Registers an account, whose owner opens a code ticket and mistypes once. That mismatch shows the checker that
    /// the code has reached the account. Then `count` strangers request codes, and the owner types the right one.
    pub(super) async fn request_strangers_codes(&self, index: usize, count: u64, node: usize) -> Option<()> {
        let name = format!("besieged-{index}");
        let owner = SimAccount::register(&self.clients, &name, self.home, usize::MAX).await?;
        let phone = owner.actor("phone");
        let displayed = owner.open_code(node).await?;
        sleep(ATTACH_DELAY).await;
        owner.type_code(&phone, (&wrong_code(&displayed.code, 0), true), node + 1).await;

        let strangers = (0..usize::try_from(count).ok()?).map(|number| owner.open_code(node + number));
        let opened: Vec<_> = join_all(strangers).await.into_iter().flatten().collect();
        let first = opened.first()?;
        owner.cancel(&first.name, (&first.device, &first.ticket), node).await;
        sleep(ATTACH_DELAY).await;

        let primary = owner.primary();
        let request = request_id(&self.clients.env);
        let actor = Actor::new(format!("{} is typed", displayed.name));
        let typed = self.clients.retry(&actor, Route::write(node + 1), async |caller| {
            caller.scan_code_of(&primary, &displayed.code, &displayed.ticket, request).await
        });
        typed.await.ok().map(drop)
    }
}
