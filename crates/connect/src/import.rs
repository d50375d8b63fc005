//! Imports one page of account bundles, with retries. Used by `kindred ctl import` and the benchmark.

use std::time::Duration;

use anyhow::Context as _;
use kindred_client::Client;
use kindred_process::output::Exit;
use kindred_wire::convert::bundle::import_request_id;
use kindred_wire::convert::raw;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::import_result::Result as Outcome;
use kindred_wire::reason::Reason;

use crate::RpcContext as _;

/// Attempts per account; about 30 seconds in total.
const ATTEMPTS: u32 = 40;
const RETRY_DELAY: Duration = Duration::from_millis(750);

/// Sends a page until every account in it has a final outcome, and returns the outcomes by account id.
///
/// `home` names the home region for all accounts. If it is empty, each account keeps the region in its bundle.
pub async fn install(
    client: &Client,
    home: &str,
    export_id: &[u8],
    page: anyhow::Result<Vec<pb::AccountBundle>>,
) -> anyhow::Result<Vec<(bytes::Bytes, Outcome)>> {
    let send = async |items| Ok(client.import_accounts(items).await.rpc_context("import")?.results);
    send_until_final(home, export_id, page?.into_iter().map(account_item).collect(), send).await
}

/// Like [`install`], for the history piece and the revocations of a page.
pub async fn install_others(
    client: &Client,
    home: &str,
    export_id: &[u8],
    piece: Option<pb::HistoryPiece>,
    revoked: Vec<pb::RevokedLogins>,
) -> anyhow::Result<Vec<(bytes::Bytes, Outcome)>> {
    let piece = piece.map(|it| (it.account.clone(), pb::ImportItem { piece: Some(it), ..pb::ImportItem::default() }));
    let revoked = revoked
        .into_iter()
        .map(|it| (it.account.clone(), pb::ImportItem { revoked_logins: Some(it), ..pb::ImportItem::default() }));
    let send = async |items| Ok(client.import_accounts(items).await.rpc_context("import")?.results);
    send_until_final(home, export_id, piece.into_iter().chain(revoked).collect(), send).await
}

/// Like [`install`], for the deleted accounts of a page.
pub async fn install_deleted(
    client: &Client,
    home: &str,
    export_id: &[u8],
    page: Vec<pb::AccountBundle>,
) -> anyhow::Result<Vec<(bytes::Bytes, Outcome)>> {
    let send =
        async |items| Ok(client.import_deleted_accounts(items).await.rpc_context("import deleted accounts")?.results);
    send_until_final(home, export_id, page.into_iter().map(account_item).collect(), send).await
}

fn account_item(bundle: pb::AccountBundle) -> (bytes::Bytes, pb::ImportItem) {
    (bundle.account.clone(), pb::ImportItem { account: Some(bundle), ..pb::ImportItem::default() })
}

/// `page` has each item with its account id.
async fn send_until_final(
    home: &str,
    export_id: &[u8],
    page: Vec<(bytes::Bytes, pb::ImportItem)>,
    send: impl AsyncFn(Vec<pb::ImportItem>) -> anyhow::Result<Vec<pb::ImportResult>>,
) -> anyhow::Result<Vec<(bytes::Bytes, Outcome)>> {
    if page.is_empty() {
        return Ok(Vec::new());
    }
    let mut pending: Vec<_> = page
        .into_iter()
        .map(|(account, item)| {
            let request_id = raw(import_request_id(export_id, &account).as_bytes());
            (account, pb::ImportItem { request_id, home_region: home.to_owned(), ..item })
        })
        .collect();
    let mut outcomes = Vec::with_capacity(pending.len());
    for attempt in 1.. {
        let results = send(pending.iter().map(|(_, item)| item.clone()).collect()).await?;
        anyhow::ensure!(
            results.len() == pending.len(),
            "import: received {} results for {} accounts",
            results.len(),
            pending.len()
        );
        let mut retry = Vec::new();
        for ((account, item), result) in pending.into_iter().zip(results) {
            let outcome = result.result.context("import: empty result; the node may run a different version")?;
            if is_retryable(&outcome) {
                retry.push((account, item));
            } else {
                outcomes.push((account, outcome));
            }
        }
        pending = retry;
        if pending.is_empty() {
            break;
        }
        if attempt >= ATTEMPTS {
            let message = format!(
                "import: {} accounts in a page have no final result; run the command again to resume",
                pending.len()
            );
            return Err(Exit::unavailable(message));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(outcomes)
}

fn is_retryable(outcome: &Outcome) -> bool {
    let Outcome::Refused(refusal) = outcome else { return false };
    Reason::from_name(refusal.reason().as_str_name()).is_some_and(crate::is_retryable)
}
