//! Exponential backoff with jitter, so that clients do not all retry at the same moment.

use std::{sync::Arc, time::Duration};

use crate::{ClientOptions, Outside};

/// Calculates how long to wait before each retry: a random time between half of `step` and `step`. `step` starts at
/// `min` and doubles with each retry, up to `max`.
#[derive(Debug)]
pub(crate) struct Backoff {
    outside: Arc<dyn Outside>,
    step: Duration,
    min: Duration,
    max: Duration,
}

impl Backoff {
    pub(crate) fn new(options: &ClientOptions, outside: &Arc<dyn Outside>) -> Self {
        Self {
            outside: Arc::clone(outside),
            step: options.backoff_min,
            min: options.backoff_min,
            max: options.backoff_max,
        }
    }

    /// Returns a random delay for the next retry, between half of `step` and `step`. Then doubles `step`, up to `max`.
    pub(crate) fn next(&mut self) -> Duration {
        let step = self.step;
        self.step = (step * 2).min(self.max);
        let half_ns = u64::try_from((step / 2).as_nanos()).unwrap_or(u64::MAX);
        step / 2 + Duration::from_nanos(self.outside.random_u64() % half_ns.max(1))
    }

    /// Resets the retry delay to `backoff_min`, after a success.
    pub(crate) fn reset(&mut self) {
        self.step = self.min;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outside::SystemEnvironment;

    #[test]
    fn waits_double_up_to_the_maximum_until_a_reset() {
        let options = ClientOptions {
            backoff_min: Duration::from_millis(10),
            backoff_max: Duration::from_millis(35),
            ..ClientOptions::default()
        };
        let mut backoff = Backoff::new(&options, &(Arc::new(SystemEnvironment) as Arc<dyn Outside>));
        for step_ms in [10, 20, 35, 35] {
            let wait = backoff.next();
            let step = Duration::from_millis(step_ms);
            assert!(wait >= step / 2 && wait <= step, "{wait:?} for {step:?}");
        }
        backoff.reset();
        assert!(backoff.next() <= Duration::from_millis(10));
    }
}
