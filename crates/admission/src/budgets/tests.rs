use std::time::Duration;

use super::*;

const TTL_MS: u64 = 160_000;

fn budgets(config: Config) -> Budgets {
    Budgets::new(&config, Clock::tokio())
}

fn keys<'a>(ticket: u8, device: &'a str, address: &str) -> OpenKeys<'a> {
    let address = AddressPrefix::parse(address);
    OpenKeys { ticket: [ticket; 16], ttl_ms: TTL_MS, device: device.as_bytes(), address, gateway: "edge" }
}

fn open(budgets: &Budgets, keys: OpenKeys<'_>) -> Result<(), Scope> {
    let checked = budgets.check_open(&keys);
    let charged = budgets.charge_open(keys).map(drop);
    assert_eq!(checked, charged);
    charged.map_err(|refusal| refusal.scope)
}

#[tokio::test(start_paused = true)]
async fn refusal_names_the_narrowest_limit_and_costs_the_others_nothing() {
    let budgets =
        budgets(Config { device_per_minute: 1, address_per_minute: 2, gateway_per_minute: 3, ..Config::default() });
    assert_eq!(open(&budgets, keys(1, "a", "10.0.0.1")), Ok(()));
    assert_eq!(open(&budgets, keys(2, "a", "10.0.0.1")), Err(Scope::Device));
    assert_eq!(open(&budgets, keys(3, "b", "10.0.0.2")), Ok(()));
    assert_eq!(open(&budgets, keys(4, "c", "10.0.0.3")), Err(Scope::Address));
    assert_eq!(open(&budgets, keys(4, "c", "10.0.1.3")), Ok(()));
    assert_eq!(open(&budgets, keys(5, "d", "")), Err(Scope::Gateway));
    assert_eq!(open(&budgets, OpenKeys { gateway: "other", ..keys(5, "d", "") }), Ok(()));
    assert_eq!(open(&budgets, keys(1, "a", "10.0.0.1")), Ok(()), "a retry is free");
}

#[tokio::test(start_paused = true)]
async fn request_is_paid_for_once() {
    let budgets = budgets(Config { device_per_minute: 2, ..Config::default() });
    let charge = |ticket| budgets.charge_open(keys(ticket, "a", "")).unwrap().unwrap();
    charge(1).refund(false);
    assert_eq!(budgets.open_tickets(), 0);
    charge(1).refund(true);
    charge(1).refund(false);
    assert_eq!(
        (budgets.open_tickets(), budgets.is_issued(&[1; 16])),
        (1, false),
        "the first attempt may have committed"
    );
    drop((charge(1), charge(1)));
    let failing = budgets.charge_open(keys(2, "b", ""));
    let succeeding = budgets.charge_open(keys(2, "b", ""));
    failing.unwrap().unwrap().refund(false);
    drop(succeeding);
    assert_eq!(budgets.open_tickets(), 2);
    assert_eq!([3, 4].map(|ticket| open(&budgets, keys(ticket, "a", ""))), [Ok(()), Err(Scope::Device)]);
}

#[tokio::test(start_paused = true)]
async fn one_prefix_cannot_take_all_open_tickets() {
    let budgets = budgets(Config { open_tickets_max: 40, ..Config::without_rate_limits() });
    let opened = |tickets: std::ops::Range<u8>, address| {
        tickets.filter(|ticket| open(&budgets, keys(*ticket, "", address)).is_ok()).count()
    };
    assert_eq!([opened(0..50, "10.0.0.1"), opened(50..100, "10.0.1.1"), opened(100..150, "")], [30, 8, 2]);
    assert_eq!(open(&budgets, keys(200, "", "10.0.2.1")), Err(Scope::Tickets));
    budgets.close_ticket(&[0; 16]);
    assert_eq!(opened(200..210, "10.0.2.1"), 1);
    tokio::time::advance(Duration::from_millis(TTL_MS)).await;
    assert_eq!((budgets.open_tickets(), opened(0..50, "10.0.0.1")), (0, 30));
}

#[tokio::test(start_paused = true)]
async fn scans_count_against_their_account_once() {
    let budgets = budgets(Config { account_per_minute: 2, ..Config::default() });
    let keys = |request| ScanKeys { account: b"ann", request: [request; 32] };
    budgets.charge_scan(keys(1)).unwrap().unwrap().refund();
    drop((budgets.charge_scan(keys(1)), budgets.charge_scan(keys(1))));
    assert_eq!([1, 2, 3, 1].map(|request| budgets.charge_scan(keys(request)).is_ok()), [true, true, false, true]);
    let refusal = Refusal { scope: Scope::Account, retry_after: Duration::from_secs(30) };
    assert_eq!((budgets.check_scan(&keys(3)), budgets.check_scan(&keys(2))), (Err(refusal), Ok(())));
    assert_eq!(budgets.check_scan(&ScanKeys { account: b"bob", ..keys(3) }), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn calls_without_an_address_cannot_take_the_reserve() {
    let budgets = budgets(Config { open_tickets_max: 40, ..Config::without_rate_limits() });
    assert_eq!((0..50).filter(|ticket| open(&budgets, keys(*ticket, "", "")).is_ok()).count(), 30);
    assert_eq!(open(&budgets, keys(50, "", "10.0.0.1")), Ok(()));
    assert_eq!(open(&budgets, OpenKeys { gateway: "other", ..keys(51, "", "") }), Ok(()));
}
