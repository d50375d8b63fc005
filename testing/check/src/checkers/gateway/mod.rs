//! Checkers for token verdicts and revocations at gateways.

pub mod failstatic;
pub mod forged_tokens;
pub mod retired_keys;
pub mod revocation_feed;
pub mod revocation_finality;
pub mod revocation_latency;
pub mod token_validity;
