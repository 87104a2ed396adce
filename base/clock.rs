//! The runtime's clock, and the random numbers and ids made from it. The decision logic gets both passed in.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tumen_core::ids::{Boot, StoreId};
use tumen_core::{MonotonicTime, UnixMillis};

use crate::maintenance_timer::Standstills;
use crate::platform;

/// Wall-clock time at the start of a simulation: 2030-01-01 00:00 UTC.
const SIMULATION_START: Duration = Duration::from_secs(1_893_456_000);
/// First moment of tokio's clock. Subtracting a timeout from it never reaches zero.
const AT_ORIGIN: Duration = Duration::from_secs(3600);

/// While the coarse clock stays the same, less than this time passes. It is twice the longest tick of a Linux kernel.
const TICK_MAX: Duration = Duration::from_millis(20);

thread_local! {
    /// The result of [`Clock::upper_bound`] for the system's clock, and the tick for which it holds.
    static UPPER_BOUND: Cell<Option<(Tick, UpperBound)>> = const { Cell::new(None) };
    static SEEDED: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
}

/// A reading of the coarse clock, which costs a fraction of a precise one. Two equal ticks are less than [`TICK_MAX`] apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Tick(u64);

/// A time that is not before the present, on the clock of leases and on that of deadlines.
#[derive(Clone, Copy, Debug)]
pub struct UpperBound {
    /// For leases.
    pub moment: MonotonicTime,
    /// For deadlines.
    pub instant: tokio::time::Instant,
}

/// Source of the current time. Cheap to clone.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    source: Source,
}

#[derive(Clone, Copy, Debug)]
enum Source {
    /// The operating system's clock. It also counts while the machine is suspended, so a lease expires during a
    /// suspend as it does on the other nodes.
    System,
    /// tokio's clock, which tests can pause and advance. Its origin is the moment at which this `Clock` was created.
    Tokio(tokio::time::Instant),
    /// As `Tokio`. The wall clock follows it too.
    Simulated(&'static Simulated),
}

/// A simulated clock. It is never freed, so that a clock stays `Copy`.
#[derive(Clone, Copy, Debug)]
struct Simulated {
    origin: tokio::time::Instant,
    /// The wall clock begins at [`SIMULATION_START`] plus this offset in milliseconds.
    offset: Option<&'static AtomicI64>,
    /// The times that [`Clock::now`] omits, and their length at the origin.
    standstills: Option<Omitted>,
}

/// The periods that a simulated clock omits, because its maintenance timers were frozen.
#[derive(Clone, Copy, Debug)]
struct Omitted {
    all: &'static Standstills,
    /// Their total when the clock began.
    before: Duration,
}

impl From<Simulated> for Clock {
    fn from(simulated: Simulated) -> Self {
        Self { source: Source::Simulated(Box::leak(Box::new(simulated))) }
    }
}

impl Clock {
    /// The operating system's clock.
    pub const fn system() -> Self {
        Self { source: Source::System }
    }

    /// tokio's clock: virtual time in a test that paused it.
    pub fn tokio() -> Self {
        Self { source: Source::Tokio(tokio::time::Instant::now()) }
    }

    /// tokio's clock, also for the wall-clock time. All nodes of a simulation must share one such clock. [`Self::now`]
    /// stands still while this thread's [maintenance timers](crate::maintenance_timer) are frozen, and the wall clock doesn't.
    pub fn simulated() -> Self {
        let standstills = Standstills::of_thread();
        let standstills = Some(Omitted { all: standstills, before: standstills.total() });
        Simulated { origin: tokio::time::Instant::now(), offset: None, standstills }.into()
    }

    /// Returns this simulated clock with a wall clock of its own, for one node.
    #[must_use]
    pub fn settable(self) -> Self {
        let Source::Simulated(simulated) = self.source else { return self };
        Simulated { offset: Some(Box::leak(Box::default())), ..*simulated }.into()
    }

    /// Returns this clock without standstills, for waits that the application notices. The moments of the two clocks must
    /// not be compared.
    #[must_use]
    pub fn running(self) -> Self {
        let Source::Simulated(simulated) = self.source else { return self };
        Simulated { standstills: None, ..*simulated }.into()
    }

    /// Sets the wall clock of a [`Self::settable`] clock and its copies. Other clocks don't change.
    pub fn set_unix(&self, time: UnixMillis) {
        if let Source::Simulated(Simulated { offset: Some(offset), .. }) = self.source {
            offset.fetch_add(time.0.wrapping_sub(self.unix().0).cast_signed(), Ordering::Relaxed);
        }
    }

    /// The present moment.
    #[inline]
    pub fn now(&self) -> MonotonicTime {
        match self.source {
            Source::System => MonotonicTime::ZERO + platform::lease_time(),
            Source::Tokio(origin) => virtual_now(origin, None),
            Source::Simulated(simulated) => virtual_now(simulated.origin, simulated.standstills),
        }
    }

    /// Returns a time at most 20 ms ahead, with one precise reading for each tick and thread. Whatever expires after that
    /// time has not expired yet. `None`: this clock has no coarse reading.
    #[inline]
    pub fn upper_bound(&self) -> Option<UpperBound> {
        let tick = self.system_tick()?;
        Some(match UPPER_BOUND.get() {
            Some((known, bound)) if known == tick => bound,
            _ => self.renew_upper_bound(tick),
        })
    }

    #[cold]
    fn renew_upper_bound(&self, tick: Tick) -> UpperBound {
        let bound =
            UpperBound { moment: self.now() + TICK_MAX, instant: tokio::time::Instant::now() + TICK_MAX };
        UPPER_BOUND.set(Some((tick, bound)));
        bound
    }

    #[inline]
    fn system_tick(&self) -> Option<Tick> {
        if matches!(self.source, Source::System) { platform::clock_tick().map(Tick) } else { None }
    }

    /// Returns the time left until `moment`, or zero if it has passed.
    #[inline]
    pub fn until(&self, moment: MonotonicTime) -> Duration {
        moment.since(self.now())
    }

    /// Wall-clock time, for people to read and for reminders.
    #[inline]
    pub fn unix(&self) -> UnixMillis {
        let (since, offset) = match self.source {
            Source::Simulated(Simulated { origin, offset, .. }) => (
                SIMULATION_START + origin.elapsed(),
                offset.map_or(0, |offset| offset.load(Ordering::Relaxed)),
            ),
            Source::System | Source::Tokio(_) => {
                (SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(), 0)
            }
        };
        UnixMillis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX).saturating_add_signed(offset))
    }
}

/// The present moment on tokio's clock. It is a function of its own, so that the system's clock is read without its cost.
#[cold]
fn virtual_now(origin: tokio::time::Instant, standstills: Option<Omitted>) -> MonotonicTime {
    let omitted = standstills.map(|Omitted { all, before }| all.total().saturating_sub(before));
    MonotonicTime::ZERO + AT_ORIGIN + origin.elapsed().saturating_sub(omitted.unwrap_or_default())
}

/// Returns a random number that no other caller draws, for all practical purposes.
pub fn random_u64() -> u64 {
    SEEDED
        .with_borrow_mut(|seeded| seeded.as_mut().map_or_else(|| rand::rng().next_u64(), SmallRng::next_u64))
}

/// Returns two results of [`random_u64`] as one number.
pub fn random_u128() -> u128 {
    u128::from(random_u64()) << 64 | u128::from(random_u64())
}

/// Makes the results of [`random_u64`] on this thread follow from a seed, for a simulation. `None` restores real
/// randomness. Secrets never come from these numbers.
pub fn seed_thread(seed: Option<u64>) {
    SEEDED.set(seed.map(SmallRng::seed_from_u64));
}

/// Returns whether this thread runs a simulation that must follow from its seed.
#[inline]
pub fn is_seeded() -> bool {
    SEEDED.with_borrow(Option::is_some)
}

/// Creates a boot id: wall-clock milliseconds in the upper 42 bits, random bits below. A process that is killed and
/// restarted within the same second must get the greater id; otherwise other nodes would take it for the older boot.
pub fn new_boot(clock: &Clock) -> Boot {
    Boot((clock.unix().0 << BOOT_RANDOM_BITS) | (random_u64() & ((1 << BOOT_RANDOM_BITS) - 1)))
}

/// Creates a store id: wall-clock seconds in the upper 32 bits, random bits below. Only this number distinguishes the stores
/// of different nodes, so it has more random bits than a boot id. The order of store ids has no meaning.
pub fn new_store_id(clock: &Clock) -> StoreId {
    StoreId(((clock.unix().0 / 1000) << 32) | (random_u64() & 0xffff_ffff))
}

/// Number of random bits in a boot id. The other 42 bits hold milliseconds, which last until the year 2109.
const BOOT_RANDOM_BITS: u32 = 22;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn the_upper_bound_follows_a_sleeping_thread() {
        let clock = Clock::system();
        let first = clock.upper_bound().unwrap();
        std::thread::sleep(5 * TICK_MAX);

        let now = clock.now();
        assert!(first.moment < now);
        assert!(clock.upper_bound().unwrap().moment > now);
    }

    #[tokio::test(start_paused = true)]
    async fn a_virtual_clock_has_no_coarse_reading() {
        let clock = Clock::tokio();
        assert!(clock.upper_bound().is_none());
    }

    #[test]
    fn a_later_boot_is_the_greater() {
        let clock = Clock::system();
        let mut last = new_boot(&clock);
        for _ in 0..5 {
            let before = clock.unix();
            while clock.unix() == before {
                std::hint::spin_loop();
            }
            let next = new_boot(&clock);
            assert!(last < next);
            last = next;
        }
    }
}
