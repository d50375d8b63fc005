//! Pairing health and diagnosis.

mod health;
