//! Checks that the Raft engine's validator is on. A build profile can turn assertions off for one crate, and no other
//! test would notice.

use std::error::Error;

use validit::{Valid, Validate};

struct AlwaysInvalid(());

impl Validate for AlwaysInvalid {
    fn validate(&self) -> Result<(), Box<dyn Error>> {
        Err("a broken invariant".into())
    }
}

#[test]
#[ignore = "needs the validator: ./dev test simulation"]
#[should_panic(expected = "a broken invariant")]
fn the_validator_of_the_raft_engine_is_on() {
    let AlwaysInvalid(()) = *Valid::new(AlwaysInvalid(()));
}
