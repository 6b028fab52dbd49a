//! Whole repositories: reading them, creating and copying them, and their sources.

pub(crate) mod editions;
pub(crate) mod idempotency;
pub(crate) mod reading;
pub(crate) mod sources;
pub(crate) mod subclusters;

pub use self::idempotency::RequestKey;
pub use self::reading::Repos;
pub use self::sources::Sources;
pub use self::subclusters::Subclusters;
