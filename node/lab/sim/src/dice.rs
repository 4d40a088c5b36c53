//! Random numbers that depend only on the seed.
//!
//! Each part of the simulator has its own generator, so a change to one part does not change the numbers of the others.

use parking_lot::Mutex;
use rand::{Rng, RngExt, SeedableRng, rngs::SmallRng};

/// A random number generator that several tasks can use.
pub struct Dice(Mutex<SmallRng>);

impl Dice {
    /// Creates a generator for the simulation with this seed. Generators with different names or numbers return
    /// different random numbers.
    pub fn new(seed: u64, name: &str, number: u64) -> Self {
        let mut mixed = seed ^ 0x9e37_79b9_7f4a_7c15;
        for byte in name.bytes().chain(number.to_le_bytes()) {
            mixed = (mixed ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
            mixed ^= mixed >> 29;
        }
        Self(Mutex::new(SmallRng::seed_from_u64(mixed)))
    }

    pub fn random_u64(&self) -> u64 {
        self.0.lock().next_u64()
    }

    /// Returns a number from `from` up to, but not including, `to`.
    pub fn between(&self, from: u64, to: u64) -> u64 {
        self.0.lock().random_range(from..to.max(from + 1))
    }

    pub fn index(&self, len: usize) -> usize {
        self.0.lock().random_range(0..len.max(1))
    }

    /// Returns true with a probability of `chance` in a thousand.
    pub fn permille(&self, chance: u64) -> bool {
        self.between(0, 1000) < chance
    }

    pub fn pick<T: Copy>(&self, from: &[T]) -> T {
        from[self.index(from.len())]
    }

    /// Returns a random duration of at least `from_ms` and less than `to_ms` milliseconds.
    pub fn duration_between(&self, from_ms: u64, to_ms: u64) -> std::time::Duration {
        std::time::Duration::from_millis(self.between(from_ms, to_ms))
    }
}
