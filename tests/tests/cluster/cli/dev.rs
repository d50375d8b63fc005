//! `kindred dev`: its ports, data directory and plaintext mode.
