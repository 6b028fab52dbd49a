//! Whether the processors have time for one more test. Many tests spend most of their time waiting for timers.

/// The columns `idle` and `guest` in the first line of `/proc/stat`. The times of guests are also in the earlier columns.
const IDLE_COLUMN: usize = 3;
const GUEST_COLUMN: usize = 8;

/// The time that all processors have spent since the boot.
#[derive(Clone, Copy, Default)]
pub struct Ticks {
    idle: u64,
    all: u64,
}

impl Ticks {
    /// The processors never count as idle without `/proc/stat`, or in a container that may use only some of them.
    pub fn now() -> Self {
        let text = std::fs::read_to_string("/proc/stat").unwrap_or_default();
        let of_machine = text.lines().skip(1).filter(|line| line.starts_with("cpu")).count();
        if of_machine != std::thread::available_parallelism().map_or(1, usize::from) {
            return Self::default();
        }
        let columns = text.split_whitespace().skip(1).take(GUEST_COLUMN);
        let times: Vec<u64> = columns.filter_map(|time| time.parse().ok()).collect();
        Self { idle: times.get(IDLE_COLUMN).copied().unwrap_or(0), all: times.iter().sum() }
    }

    pub fn was_half_idle_since(self, earlier: Self) -> bool {
        self.idle.saturating_sub(earlier.idle) * 2 > self.all.saturating_sub(earlier.all)
    }
}
