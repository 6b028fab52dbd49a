//! Answers that take longer than a page may: visitors share them, and see the latest while a newer one is fetched.
//!
//! Invariant: however many pages are open, a question is asked once at a time and not again while its answer is fresh.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ec_wire::sync::locked;
use tokio::time::{Instant, timeout};

/// How long a visitor waits for a newer answer. A page has 50 ms, and nodes that are well take less.
const NEWER: Duration = Duration::from_millis(30);
/// Questions whose answers are kept, and for how long after they were last asked.
const QUESTIONS: usize = 256;
const KEPT: Duration = Duration::from_secs(30);

/// An answer for all visitors of this server.
pub(super) struct Latest<T> {
    last: Mutex<Option<(Instant, Arc<T>)>>,
    /// Held while one visitor asks for all.
    asking: Arc<tokio::sync::Mutex<()>>,
}

/// How old an answer may be.
pub(super) struct Age {
    /// An older one is fetched again …
    pub(super) fresh: Duration,
    /// … and is shown for so long, if the newer one does not come at once.
    pub(super) outdated: Duration,
    /// How long a visitor waits if there is none to show.
    pub(super) wait: Duration,
}

impl Age {
    /// For programs, which see an answer once: none that is older than `fresh`.
    pub(super) const fn for_program(fresh: Duration, wait: Duration) -> Self {
        Self { fresh, outdated: fresh, wait }
    }
}

/// An answer, and how old it is.
#[derive(Debug)]
pub(super) struct Dated<T> {
    pub(super) answer: Arc<T>,
    pub(super) age: Duration,
}

impl<T> Default for Latest<T> {
    fn default() -> Self {
        Self { last: Mutex::default(), asking: Arc::default() }
    }
}

impl<T: Send + Sync + 'static> Latest<T> {
    fn younger_than(&self, limit: Duration) -> Option<Dated<T>> {
        let last = locked(&self.last);
        let dated = last.as_ref().map(|(heard, answer)| Dated { answer: answer.clone(), age: heard.elapsed() });
        dated.filter(|dated| dated.age < limit)
    }

    /// The latest answer; `None` until there is one. `ask` fetches a newer one, unless it fails.
    pub(super) async fn read(
        self: &Arc<Self>,
        age: &Age,
        ask: impl Future<Output = Option<T>> + Send + 'static,
    ) -> Option<Dated<T>> {
        if self.younger_than(age.fresh).is_none() {
            // Only one asks: what fails slowly would otherwise be asked again by all who came meanwhile.
            if let Ok(turn) = self.asking.clone().try_lock_owned()
                && self.younger_than(age.fresh).is_none()
            {
                let latest = self.clone();
                tokio::spawn(async move {
                    if let Some(answer) = ask.await {
                        *locked(&latest.last) = Some((Instant::now(), Arc::new(answer)));
                    }
                    drop(turn);
                });
            }
            let has_one = self.younger_than(age.outdated).is_some();
            let wait = if has_one { NEWER } else { age.wait.max(NEWER) };
            drop(timeout(wait, self.asking.lock()).await);
        }
        self.younger_than(age.outdated)
    }
}

/// Each question with the time when it was last asked.
type Known<T> = BTreeMap<String, (Instant, Arc<Latest<T>>)>;

/// The latest answer to each of many questions.
pub(super) struct Questions<T>(Mutex<Known<T>>);

impl<T> Default for Questions<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Send + Sync + 'static> Questions<T> {
    pub(super) fn latest(&self, question: String) -> Arc<Latest<T>> {
        let mut all = locked(&self.0);
        let now = Instant::now();
        all.retain(|_, (asked, _)| now.duration_since(*asked) < KEPT);
        if all.len() >= QUESTIONS && !all.contains_key(&question) {
            let oldest = all.iter().min_by_key(|(_, (asked, _))| *asked).map(|(question, _)| question.clone());
            oldest.and_then(|oldest| all.remove(&oldest));
        }
        let (asked, latest) = all.entry(question).or_insert_with(|| (now, Arc::default()));
        *asked = now;
        latest.clone()
    }

    /// Has everything asked again: something was changed.
    pub(super) fn forget(&self) {
        locked(&self.0).clear();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    async fn after(pause: Duration, answer: Option<u32>) -> Option<u32> {
        tokio::time::sleep(pause).await;
        answer
    }

    #[tokio::test(start_paused = true)]
    async fn old_answer_is_shown_while_a_new_one_is_fetched() {
        let latest: Arc<Latest<u32>> = Arc::default();
        let age = Age { fresh: seconds(3), outdated: seconds(60), wait: seconds(1) };
        let read = |pause, answer| {
            let (latest, age) = (latest.clone(), &age);
            async move { latest.read(age, after(pause, answer)).await.map(|dated| (*dated.answer, dated.age.as_secs())) }
        };
        assert_eq!(read(seconds(9), Some(1)).await, None, "it takes too long");
        assert_eq!(read(seconds(0), Some(2)).await, None, "it is asked for already");
        tokio::time::sleep(seconds(13)).await;
        assert_eq!(read(seconds(1), Some(3)).await, Some((1, 6)), "the new one takes too long");
        tokio::time::sleep(seconds(2)).await;
        assert_eq!(read(seconds(1), Some(4)).await, Some((3, 1)), "the next visitor sees it");
        tokio::time::sleep(seconds(9)).await;
        assert_eq!(read(NEWER / 2, Some(5)).await, Some((5, 0)), "a new one comes at once");
        tokio::time::sleep(seconds(40)).await;
        assert_eq!(read(seconds(0), None).await, Some((5, 40)));
        tokio::time::sleep(seconds(60)).await;
        assert_eq!(read(seconds(0), None).await, None, "it is outdated");
    }

    #[tokio::test(start_paused = true)]
    async fn many_pages_ask_once() {
        let questions: Questions<u32> = Questions::default();
        let asked = Arc::new(AtomicU32::new(0));
        let age = Age::for_program(seconds(2), seconds(9));
        let read = |question: &str| {
            let (latest, asked) = (questions.latest(question.to_owned()), asked.clone());
            let ask = async move {
                tokio::time::sleep(seconds(1)).await;
                Some(asked.fetch_add(1, Ordering::Relaxed))
            };
            let age = &age;
            async move { latest.read(age, ask).await.map(|dated| *dated.answer) }
        };
        let pages = futures::future::join_all((0..12).map(|_| read("a"))).await;
        assert_eq!(pages, [Some(0); 12]);
        assert_eq!((read("a").await, read("b").await), (Some(0), Some(1)));
        questions.forget();
        assert_eq!(read("a").await, Some(2), "something was changed");
        (0..2 * QUESTIONS).for_each(|number| drop(questions.latest(number.to_string())));
        assert_eq!(locked(&questions.0).len(), QUESTIONS);
    }
}
