//! What happens when your code crashes, hangs or is slow.
//!
//! Each kind of worker, child or entity sets its own [`Supervision`].
//! [`Admin::troubled_actors`](crate::Admin::troubled_actors) lists the unhealthy actors that the health check
//! reports, and [`Admin::restart_actor`](crate::Admin::restart_actor) restarts an actor.
//!
//! ```
//! use std::time::Duration;
//! use tumen::prelude::*;
//! use tumen::supervision::Supervision;
//!
//! struct Importer;
//!
//! impl Worker for Importer {
//!     const KIND: &'static str = "importer";
//!     const SUPERVISION: Supervision = Supervision::new().restart_after(Duration::from_secs(30));
//! }
//! ```
//!
//! # Starts that fail
//! **If a worker fails to start**, the other kinds in its partition keep serving, and the partition moves to another node.
//! A call to the failing worker waits until shortly before its deadline, and then returns `not_running` with the error
//! from the start. Once the worker has been failing to start for 4 s, calls return that error immediately.
//!
//! If you leave `start_within` at its default, the limit doubles after each start that exceeds it. A slow start therefore
//! succeeds eventually.
//!
//! Two settings of the supervision policy work differently for entities than for other actors:
//!
//! - If you set `start_within`, it limits the entity's `on_activate` hook. Otherwise `on_activate` has the same time limit
//!   as a handler. The time spent in `on_activate` doesn't count against the handler that runs next.
//! - `pauses` sets the delays between retries of a failing sent message. It doesn't apply to schedules.
//!
//! # Workers that crash
//! A replicated worker restarts with the state that is in its partition's log. So every change that a message handler has
//! committed survives the restart. Two sorts of changes are lost:
//!
//! - changes that a timer has made and that had not reached the log yet;
//! - a change whose `apply` panicked.
//!
//! # Actors that stop
//! | Actor | While the actor is stopping | If its handler is killed |
//! |---|---|---|
//! | worker | The partition's other actors keep serving while the handler finishes. Stop hooks can't call their own partition | Changes that haven't reached the log are dropped |
//! | entity | The partition's other actors keep serving. Stop hooks can't call their own partition. If a slow handler or task begins during the stop, calls to the partition wait for up to 2 s | The next primary runs the handler again |
//! | child | The child's timers are cancelled. A moving child keeps handling the messages in its mailbox for another 0.1 s. A terminated child does so for three quarters of `stop_within` | `cx.handed()` returns `None` in the next instance |
//!
//! A partition normally keeps accepting calls to its entities while it stops, but not under overload. If the node is
//! already shedding calls of some method because its threads or a concurrency limit are saturated, a stopping partition
//! rejects all further calls, except calls from other actors.
//!
//! # How a node stops
//! 1. The node keeps serving as usual for `stop_delay`. `/ready` returns 503 from the beginning of the shutdown, even if
//!    there is no delay.
//! 2. The node's partitions and children move to other nodes. The node then hands over its vote and its leadership. It
//!    waits for the effects that finish in place.
//! 3. Any actors that no other node takes over are stopped: first children, then entities, then workers. A stop hook can
//!    therefore call the actors that stop later.
//! 4. If another node keeps running, the stopping node delivers the casts and topic messages that it still has queued,
//!    including those from hooks and tasks. It waits up to 5 s for children to handle these casts, because a child that
//!    moves returns its unhandled casts to the sender.
//! 5. The node waits until its partitions can serve without any of the stopping nodes. If the node is still the primary of
//!    a partition, it waits for this before it stops that partition's entities and workers. A node without a disk also
//!    waits until its replicas have been replaced, so that the cluster survives a crash right after the shutdown.
//! 6. The node returns its lease, and closes its HTTP requests.
//!
//! | Share of `stop_deadline` that has passed | What the stopping node does |
//! |---|---|
//! | 80 % | It kills the handlers of workers |
//! | 90 % | It aborts handovers, terminates children, and stops waiting for replicas |
//! | 95 % | It aborts the stop hooks of workers |
//!
//! A shutdown can still exceed its deadline by seconds if the queued casts of stopping workers occupy all threads. Unlike
//! running workers, stopping workers don't take turns when the threads are saturated. Health probes also have to wait
//! during that time.
//!
//! A node that has to move all its remaining children concurrently logs `stop_deadline is too short`, with a sufficient
//! value in the field `needed`.
//!
//! The fields of the warning `node stopped` say what the shutdown has dropped:
//!
//! | Field | Contents |
//! |---|---|
//! | `dropped_casts` | The number of casts that were dropped |
//! | `aborted` | The number of handlers, hooks, tasks and effects that were aborted |
//! | `cut_connections` | The number of HTTP connections that were aborted |
//! | `lost_handovers` | The number of children whose handover data was lost |
//! | `stalled`, `lost` | The partitions that can't serve without this node. Each field lists up to 64 |
//!
//! # Partitions that move in a rebalance
//! - **A partition stays and keeps serving while it has long-running handlers or pending later replies.** As soon as the
//!   partition is free, it moves. Until then, the leader repeats its request at growing intervals of
//!   up to a minute. Each request can delay a join or a drain by 7 s.
//! - **Tasks are asked to stop.** If the tasks of a worker or an entity must finish instead, mark its kind as
//!   `never_rebalanced`. The partition then stays while such an actor has a task that a handler spawned.
//! - **A partition waits up to 5 minutes for a moment without streams.** A partition with many actors may never have such
//!   a moment, so after that time it moves anyway.
//! - **An overloaded node waits less.** If a node is shedding calls because its threads or a concurrency limit are
//!   saturated, it waits only for later replies, and for handlers that have been running for more than 5 s. More recent
//!   handlers get `stop_within` to finish. A new node therefore relieves the overloaded node within seconds.
//! - **One partition moves first** if a worker has `on_start`, `on_promote` or a start function. The other partitions
//!   follow once the workers of the first are running. If your database is down, a rebalance therefore takes down only one
//!   partition.
//!   - The remaining partitions move together, so with hundreds of partitions on busy nodes, some calls can fail.
//! - **While any worker fails to start, the partitions that are serving keep their primaries**, unless their node is
//!   leaving or *impaired*, which means that the node is full or its disk is stalled. Moves that you request to a specific
//!   node wait too. The failing partition tries up to three nodes. Once the partition is running, each of those nodes asks
//!   to try the partition again after a delay of 10 s to 2 minutes, and then gets its share of partitions.
//!
//! `tumen actors` lists the work that a partition's move waits for as `delays_move`.
//!
//! # Code that is dropped without a lease
//! | The dropped code belonged to | What happens when the node has a lease again |
//! |---|---|
//! | a child or worker | The actor restarts immediately, without running its stop hooks. This restart doesn't count against `restarts_max`. A `Temporary` child exits instead of restarting |
//! | an entity | The entity is rolled back, and the interrupted sent message, schedule or timer runs again. If a task was dropped, `on_activate` runs again |
//! | an effect | The dropped attempt counts against `attempts`, and the next attempt follows |
//!
//! # Code that crashes its node
//! 1. For 10 minutes after a node has crashed, nodes record which handlers they are running.
//! 2. If a second crash occurs, each handler that was running becomes a *suspect*. A suspect is cleared when it runs to
//!    completion.
//! 3. If a suspect is running during a third crash, the cluster *blocks* that handler for that actor and message. If other
//!    handlers were running at the same moment, it can take up to five crashes to identify the cause.
//!
//! A power cut or a restart of the machine makes no handler a suspect.
//!
//! | What is blocked | Consequence |
//! |---|---|
//! | a sent or delayed message | The message becomes a dead letter, and later messages are delivered as usual |
//! | a call or query | tumen rejects the same message to the same actor |
//! | an entity's schedule, or the start of a worker or child | The run or start fails without running, and is retried after the usual backoff delays |
//! | `on_activate` | tumen rejects calls to the entity, and sent messages wait for 24 hours |
//! | a timer | None of that actor's timers run. The actor still handles messages |
//!
//! Once a function is blocked for 8 actors or messages, the cluster blocks the function for the whole kind, and sent
//! messages to that kind wait. For a worker's hook or timer, 2 partitions are enough.
//!
//! If the suspect is a sent message, an entity's schedule or a child's timer, the suspect waits for up to 30 s before it
//! runs again, until all voters and replicas are back. Another crash then still leaves a majority.
//!
//! A cluster of three nodes without data directories loses its majority if a second node crashes before the first has
//! rejoined. The surviving nodes therefore delay the sent messages and schedules that the crash interrupted. They wait up
//! to 10 s for the crashed node to return, and up to 30 s for it to vote again. Starts, timers and retried calls are not
//! delayed, so they can still crash a second node.
//!
//! A node records its running handlers in its `data_dir` or `state_dir`, or otherwise in `$XDG_RUNTIME_DIR`. The node must
//! restart with the same program and the same directory, so a container needs a volume or an `emptyDir`. If the node can't
//! write to any of these directories, `tumen doctor` reports `crash_record_off`.
//!
//! If you kill a node twice in a row while the same handler is occupying its thread, tumen assumes that this handler
//! caused the crashes.
//!
//! # Nodes that register different kinds
//! | If a node | Then |
//! |---|---|
//! | has no workers and no entities | The node gets no partitions. It keeps a replica of stored data only if no other node can take the replica. The node still votes, and still hosts name directories |
//! | is missing a kind | The node keeps its replicas, but a replica on a node that has the kind becomes the primary. If every node is missing some kind, the leader prefers the nodes that run the most common program |
//! | is missing a kind, and so are the nodes of the partition's other replicas | The partition moves to nodes that have the kind, provided that those nodes have at least half of the cluster's total `weight`. A partition with stored data moves only after no node has joined or left for `rebuild_after` |
//! | can't start a worker | The partition moves after about 2.5 s, unless the worker has already failed on three nodes or on all nodes. The node then gets no new partitions until it passes a trial, as described below |
//! | has weight 0 | The node runs a child only if no node with a higher weight has the child's kind and required labels. You can use this to pin a job to one machine. While that machine is down, the child waits |
//!
//! In a *trial*, the leader gives one partition back to a node on which a worker failed to start. The first trial takes
//! place after 10 s, and the interval between trials then doubles, up to 2 minutes. Each failed trial delays calls to that
//! partition, and restarts those of its workers that have no replicated state. After a successful trial, the next
//! rebalance gives the node its share of partitions again.
//!
//! Moving partitions to the nodes that can run their actors has three limits:
//!
//! - The leader compares only kinds. It doesn't compare their methods.
//! - If the names of a node's kinds exceed 3 KiB in total, the leader assumes that the node has every kind of entity.
//! - If nodes differ only in their kinds of entities, `tumen doctor` reports that the primaries are unbalanced.
//!
//! # Other functions of your program
//! | Function | If the function panics | If the function hangs |
//! |---|---|---|
//! | `Strategy` | The health check reports repeated panics | The health check reports the hang. No partition moves or fails over until you restart the leader |
//! | `Placement` | The health check reports repeated panics | The health check reports the hang. The name directory that called the function is blocked |
//! | conflict resolver | The node logs the panic | The name directory that called the function is blocked |
//! | `Builder::on_cluster_event` | The node logs the panic, and continues with the next event | Nothing reports the hang, and the function misses events |
//! | `Builder::discover` | The node logs the panic, and calls the function again | After 30 s the node logs the hang, and calls the function again |
//!
//! # Limits
//! - **A handler that blocks its thread delays some other work.** The runtime's other threads take over within 0.2 s, but
//!   the entities of the handler's partition have to wait. So does the task that the handler woke last, such as the
//!   receiver of its cast, because tokio reserves that task for the same thread.
//! - **tumen can't always identify the code that blocks a thread or crashes a node.** It doesn't monitor tasks from
//!   `tokio::spawn`, `Replicated::apply`, reads from replicas, or the background check of stored states. It also doesn't
//!   detect an entity's synchronous query that blocks, or an entity's task that crashes the node.
//! - tumen detects that a hosted actor hangs only if the actor is handling a message that tumen delivered.
//! - tumen doesn't catch a panic in a replicated worker's `Default` implementation on a replica.
//! - If `apply` succeeds during `commit`, but panics on every replica that reads the change from the log, all replicated
//!   workers and entities of that partition stop.
//! - Each name directory records up to 256 children that exceeded their restart limit, so that `tumen actors restart` can
//!   start them again. A child whose arguments and `value` add up to about 16 KiB doesn't fit in such a record, so only
//!   your program can start that child again. Backups omit these records, and the records are lost when the two sides of a
//!   network partition merge.
//! - If more than about 20,000 children are waiting to restart, the maximum backoff delay exceeds 5 s. With 100,000
//!   children it is 25 s.

pub use tumen_actors::supervision::{TreeEntry, TreeQuery, TreeRole};
pub use tumen_actors::tasks::Watchdog;
pub use tumen_core::supervision::{Role, Supervision, Trouble};

pub use crate::node::children::supervision::restart::ActorId;
pub use crate::node::children::supervision::tree::{ClusterTree, NodeTree};
pub use crate::node::children::supervision::unhealthy::TroubledActor;
pub use crate::reports::top::{ClusterTop, TopEntry, TopNode, TopOrder, TopQuery};
