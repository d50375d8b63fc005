//! What remains only for key files that earlier releases wrote.

use kindred_client::{Client, Error};
use kindred_core::id::AccountId;
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::reason::Reason;

use crate::keys::KeyFile;

/// Release 0.1.0 wrote both the bytes `ab` and the text `0xab` as `0xab`. Session ids are unique, so the file's account
/// is the one that has its session. Without a definite answer, the file stays as it is.
pub(crate) async fn repair_account(client: &Client, file: &mut KeyFile) -> anyhow::Result<()> {
    let literal = file.account.as_ref().and_then(|text| AccountId::new(text.as_bytes()));
    let (Some(literal), Ok(session)) = (literal, file.session()) else { return Ok(()) };
    let Some(parsed) = file.account().ok().filter(|parsed| *parsed != literal) else { return Ok(()) };
    let find = async |account| client.why(account, Which::Session(raw(session.as_bytes())), "").await;
    let is_absent = |error: Error| matches!(error.reason(), Some(Reason::AccountNotFound | Reason::SessionUnknown));
    if find(&parsed).await.is_err_and(is_absent) && find(&literal).await.is_ok() {
        file.save_session(&literal, session)?;
    }
    Ok(())
}
