"""The rows of the comparison."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from programs import Programs
from systems.cluster import Cluster
from systems.etcd import Etcd
from systems.restate import Restate
from systems.tumen import Entities, EntitiesFromCaller, KeyValue
from systems.valkey import Valkey


@dataclass(frozen=True)
class System:
    description: str
    create: Callable[[Programs], Cluster]
    has_rates: bool = True
    has_failover: bool = True
    kills_follower: bool = False


SYSTEMS = {
    "entity-sync": System("tumen's entities in the mode sync", partial(Entities, mode="sync")),
    "entity-sync-caller": System(
        "the same writes from a caller node, without HTTP",
        partial(EntitiesFromCaller, mode="sync"),
        has_failover=False,
    ),
    "entity-strong": System("tumen's entities in the mode strong", partial(Entities, mode="strong")),
    "kv-sync": System("tumen's key-value store in the mode sync", partial(KeyValue, mode="sync")),
    "kv-strong": System("tumen's key-value store in the mode strong", partial(KeyValue, mode="strong")),
    "entity-strong-lease": System(
        "only the pause, without proof of the crash, as between hosts",
        partial(Entities, mode="strong", crash_proof="never"),
        has_rates=False,
    ),
    "entity-strong-lease-follower": System(
        "the same, but a follower is killed",
        partial(Entities, mode="strong", crash_proof="never"),
        has_rates=False,
        kills_follower=True,
    ),
    "etcd": System("Put over gRPC", Etcd),
    "valkey": System("INCR, and WAIT for one replica; three sentinels", Valkey),
    "restate": System("a virtual object with a handler in Node.js", Restate),
}
