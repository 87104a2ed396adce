//! The hashes by which nodes of all versions compare what their builders declare.

use tumen_core::names::children::placement::PlacementStrategy;
use tumen_core::names::{Arguments, Specification};
use tumen_core::wire::{StableHasher, stable_hash};

pub(crate) fn hash_of(spec: &Specification) -> u64 {
    let spec = spec.to_released();
    let args = Arguments::read(&spec.args);
    let mut hash = StableHasher::new();
    hash.write_str(spec.kind.as_str());
    hash.write_u64(args.fingerprint.unwrap_or_else(|| stable_hash(args.positional)));
    // Older nodes declare only the default, and must have the same hash for it.
    if spec.placing != PlacementStrategy::Uniform {
        hash.write_str(spec.placing.as_str());
    }
    hash.finish()
}

pub(crate) fn hash_of_set(spec: &Specification, count: u32) -> u64 {
    let released = spec.to_released();
    let mut hash = StableHasher::new();
    hash.write_u64(hash_of(spec));
    hash.write_u64(count.into());
    hash.write_u64(released.restarts_max.into());
    hash.write_u64(released.window.as_nanos() as u64);
    hash.finish()
}
