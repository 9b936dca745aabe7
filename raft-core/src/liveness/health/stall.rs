//! Measures for how long there has been work to do, but no progress.

use std::time::Duration;

/// `P` is a mark of the progress, such as a log index.
#[derive(Debug, Default)]
pub(super) struct Stall<P> {
    /// The progress at the last check, if there was work to do.
    waiting_at: Option<P>,
    duration: Duration,
}

impl<P: PartialEq> Stall<P> {
    /// Records a check that came `elapsed` after the previous one. Returns how long the stall has lasted.
    pub fn check(&mut self, has_work: bool, progress: P, elapsed: Duration) -> Duration {
        let waiting_at = has_work.then_some(progress);
        self.duration = if has_work && waiting_at == self.waiting_at {
            self.duration + elapsed
        } else {
            Duration::ZERO
        };
        self.waiting_at = waiting_at;
        self.duration
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_counts_only_work_without_progress() {
        let mut stall = Stall::default();
        let mut check = |has_work, index| {
            let lasted = stall.check(has_work, index, Duration::from_secs(1));
            lasted.as_secs()
        };
        assert_eq!([1, 1, 1].map(|index| check(false, index)), [0; 3], "idle");
        assert_eq!([1, 2, 3].map(|index| check(true, index)), [0; 3], "busy");
        assert_eq!([3, 3, 4].map(|index| check(true, index)), [1, 2, 0]);
    }
}
