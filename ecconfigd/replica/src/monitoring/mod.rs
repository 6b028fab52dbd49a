//! What the replicated state has for monitoring: alerts, the records of the diagnosis, and metrics.

pub(crate) mod alerts;
pub(crate) mod diagnosis;
pub(crate) mod metrics;

pub use self::alerts::Alerts;
pub use self::diagnosis::DiagnosisRecords;
