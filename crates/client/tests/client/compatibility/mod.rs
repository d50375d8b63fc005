//! Code written against each release keeps compiling, and the old names mean the same as the new ones.
#![allow(deprecated, clippy::unwrap_used)]

/// The gateway example as released. Never edit that file.
#[expect(dead_code)]
#[path = "gateway-0.1.0.rs.in"]
#[rustfmt::skip]
mod released_example;

#[allow(dead_code, unused_imports, clippy::all)]
#[path = "signatures-0.2.0.rs.in"]
#[rustfmt::skip]
mod released_signatures;

#[expect(unused_imports)]
mod renamed_items {
    use kindred_client::chain::{Broken, follows};
    use kindred_client::device::Member;
    use kindred_client::gateway::Lost;
    use kindred_client::revocations::{Ended, News, Suspended};
    use kindred_client::tokens::Keeper;
    use kindred_client::{Broken as _, Member as _, Patience};
    use kindred_core::code::Standing;
    use kindred_core::limits::{
        HOLDERS_SEEN_MAX, LUGGAGE_BYTES_MAX, LUGGAGE_KEPT_MS, LUGGAGE_RECORDS_MAX, MOVE_PATIENCE_MS, PARCEL_BYTES_MAX,
        PARCEL_RECORDS_MAX, PLACES_LISTED_MAX, REGION_KEY_TURN_MS, SESSIONS_ASKED_MAX, STATUS_PLACES_SKIPPED,
        SUSPENSION_TOLD_EVERY_MS, SUSPENSION_TOLD_FOR_MS,
    };
    use kindred_core::reconcile::Believed;
    use kindred_core::{arguments, canonical, digest::next_of};
    use kindred_wire::bundle;
    use kindred_wire::calls::{Calls, ServedCalls};
    use kindred_wire::signing::{KeySet, Signer};
    use kindred_wire::status::explained;
    use kindred_wire::status_list::Place;
    use kindred_wire::tls::Reloaded;
    use kindred_wire::token::{Problem, Subject, Verified, key_named, named, part_of, verified};
}

#[expect(dead_code)]
fn renamed_methods() {
    use kindred_client::{Client, Gateway, View, gateway::Connection, revocations::Feed, tokens::Keeper};
    use kindred_wire::{caller::Caller, tls::Tls, token::Problem};
    let _ = (View::held, View::reconciled, Gateway::check_held, Connection::lost, Client::with_patience);
    let _ = (Feed::trouble, Keeper::other_than, Caller::unproven, Caller::may_be, Problem::read);
    let _ = (kindred_core::code::Code::shown, kindred_core::canonical::TicketKey::tried);
    let _ = Tls::follow;
    let _ = |client: &Client, member, audience, request| {
        drop(client.renew_token_by(member, audience, "", || 0, request));
    };
}

#[test]
fn old_names_are_aliases_of_the_new_ones() {
    let old = kindred_client::Patience { attempts: 7, ..Default::default() };
    let new: kindred_client::RetryPolicy = old;
    assert_eq!(new.attempts, 7);
    let code = kindred_core::code::Code::parse("BCDF-GHJK").unwrap();
    assert_eq!(code.shown(), code.formatted());
}
