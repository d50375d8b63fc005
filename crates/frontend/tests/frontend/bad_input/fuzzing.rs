//! Fuzzes every RPC with mutations of a valid request.

use kindred_test_support::fuzz;
use kindred_wire::reason::Reason;

use super::fixture::Fixture;
use super::table::{Case, TABLE};

#[tokio::test]
async fn fuzzed_request_succeeds_or_is_refused_without_effect() {
    for (seed, row) in (0..).zip(TABLE) {
        let mut fixture = Fixture::new().await;
        let mut mutator = fuzz::Mutator::new(seed, vec![fixture.valid_request(row.method)]);
        for _ in 0..fuzz::rounds(100) {
            let before = fixture.records();
            let answer = fixture.send(row.method, Case::Replayed, mutator.mutated()).await.remove(0);
            match answer {
                // A fixture costs far more than a request, and a read leaves it as it was.
                Ok(_) if fixture.records() == before => {}
                Ok(_) => fixture = Fixture::new().await,
                Err(status) => {
                    assert!(Reason::of(&status).is_some(), "{}: {status:?}", row.method);
                    assert_eq!(fixture.changed_since(&before), None, "{}: {status:?}", row.method);
                }
            }
        }
    }
}
