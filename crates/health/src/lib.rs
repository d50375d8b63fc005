//! The pairing funnel, diagnosis and the rollout guardrail.
