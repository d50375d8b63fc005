//! Bounds the processor time of Diagnose, which every failing client calls during an outage.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use kindred_health::diagnosis;
use kindred_health::diagnosis::{Diagnosis, Report};
use kindred_health::outcome::sum;
use kindred_health::steps::Labels;
use kindred_wire::status::Failure;
use parking_lot::Mutex;

use crate::admission::Admission;
use crate::health::cluster::Recent;
use crate::subsystems::Subsystems;

/// More than a node may compute while the windows are cached.
const CACHED_MAX: usize = 256;

/// A report and the details of its client.
type Question = (Report, Labels);

pub(super) struct Diagnoses {
    admission: Arc<Admission>,
    /// Recent results, oldest first. Each applies only to the windows that it was computed from.
    cache: Mutex<VecDeque<(Weak<Recent>, Question, Diagnosis)>>,
}

impl Diagnoses {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self { admission: shared.admission.clone(), cache: Mutex::default() }
    }

    /// Fails with OVERLOADED if the result is not cached and the node has computed too many.
    pub(super) fn diagnose(
        &self,
        recent: &Arc<Recent>,
        report: &Report,
        details: &Labels,
    ) -> Result<Diagnosis, Failure> {
        let windows = recent.windows();
        // Nearly every client has other details, and most of them affect no result.
        let symptoms = || recent.faults.iter().filter(|fault| fault.is_open()).flat_map(|fault| &fault.symptoms);
        let matters = |name: &str| name == "browser" || symptoms().any(|it| it.labels.get(name).is_some());
        let details: Labels = details.iter().filter(|(dimension, _)| matters(dimension)).collect();
        let steps = recent.longest().into_iter().flat_map(|longest| &longest.groups).flat_map(|group| &group.steps);
        // With so few attempts there is next to nothing to compute.
        if sum(steps.map(|count| count.attempts().max(1))) < diagnosis::ATTEMPTS_MIN {
            return Ok(diagnosis::diagnose_client(&windows, &recent.faults, report, &details));
        }
        // Every client measures a different offset, and a small one does not affect the result.
        let offset = report.clock_offset_ms.filter(|offset| offset.unsigned_abs() >= diagnosis::CLOCK_OFFSET_MS_MIN);
        let question = (Report { clock_offset_ms: offset, ..report.clone() }, details);
        let cache = &self.cache;
        let source = Arc::downgrade(recent);
        if let Some((.., found)) = cache.lock().iter().find(|(from, of, _)| from.ptr_eq(&source) && *of == question) {
            return Ok(found.clone());
        }
        self.admission.admit_diagnosis()?;
        let found = diagnosis::diagnose_client(&windows, &recent.faults, &question.0, &question.1);
        let mut cache = cache.lock();
        if cache.len() >= CACHED_MAX {
            cache.pop_front();
        }
        cache.push_back((source, question, found.clone()));
        Ok(found)
    }
}
