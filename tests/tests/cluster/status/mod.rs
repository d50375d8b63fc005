//! Pairing health and diagnosis.

mod health;
mod truth;
