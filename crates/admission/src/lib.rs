//! Rate limits, adaptive concurrency and fair queues.
