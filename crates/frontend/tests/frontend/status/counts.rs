//! What GetHealth counts, and that it counts each attempt once.

use std::time::Duration;

use futures::future::join_all;
use kindred_client::{Approve, Operator};
use kindred_core::code::Code;
use kindred_core::handoff::{Manifest, Timeouts};
use kindred_core::limits::{HANDOFF_TIMEOUT_MS_MIN, QR_TICKET_TTL_MS};
use kindred_core::linking::LinkingPolicy;
use kindred_core::model::StepUp;
use kindred_health::latency::bucket;
use kindred_health::limits::{ANSWER_DEADLINE_MS, REPEAT_MS, RETRY_GRACE_MS};
use kindred_health::snapshot::{Cohort, Stage};
use kindred_health::steps::{self, Step};
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;

use super::*;
use crate::support::{FailAt, REGIONS, refusal_reason};

fn set_leaderless(cluster: &Cluster, for_ms: Option<u64>) {
    cluster.groups.all().into_iter().for_each(|shard| cluster.groups.set_leaderless(shard, for_ms));
}

async fn start(are_shards_remote: bool) -> (Cluster, LinkedDevice) {
    let (cluster, phone) = Cluster::with_account("west").await;
    if are_shards_remote {
        cluster.groups.keep_replicas_on_first_node();
    }
    (cluster, phone)
}

#[tokio::test(start_paused = true)]
async fn each_step_counts_once_whichever_node_repeats_it() {
    // The first account links in one command or by the saga, depending on the ticket's slot; the second by the saga.
    for home in ["north", "west"] {
        let (cluster, mut phone) = Cluster::with_account(home).await;
        let device = cluster.device();
        let open = cluster.request();
        let approve = cluster.request();
        let north = cluster.client(&["north"]);
        north.open(&device, &requester("1.0"), open).await.unwrap();
        let qr = Qr::parse(&north.open(&device, &requester("1.0"), open).await.unwrap().qr_payload).unwrap();
        let companion = Companion { device, qr };
        cluster.advance(3_000);
        companion.scan(&cluster, &mut phone).await.unwrap();
        let approval = companion.scan(&cluster, &mut phone).await.unwrap();
        cluster.advance(1_500);
        for node in REGIONS {
            cluster.client(&[node]).approve(&phone, &approval, approve).await.unwrap();
        }
        assert_eq!(companion.scan(&cluster, &mut phone).await.unwrap_err().reason(), Some(Reason::TicketAlreadyUsed));
        pass(&cluster, ANSWER_DEADLINE_MS).await;

        let snapshot = snapshot(&cluster).await;
        assert_eq!(snapshot.nodes_reporting, ["a", "b", "c", "d"]);
        let [segment] = &snapshot.funnel.segments[..] else { panic!("{snapshot:?}") };
        assert_eq!([&segment.region, &segment.platform, &segment.app_version], ["north", "web", "1.0"]);
        assert_eq!((funnel(segment), segment.failures.len(), segment.declined.len()), ([1, 1, 1, 1, 0], 0, 0));
        let slowest = [Stage::Scan, Stage::Approve, Stage::Link].map(|stage| segment.latency[&stage].len() - 1);
        assert_eq!(slowest, [3_000, 1_500, 4_500].map(bucket));
        assert!(segment.latency.contains_key(&Stage::Open));
    }
}

#[tokio::test(start_paused = true)]
async fn approvals_on_a_stream_count_like_single_ones() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let west = cluster.client(&["west"]);
    west.set_limit(&phone, 3, cluster.request()).await.unwrap();
    let mut approvals = Vec::new();
    for _ in 0..4 {
        approvals.push(Companion::new(&cluster).await.scan(&cluster, &mut phone).await.unwrap());
    }
    join_all(approvals.iter().map(|approval| west.approve(&phone, approval, cluster.request()))).await;
    assert!(cluster.calls("ApproveStream") > 0);
    let totals = totals(&cluster).await;
    assert_eq!((funnel(&totals), totals.failed()), ([4, 4, 4, 3, 0], 0));
    assert_eq!(listed(&totals.declined), "Link COMPANION_LIMIT_REACHED 1");
}

#[tokio::test(start_paused = true)]
async fn scanning_a_cancelled_code_is_a_loss() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let companion = Companion::new(&cluster).await;
    let ticket = companion.qr.ticket().unwrap();
    cluster.client(&["north"]).cancel(&companion.device, &ticket, cluster.request()).await.unwrap();
    for lost in [0, 1, 1] {
        let steps = kindred_health::steps::totals(&snapshot(&cluster).await.groups);
        assert_eq!(steps.iter().map(|count| count.lost()).sum::<u64>(), lost);
        assert_eq!(refusal_reason(companion.scan(&cluster, &mut phone).await), Reason::TicketCancelled);
    }
    assert_eq!(listed(&totals(&cluster).await.declined), "Scan TICKET_CANCELLED 1");
}

#[tokio::test(start_paused = true)]
async fn abandoned_and_declined_tickets_are_not_failures() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["north"]);
    Companion::new(&cluster).await;
    Companion::new(&cluster).await.scan(&cluster, &mut phone).await.unwrap();
    let denied = Companion::new(&cluster).await.scan(&cluster, &mut phone).await.unwrap();
    client.deny(&phone, &denied.ticket, cluster.request()).await.unwrap();
    assert_eq!(refusal_reason(client.approve(&phone, &denied, cluster.request()).await), Reason::TicketDenied);
    let cancelled = Companion::new(&cluster).await;
    client.cancel(&cancelled.device, &cancelled.qr.ticket().unwrap(), cluster.request()).await.unwrap();
    let opened = client.open_code(&cluster.device(), &requester("1.0"), &phone.account, cluster.request()).await;
    let mut letters = *Code::parse(&opened.unwrap().code).unwrap().letters();
    letters[0] = kindred_core::code::ALPHABET.iter().copied().find(|letter| *letter != letters[0]).unwrap();
    let mistyped = Code::from_letters(&letters).unwrap();
    assert_eq!(refusal_reason(client.scan_code(&mut phone, &mistyped, cluster.request()).await), Reason::CodeMismatch);
    pass(&cluster, 2 * QR_TICKET_TTL_MS).await;

    let snapshot = snapshot(&cluster).await;
    let [segment] = &snapshot.funnel.segments[..] else { panic!("{snapshot:?}") };
    assert_eq!((funnel(segment), segment.attempts()), ([5, 2, 0, 0, 0], 0));
    assert_eq!(listed(&segment.declined), "Scan CODE_MISMATCH 1, Approve TICKET_DENIED 1");
    assert_eq!((listed(&segment.unfinished).as_str(), segment.scans_due), ("Approve NO_ANSWER 1", 2));
}

#[tokio::test(start_paused = true)]
async fn an_approval_that_a_gateway_refuses_answers_only_its_own_users_scan() {
    use kindred_wire::pb::status::v1 as pb;
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let mut other = cluster.register("other", "west").await;
    Companion::new(&cluster).await.scan(&cluster, &mut phone).await.unwrap();
    Companion::new(&cluster).await.scan(&cluster, &mut other).await.unwrap();
    let mut user_hashes = [phone.account.as_bytes(), b"no scan"].map(kindred_health::sources::of_account).to_vec();
    user_hashes.sort_unstable();
    let losses = vec![pb::Loss { reason: "GATEWAY_METHOD".into(), count: 2, user_hashes, ..Default::default() }];
    let steps = vec![pb::StepCount { step: pb::Step::Approve.into(), losses, ..Default::default() }];
    let report = Some(pb::GatewayReport { name: "gw".into(), batch: 1, ..Default::default() });
    let groups = vec![pb::UserGroup { labels: String::new(), steps }];
    let mut gateways = pb::gateways_client::GatewaysClient::new(cluster.channel("east"));
    gateways.report_gateway(pb::ReportGatewayRequest { report, groups, ..Default::default() }).await.unwrap();
    pass(&cluster, ANSWER_DEADLINE_MS).await;

    let steps = steps::totals(&snapshot(&cluster).await.groups);
    let counts = |step| steps.iter().find(|it| it.step == step).map(|it| (it.succeeded, it.lost()));
    assert_eq!([Step::Answer, Step::Approve].map(counts), [Some((1, 1)), Some((0, 2))]);
}

#[tokio::test(start_paused = true)]
async fn a_device_over_its_own_rate_limit_is_declined() {
    let cluster = Cluster::start().await;
    let client = cluster.no_retry("north");
    let device = cluster.device();
    for _ in 0..100 {
        let _ = Companion::open(&cluster, &client, device.clone(), "1.0").await;
    }
    pass(&cluster, RETRY_GRACE_MS).await;
    let totals = totals(&cluster).await;
    assert_eq!((totals.failed(), listed(&totals.declined).as_str()), (0, "Open RATE_LIMITED 1"));
}

#[tokio::test(start_paused = true)]
async fn a_refusal_that_is_retried_through_several_nodes_counts_once_in_five_minutes() {
    let cluster = Cluster::start().await;
    roll_out(&cluster, requiring_version("2.0"));
    let device = device_in_arm(&cluster, true);
    for expected in ["Open CLIENT_OUTDATED 1", "Open CLIENT_OUTDATED 2"] {
        for node in ["east", OPS, "north"].repeat(17) {
            let refused = Companion::open(&cluster, &cluster.no_retry(node), device.clone(), "1.0").await.map(drop);
            assert_eq!(refusal_reason(refused), Reason::ClientOutdated);
            pass(&cluster, 1_000).await;
        }
        assert_eq!(listed(&totals(&cluster).await.failures), expected);
        pass(&cluster, REPEAT_MS).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_retryable_error_counts_only_if_the_pairing_does_not_move_on() {
    check_retryable_errors(false).await;
    check_retryable_errors(true).await;
}

async fn check_retryable_errors(are_shards_remote: bool) {
    let (cluster, mut phone) = start(are_shards_remote).await;
    let waiting = Companion::new(&cluster).await;
    let resumed = Companion::new(&cluster).await;
    let gives_up = cluster.device();
    let persists = cluster.device();
    set_leaderless(&cluster, Some(1));
    for node in ["east", OPS].repeat(5) {
        for device in [&gives_up, &persists] {
            let refused = Companion::open(&cluster, &cluster.no_retry(node), device.clone(), "1.0").await.map(drop);
            assert_eq!(refusal_reason(refused), Reason::ShardUnavailable);
        }
    }
    waiting.scan(&cluster, &mut phone).await.unwrap_err();
    resumed.scan(&cluster, &mut phone).await.unwrap_err();
    pass(&cluster, RETRY_GRACE_MS / 2).await;
    assert_eq!(totals(&cluster).await.failed(), 0);

    set_leaderless(&cluster, None);
    // With a new request id, at a node that has seen none of its errors.
    Companion::open(&cluster, &cluster.no_retry("west"), persists, "1.0").await.unwrap();
    resumed.link(&cluster, &mut phone).await.unwrap();
    pass(&cluster, RETRY_GRACE_MS).await;
    let totals = totals(&cluster).await;
    assert_eq!((totals.linked, &*listed(&totals.failures)), (1, "Open SHARD_UNAVAILABLE 1, Scan SHARD_UNAVAILABLE 1"));
}

#[tokio::test(start_paused = true)]
async fn a_lost_reply_is_no_failure_but_a_link_that_hangs_is() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let companion = Companion::new(&cluster).await;
    let approval = companion.scan(&cluster, &mut phone).await.unwrap();
    let shard = cluster.groups.ticket_shard(&approval.ticket);
    cluster.groups.fail_submits(shard, &[(FailAt::After, ShardError::OutcomeUnknown)]);
    assert_eq!(refusal_reason(companion.scan(&cluster, &mut phone).await), Reason::OutcomeUnknown);
    pass(&cluster, RETRY_GRACE_MS).await;
    assert_eq!(totals(&cluster).await.failed(), 0);

    // The caller leaves while the frontend is still retrying the account's shard.
    cluster.groups.set_leaderless(cluster.groups.account_shard("west", &phone.account), Some(1));
    let client = cluster.no_retry("north");
    let call = client.approve(&phone, &approval, cluster.request());
    assert!(tokio::time::timeout(Duration::from_secs(2), call).await.is_err());
    pass(&cluster, RETRY_GRACE_MS).await;
    let totals = totals(&cluster).await;
    assert_eq!((funnel(&totals), &*listed(&totals.failures)), ([1, 1, 1, 0, 0], "Link OUTCOME_UNKNOWN 1"));
}

#[tokio::test(start_paused = true)]
async fn refusals_by_policy_are_failures_of_the_candidate_cohort() {
    check_refusals_by_policy(false).await;
    check_refusals_by_policy(true).await;
}

async fn check_refusals_by_policy(are_shards_remote: bool) {
    let built_in = LinkingPolicy::default;
    for (policy, expected) in [
        (requiring_version("2.0"), "Open CLIENT_OUTDATED 1"),
        (LinkingPolicy { allows_qr: false, ..built_in() }, "Open CALLER_NOT_ALLOWED 1"),
        (LinkingPolicy { qr_ticket_ttl_ms: 10_000, ..built_in() }, "Scan TICKET_EXPIRED 1"),
        (LinkingPolicy { step_up: StepUp::Always, ..built_in() }, "Approve STEP_UP_REQUIRED 1"),
        (LinkingPolicy { companions_max: Some(1), ..built_in() }, "Link COMPANION_LIMIT_REACHED 1"),
    ] {
        let (cluster, mut phone) = start(are_shards_remote).await;
        roll_out(&cluster, policy);
        for is_candidate in [false, true] {
            let device = device_in_arm(&cluster, is_candidate);
            if let Ok(companion) = Companion::open(&cluster, &cluster.client(&["east"]), device, "1.0").await {
                cluster.advance(11_000);
                assert_eq!(companion.link(&cluster, &mut phone).await.is_err(), is_candidate, "{expected}");
            }
        }
        let segments = snapshot(&cluster).await.funnel.segments;
        let rows = segments.iter().map(|row| (row.cohort, row.policy_version, row.linked, listed(&row.failures)));
        let expected = [(Cohort::Control, 0, 1, String::new()), (Cohort::Candidate, 1, 0, expected.into())];
        assert_eq!(rows.collect::<Vec<_>>(), expected);
        let progress = cluster.client(&[OPS]).get_linking().await.unwrap().progress.unwrap();
        let arms = [progress.candidate_attempts, progress.candidate_failures, progress.control_attempts];
        assert_eq!((arms, progress.control_failures), ([1, 1, 1], 0));
    }
}

#[tokio::test(start_paused = true)]
async fn every_end_of_a_handoff_is_counted_in_its_tickets_segment() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["east"]);
    client.set_limit(&phone, 8, cluster.request()).await.unwrap();
    roll_out(&cluster, LinkingPolicy { code_tries_max: 1, ..LinkingPolicy::default() });
    let manifest = Manifest { chunks: 2, ..Manifest::default() };
    let timeouts = Timeouts { first_heartbeat_ms: HANDOFF_TIMEOUT_MS_MIN, stall_ms: 0, total_ms: 60_000 };
    for end in ["complete", "fail", "skip", "unlink", "stall"] {
        let companion = Companion::open(&cluster, &client, device_in_arm(&cluster, true), "1.0").await.unwrap();
        let laptop = companion.link(&cluster, &mut phone).await.unwrap();
        client.begin_handoff(&phone, &laptop.session, &manifest, timeouts, cluster.request()).await.unwrap();
        for request in [cluster.request(), cluster.request()] {
            match end {
                "complete" => drop(client.ack_chunks(&laptop, 1, 2, request).await.unwrap()),
                "fail" => drop(client.fail_handoff(&laptop, &laptop.session, 1, "disk full", request).await.unwrap()),
                "skip" => drop(client.skip_handoff(&laptop, request).await.unwrap()),
                "unlink" => drop(client.unlink(&phone, &laptop.session, request).await.unwrap()),
                _ => pass(&cluster, 35_000).await,
            }
        }
    }
    let snapshot = snapshot(&cluster).await;
    let [segment] = &snapshot.funnel.segments[..] else { panic!("{snapshot:?}") };
    assert_eq!((segment.cohort, funnel(segment), segment.failed()), (Cohort::Candidate, [5, 5, 5, 5, 1], 0));
    assert_eq!(listed(&segment.failures), "History COMPANION_FAILED 1, History SOURCE_STALLED 1");
    assert_eq!(listed(&segment.declined), "History SESSION_ENDED 1, History SKIPPED 1");
}

#[tokio::test(start_paused = true)]
async fn a_stall_counts_when_it_begins_even_if_both_sides_send_heartbeats() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["east"]);
    let ops = cluster.client(&[OPS]);
    let manifest = Manifest { chunks: 100, ..Manifest::default() };
    let timeouts = Timeouts { first_heartbeat_ms: 10_000, stall_ms: 10_000, total_ms: 3_600_000 };
    let mut linked = Vec::new();
    for _ in 0..4 {
        linked.push(Companion::new(&cluster).await.link(&cluster, &mut phone).await.unwrap());
    }
    let [silent, stuck, moving, _forgotten] = &linked[..] else { unreachable!() };
    for laptop in [silent, stuck, moving] {
        client.begin_handoff(&phone, &laptop.session, &manifest, timeouts, cluster.request()).await.unwrap();
    }
    for round in 1..=15 {
        for laptop in [silent, stuck, moving] {
            client.handoff_heartbeat(&phone, &laptop.session, 1, 0, cluster.request()).await.unwrap();
        }
        client.handoff_heartbeat(stuck, &stuck.session, 1, 0, cluster.request()).await.unwrap();
        client.ack_chunks(moving, 1, round, cluster.request()).await.unwrap();
        pass(&cluster, 3_000).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let totals = totals(&cluster).await;
    assert_eq!(listed(&totals.failures), "History COMPANION_STALLED 1, History NO_PROGRESS 1");
    assert_eq!((listed(&totals.unfinished).as_str(), totals.history_begun), ("History NOT_BEGUN 1", 3));

    let pairings = ops.pairings(&phone.account).await.unwrap();
    for (laptop, phrase) in [(silent, "new device has been silent"), (stuck, "no chunk moves"), (moving, "loading")] {
        let ticket = pairings.tickets.iter().find(|ticket| ticket.session == laptop.session.as_bytes()).unwrap();
        assert!(ticket.explanation.contains(phrase), "{ticket:?}");
        assert!(pairings.handoffs.contains(ticket.handoff.as_ref().unwrap()), "{pairings:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_app_that_a_phone_runs_now_counts_instead_of_the_one_at_registration() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let updated = cluster.client(&["west"]).with_app("ios", "8.1.0");
    let companion = Companion::new(&cluster).await;
    updated.scan(&mut phone, &companion.qr.reference, cluster.request()).await.unwrap();
    let ticket = companion.qr.ticket().unwrap();
    let device_key = companion.qr.device_key;
    let approval = Approve { ticket, device_key, replaces: None, envelope: Vec::new() };
    let receipt = updated.approve(&phone, &approval, cluster.request()).await.unwrap();
    updated.unlink(&phone, &receipt.session, cluster.request()).await.unwrap();

    let snapshot = snapshot(&cluster).await;
    let linked = snapshot.funnel.approver_segments.iter().find(|segment| segment.linked == 1).unwrap();
    assert_eq!([&linked.approver_platform, &linked.approver_app_version], ["ios", "8.1.0"]);
    let sign_out = &snapshot.groups.iter().find(|group| group.step(Step::SignOut).is_some()).unwrap().labels;
    assert_eq!(["platform", "app_version"].map(|name| sign_out.get(name).unwrap()), ["ios", "8.1.0"]);
}

#[tokio::test(start_paused = true)]
async fn each_sign_out_counts_once_under_its_reason() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["east"]);
    let ops = cluster.client(&[OPS]);
    client.set_limit(&phone, 16, cluster.request()).await.unwrap();
    let mut linked = Vec::new();
    for _ in 0..7 {
        linked.push(Companion::new(&cluster).await.link(&cluster, &mut phone).await.unwrap());
    }
    let request = cluster.request();
    for request in [request, request, cluster.request()] {
        client.unlink(&phone, &linked[0].session, request).await.unwrap();
    }
    client.unlink(&linked[1], &linked[1].session, cluster.request()).await.unwrap();
    for (target, is_compromised) in [(2, false), (3, true)] {
        let operator = Operator { client: &ops, account: &phone.account, request: cluster.request() };
        operator.unlink(&linked[target].session, is_compromised).await.unwrap();
    }
    let approval = Companion::new(&cluster).await.scan(&cluster, &mut phone).await.unwrap();
    let replacing = Approve { replaces: Some(linked[4].session), ..approval };
    client.approve(&phone, &replacing, cluster.request()).await.unwrap();
    client.unlink_others(&mut phone, cluster.request()).await.unwrap();
    // A migration copies the tombstones, which are not new sign-outs.
    Operator { client: &ops, account: &phone.account, request: cluster.request() }.move_to("east").await.unwrap();
    let device = cluster.device();
    let info = DeviceInfo::default();
    let (phone, _) = client.replace_primary(&phone, &device, &info, true, cluster.request()).await.unwrap();
    client.delete_account(&phone, cluster.request()).await.unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;

    let expected = [
        ("ACCOUNT_DELETED", 1),
        ("ADMIN_REVOKED", 1),
        ("CREDENTIAL_COMPROMISED", 1),
        ("LOGOUT_OTHERS", 3),
        ("PRIMARY_REPLACED", 1),
        ("REPLACED_BY_LINK", 1),
        ("SELF_LOGOUT", 1),
        ("USER_UNLINKED_FROM_PRIMARY", 1),
    ];
    assert_eq!(
        snapshot(&cluster).await.funnel.sign_outs,
        expected.map(|(reason, count)| (reason.to_owned(), count)).into()
    );
}

#[tokio::test(start_paused = true)]
async fn failures_are_counted_without_a_leader_and_a_missing_node_is_named() {
    let cluster = Cluster::start().await;
    cluster.groups.disconnect("a");
    set_leaderless(&cluster, Some(1));
    for device in std::iter::repeat_with(|| cluster.device()).take(12) {
        for node in ["east", "west", OPS] {
            assert!(Companion::open(&cluster, &cluster.no_retry(node), device.clone(), "1.0").await.is_err());
        }
    }
    pass(&cluster, RETRY_GRACE_MS).await;
    let snapshot = snapshot(&cluster).await;
    assert_eq!((snapshot.nodes_reporting.concat(), snapshot.nodes_missing.concat()), ("bcd".into(), "a".into()));

    assert_eq!(listed(&totals(&cluster).await.failures), "Open SHARD_UNAVAILABLE 12");
}

#[tokio::test(start_paused = true)]
async fn the_history_of_operator_actions_names_no_account() {
    let (cluster, _phone) = Cluster::with_account("west").await;
    let prefix = kindred_wire::convert::raw(b"alice@example.com");
    let request = kindred_wire::pb::admin::v1::ListAccountsRequest { prefix, ..Default::default() };
    cluster.client(&[OPS]).list_accounts(request).await.unwrap();
    let actions = snapshot(&cluster).await.operator_actions;
    assert!(actions.iter().any(|action| action.method.contains("ListAccounts")), "{actions:?}");
    assert!(!format!("{actions:?}").contains("alice"), "{actions:?}");
}

#[tokio::test(start_paused = true)]
async fn an_accounts_ticket_is_listed_although_its_shard_cannot_be_read() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let companion = Companion::new(&cluster).await;
    companion.scan(&cluster, &mut phone).await.unwrap();
    pass(&cluster, 0).await;
    let ticket = companion.qr.ticket().unwrap();
    let unavailable = ShardError::Unavailable { retry_after_ms: 500 };
    cluster.groups.fail_queries(cluster.groups.ticket_shard(&ticket), Some(unavailable));
    let pairings = cluster.client(&[OPS]).pairings(&phone.account).await.unwrap();
    let [listed] = &pairings.tickets[..] else { panic!("{pairings:?}") };
    assert_eq!((&listed.ticket[..], listed.state.as_str()), (&ticket.0[..], "UNKNOWN"));
}

#[tokio::test(start_paused = true)]
async fn joins_app_logins_and_expiries_lose_no_user() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["north"]);
    cluster.join(&client, "ann").await.unwrap();
    cluster.join(&client.clone().with_session_lifetime(Duration::from_secs(20)), "ann").await.unwrap();
    let app = Requester { device: DeviceInfo { platform: "oidc".into(), ..Default::default() }, ..Default::default() };
    for _ in 0..2 {
        let device = cluster.device();
        let qr = Qr::parse(&client.open(&device, &app, cluster.request()).await.unwrap().qr_payload).unwrap();
        Companion { device, qr }.link(&cluster, &mut phone).await.unwrap();
    }
    for _ in 0..4 {
        pass(&cluster, 15_000).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    let snapshot = snapshot(&cluster).await;
    let counts = steps::totals(&snapshot.groups);
    assert!(counts.iter().all(|count| count.losses.is_empty()), "{counts:?}");
    assert!(counts.iter().any(|count| (count.step, count.succeeded) == (Step::SignIn, 3)), "{counts:?}");
    assert_eq!(Vec::from_iter(snapshot.funnel.sign_outs), [("SESSION_EXPIRED".to_owned(), 1)]);
    assert_eq!(cluster.client(&[OPS]).pairings(&phone.account).await.unwrap().handoffs, []);
}

#[tokio::test(start_paused = true)]
async fn app_login_loses_no_user_through_ignored_history_or_a_logout() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["north"]);
    let app = Requester { device: DeviceInfo { platform: "oidc".into(), ..Default::default() }, ..Default::default() };
    let device = cluster.device();
    let qr = Qr::parse(&client.open(&device, &app, cluster.request()).await.unwrap().qr_payload).unwrap();
    let login = Companion { device, qr }.link(&cluster, &mut phone).await.unwrap().session;
    let manifest = Manifest { chunks: 2, ..Manifest::default() };
    let timeouts = Timeouts { first_heartbeat_ms: HANDOFF_TIMEOUT_MS_MIN, stall_ms: 0, total_ms: 60_000 };
    client.begin_handoff(&phone, &login, &manifest, timeouts, cluster.request()).await.unwrap();
    pass(&cluster, HANDOFF_TIMEOUT_MS_MIN + 1_000).await;
    let provider = cluster.client(&[crate::support::APP_LOGOUT]);
    let logout = kindred_client::Operator { client: &provider, account: &phone.account, request: cluster.request() };
    logout.unlink(&login, false).await.unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    let snapshot = snapshot(&cluster).await;
    let counts = steps::totals(&snapshot.groups);
    assert!(counts.iter().all(|count| count.losses.is_empty()), "{counts:?}");
    assert_eq!(Vec::from_iter(snapshot.funnel.sign_outs), [("ADMIN_REVOKED".to_owned(), 1)]);
}
