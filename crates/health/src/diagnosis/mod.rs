//! Finds the most likely cause of a client's failure, as a pure function of a snapshot and the client's report.

mod model;

pub use model::{Advice, Cause, Diagnosis, Evidence, Report};
