//! A build profile can turn assertions off for one crate, and all other tests would still pass.

#![cfg(debug_assertions)]

use std::error::Error;

use validit::{Valid, Validate};

struct Broken(());

impl Validate for Broken {
    fn validate(&self) -> Result<(), Box<dyn Error>> {
        Err("a broken invariant".into())
    }
}

#[test]
#[should_panic(expected = "a broken invariant")]
fn the_raft_engine_checks_its_invariants() {
    let Broken(()) = *Valid::new(Broken(()));
}
