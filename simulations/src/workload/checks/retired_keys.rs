//! After healing, presents tokens of retired keys until they are rejected. The history shows whether that was in time.

use std::time::Duration;

use futures::future::join_all;
use kindred_client::gateway::Verdict;
use kindred_core::id::SessionId;
use kindred_recorder::driver::Route;
use kindred_recorder::{RecordingClient, Token};
use kindred_wire::pb::session::v1::validate_reply::Verdict as NodeVerdict;
use tokio::time::{Instant, sleep};

use crate::workload::clients::Clients;
use crate::workload::clients::account::SimAccount;
use crate::workload::clients::gateways::REJECTION_TIMEOUT;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Presents the tokens whose keys were retired during the faults.
pub async fn present_old_tokens(clients: &Clients) {
    let Ok(keys) = clients.any_node.region_keys().await else { return };
    let deadline = Instant::now() + REJECTION_TIMEOUT;
    for account in clients.sim_accounts() {
        for token in account.old_tokens().iter().filter(|(_, token)| keys.iter().all(|key| key.name != token.key)) {
            await_gateway(&account, token, false, deadline).await;
        }
    }
}

/// Retires the key of two new tokens, of which the gateway has cached one, and presents them.
pub async fn retire_key(account: &SimAccount) -> Option<()> {
    let clients = &account.clients;
    let actor = account.actor("phone renews");
    let primary = account.primary();
    let cached = (primary.session, account.new_token(&actor, &primary, account.home).await?);
    let unseen = (primary.session, account.new_token(&actor, &primary, account.home).await?);
    await_gateway(account, &cached, true, Instant::now() + REJECTION_TIMEOUT).await;
    let retire = async |caller: RecordingClient<'_>| caller.rotate_region_key(&cached.1.key, true).await;
    clients.retry(&account.actor("operator"), Route::write(account.home), retire).await.ok()?;
    let deadline = Instant::now() + REJECTION_TIMEOUT;
    let at_gateway = async {
        await_gateway(account, &cached, false, deadline).await;
        await_gateway(account, &unseen, false, deadline).await;
    };
    let nodes = clients.run_state.members().into_iter();
    tokio::join!(at_gateway, join_all(nodes.map(|node| await_node(account, &cached, node, deadline))));
    Some(())
}

/// Presents a token until the gateway accepts it or, without `is_valid`, until it does not.
async fn await_gateway(account: &SimAccount, (session, token): &(SessionId, Token), is_valid: bool, deadline: Instant) {
    let check = || account.clients.check_at_gateway((&account.account, *session), token);
    while matches!(check(), Some(Verdict::Valid(_))) != is_valid && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

/// Presents a token until the node no longer accepts it.
async fn await_node(account: &SimAccount, (session, token): &(SessionId, Token), node: usize, deadline: Instant) {
    let actor = account.actor(&format!("gateway {node}"));
    let route = Route { is_pinned: true, ..Route::read(node) };
    let subject = (&account.account, *session);
    while Instant::now() < deadline {
        let reply = account.clients.retry(&actor, route, async |caller| caller.validate_token(subject, token).await);
        if !matches!(reply.await.ok().and_then(|reply| reply.verdict), Some(NodeVerdict::Valid(_))) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}
