//! Random numbers for ids and jitter. Not for secrets.

use std::hash::{BuildHasher, RandomState};

use rand::SeedableRng;
use rand::rngs::StdRng;

/// A generator with a new seed. In a static binary, `rand`'s own seeding never finds the
/// `getrandom` call and panics without `/dev/random`. The standard library's hash keys use the call.
pub(crate) fn new_rng() -> StdRng {
    StdRng::seed_from_u64(RandomState::new().hash_one(()))
}
