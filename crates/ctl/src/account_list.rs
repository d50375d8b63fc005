//! `kindred ctl account list`.

use kindred_client::Client;
use kindred_connect::keys::account_id;
use kindred_connect::rpc_error;
use kindred_core::limits::ACCOUNTS_SCANNED_MAX;
use kindred_process::output::{self, Exit, Output, lines, table};
use kindred_process::text::escaped;
use kindred_reports::records::json_list;
use kindred_wire::pb::admin::v1::{AccountSummary, ListAccountsRequest};
use serde_json::json;

use super::export::format_account;

const LIMIT_MAX: u32 = 100_000;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Only accounts whose home region this is.
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// Only ids that start with this: text, or hex with a 0x prefix.
    #[arg(long, value_name = "PREFIX", allow_hyphen_values = true)]
    prefix: Option<String>,
    /// Only accounts whose id or name contains each word, ignoring case and accents. It may have to read every account.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    search: Option<String>,
    /// Start after this id. A page that is not the last says which id to pass.
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    after: Option<String>,
    /// Most accounts to list, up to 100000.
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(LIMIT_MAX)))]
    limit: u32,
}

pub(super) async fn run(client: &Client, args: &Args, output: Output) -> anyhow::Result<()> {
    let (accounts, has_more) = read(client, args).await?;
    let next = accounts.last().filter(|_| has_more).map(|last| format_account(&last.account));
    if output == Output::Json {
        let account = |account: &AccountSummary| {
            json!({
                "account": format_account(&account.account), "home_region": account.home_region, "shard": account.shard,
                "sessions": account.sessions, "companions": account.companions, "locked": account.locked,
                "moving": account.moving, "name": account.name,
            })
        };
        return output::json(&json!({ "accounts": json_list(&accounts, account), "next": next }));
    }
    if accounts.is_empty() {
        println!("No accounts found.");
        return Ok(());
    }
    let mut rows = table(&["account", "home region", ">shard", ">sessions", ">companions", "state", "name"]);
    for account in &accounts {
        let state = match (account.locked, account.moving) {
            (true, true) => "locked, moving",
            (true, false) => "locked",
            (false, true) => "moving",
            (false, false) => "active",
        };
        let [shard, sessions, companions] =
            [account.shard, account.sessions, account.companions].map(|n| n.to_string());
        let id = format_account(&account.account);
        let region = escaped(&account.home_region);
        rows.add_row([id, region, shard, sessions, companions, state.to_owned(), escaped(&account.name)]);
    }
    print!("{}", lines(&rows));
    if let Some(next) = next {
        println!("More accounts follow. For the next page, add --after {}", shell_word(&next));
    }
    Ok(())
}

/// Returns up to `--limit` accounts, and whether another follows.
async fn read(client: &Client, args: &Args) -> anyhow::Result<(Vec<AccountSummary>, bool)> {
    let mut request = ListAccountsRequest {
        region: args.region.clone().unwrap_or_default(),
        prefix: id_bytes("--prefix", args.prefix.as_deref())?.into(),
        after: id_bytes("--after", args.after.as_deref())?.into(),
        page_size: 0,
        search: args.search.clone().unwrap_or_default(),
    };
    let mut accounts = Vec::new();
    let limit = args.limit as usize;
    while accounts.len() <= limit {
        let wanted = if request.search.is_empty() { limit + 1 - accounts.len() } else { usize::MAX };
        request.page_size = u32::try_from(ACCOUNTS_SCANNED_MAX.min(wanted))?;
        let page = client.list_accounts(request.clone()).await.map_err(|error| rpc_error("list", &error))?;
        accounts.extend(page.accounts);
        if page.next.is_empty() {
            break;
        }
        request.after = page.next;
    }
    let has_more = accounts.len() > limit;
    accounts.truncate(limit);
    Ok((accounts, has_more))
}

/// An empty value counts as absent, so that a script can pass an unset variable.
fn id_bytes(flag: &str, text: Option<&str>) -> anyhow::Result<Vec<u8>> {
    let Some(text) = text.filter(|text| !text.is_empty()) else { return Ok(Vec::new()) };
    let id = account_id(text).map_err(|error| Exit::usage(format!("{flag}: {error}")))?;
    Ok(id.as_bytes().to_vec())
}

/// Users choose their ids, and the operator pastes this one into a shell.
fn shell_word(text: &str) -> String {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@:+/".contains(c));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
