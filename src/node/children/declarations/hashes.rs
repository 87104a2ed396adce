//! The hashes by which nodes compare what their builders declare.

use tumen_core::names::children::declared::DeclaredWork;
use tumen_core::names::children::placement::PlacementStrategy;
use tumen_core::names::children::shards;
use tumen_core::names::{Arguments, Name, Specification};
use tumen_core::wire::{StableHasher, stable_hash};

/// Returns the name and the hash of a declaration. A set goes by the key of its record, so that it is no singleton for any version.
pub(super) fn entry_of(work: &DeclaredWork) -> (Name, u64) {
    if work.is_set() {
        return (shards::key_of(&work.name), hash_of_set(&work.spec, work.count()));
    }
    (work.name.clone(), hash_of(&work.spec))
}

fn hash_of(spec: &Specification) -> u64 {
    let spec = spec.to_released();
    let args = Arguments::read(&spec.args);
    let mut hash = StableHasher::new();
    hash.write_str(spec.kind.as_str());
    hash.write_u64(args.fingerprint.unwrap_or_else(|| stable_hash(args.positional)));
    // The default has never been part of the hash.
    if spec.placing != PlacementStrategy::Uniform {
        hash.write_str(spec.placing.as_str());
    }
    hash.finish()
}

fn hash_of_set(spec: &Specification, count: u32) -> u64 {
    let released = spec.to_released();
    let mut hash = StableHasher::new();
    hash.write_u64(hash_of(spec));
    hash.write_u64(count.into());
    hash.write_u64(released.restarts_max.into());
    hash.write_u64(released.window.as_nanos() as u64);
    hash.finish()
}

#[cfg(test)]
mod pinned {
    use super::*;

    #[test]
    fn declarations_keep_their_hashes() {
        let kind = tumen_core::Kind::new("job").expect("the kind is valid");
        let arguments = bytes::Bytes::from_static(b"a");
        let spec = Specification::new(kind, arguments, tumen_core::supervision::Restart::Permanent);
        assert_eq!(hash_of(&spec), 16_668_729_043_568_189_621);
        assert_eq!(hash_of_set(&spec, 12), 330_104_434_245_807_563);
    }
}
