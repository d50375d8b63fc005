//! Pairing health and diagnosis.

mod health;
mod stops;
mod truth;
