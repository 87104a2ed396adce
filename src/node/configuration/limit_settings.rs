//! An operator's settings for overload: the sizes of limits, and the switch for shedding. Reserved keys of the cluster's
//! configuration store them, and each node applies them to itself.

use serde::{Deserialize, Serialize};
use tumen_actors::node::Runtime;
use tumen_actors::overload::limits::DeclaredLimit;
use tumen_core::cluster::configuration::shedding::Shedding;
use tumen_core::cluster::configuration::{Configuration, Invalid, Json, Key};
use tumen_core::overload::Size;
use tumen_core::reserved::ConfigKey;

use crate::reports::limits::{LimitSetting, LimitSettings};

/// The name of a limit follows it.
const KEY_PREFIX: &str = ConfigKey::Limit.name();

/// The size that an operator has set.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Resized {
    pub(crate) concurrent: u32,
    /// `None` keeps the declared number.
    pub(crate) per_tenant: Option<u32>,
}

/// Runs for as long as the node.
pub(crate) async fn follow(runtime: Runtime) {
    let mut versions = runtime.configuration().subscribe_version();
    loop {
        apply(&runtime);
        if versions.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the settings as far as this node knows them.
pub(crate) fn read(runtime: &Runtime) -> LimitSettings {
    let view = runtime.configuration().view();
    let shedding = Shedding::of(view.configuration());
    let describe = |limit: &DeclaredLimit| {
        let Size { concurrent, per_tenant } = size_of(limit, view.configuration());
        let is_resized = resized(&limit.name, view.configuration()).is_some();
        LimitSetting {
            name: limit.name.clone(),
            concurrent,
            per_tenant,
            is_resized,
            declared_concurrent: Some(limit.size.concurrent),
            declared_per_tenant: limit.size.per_tenant,
        }
    };

    let limits = runtime.lease_guard().actor_tracker().limits();
    let stored =
        view.configuration().under(KEY_PREFIX).filter_map(|(key, _)| key.as_str().strip_prefix(KEY_PREFIX));
    let undeclared =
        stored.filter(|name| limits.named(name).is_none() && resized(name, view.configuration()).is_some());

    LimitSettings {
        limits: limits.declared().iter().map(|it| describe(it)).collect(),
        shedding: !shedding.is_off,
        shedding_off_for: shedding.off_for.into_iter().collect(),
        undeclared: undeclared.map(str::to_owned).collect(),
    }
}

/// Returns the write that sets the size of a limit. `None` restores the declared one.
pub(crate) fn entry(name: &str, size: Option<Resized>) -> Result<(Key, Json), Invalid> {
    Ok((Key::new(&format!("{KEY_PREFIX}{name}"))?, Json::new(&serde_json::json!(size).to_string())?))
}

fn apply(runtime: &Runtime) {
    let view = runtime.configuration().view();
    let actor_tracker = runtime.lease_guard().actor_tracker();
    actor_tracker.set_shedding(Shedding::of(view.configuration()));
    for limit in actor_tracker.limits().declared() {
        limit.permits.resize(size_of(limit, view.configuration()));
    }
}

fn size_of(limit: &DeclaredLimit, configuration: &Configuration) -> Size {
    let Some(resized) = resized(&limit.name, configuration) else { return limit.size };
    Size { concurrent: resized.concurrent, per_tenant: resized.per_tenant.or(limit.size.per_tenant) }
}

fn resized(name: &str, configuration: &Configuration) -> Option<Resized> {
    let entry = configuration.get(&format!("{KEY_PREFIX}{name}"))?;
    serde_json::from_str(entry.value.as_str()).ok()
}
