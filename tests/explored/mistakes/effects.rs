//! Mistakes of entities that act outside the cluster.

use tumen::entity::{Change, Projected};
use tumen::prelude::*;
use tumen::testing::Exploration;
use tumen::{Builder, EffectContext};

use super::{Outside, Twin, explore, retry};

const KEYS: [&str; 4] = ["ann", "ben", "cho", "dev"];

/// Returns the guard that only the correct twin passes to the other system.
fn if_correct<T>(cx: &EffectContext, guard: T) -> Result<Option<T>> {
    Ok((*cx.get::<Twin>()? == Twin::Correct).then_some(guard))
}

#[derive(Default, Serialize, Deserialize)]
struct Order {
    is_placed: bool,
}

#[tumen::entity("order")]
impl Order {
    fn place(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        if std::mem::replace(&mut self.is_placed, true) {
            return Ok(());
        }
        cx.effect().charge()
    }

    #[effect]
    async fn charge(cx: &EffectContext) -> Result<()> {
        cx.get::<Outside>()?.order(cx.key(), if_correct(cx, cx.id().to_string())?).await;
        Ok(())
    }
}

pub(super) fn effect_without_id(twin: Twin) -> Exploration {
    explore(twin, Builder::register::<Order>, async |cluster| {
        for key in KEYS {
            retry(async || cluster.client().entity::<Order>(key).place().await).await;
        }

        cluster.end_faults().await;
        assert_eq!(cluster.get::<Outside>().data().sorted_orders(), KEYS, "each order is charged once");
    })
}

#[derive(Default, Serialize, Deserialize)]
struct Customer {
    name: u64,
}

#[tumen::entity("customer")]
impl Customer {
    fn rename(&mut self, cx: &mut EntityContext<Self>, name: u64) -> Result<()> {
        self.name = name;
        cx.effect().copy(name)
    }

    fn name(&self) -> u64 {
        self.name
    }

    #[effect(ordered)]
    async fn copy(cx: &EffectContext, name: u64) -> Result<()> {
        cx.get::<Outside>()?.update_once(cx.key(), if_correct(cx, cx.sequence())?, |_| name).await;
        Ok(())
    }
}

pub(super) fn ordered_effect_without_sequence(twin: Twin) -> Exploration {
    explore(twin, Builder::register::<Customer>, async |cluster| {
        let customer = cluster.client().entity::<Customer>("ann");
        for name in 1..=5 {
            retry(async || customer.rename(name).await).await;
        }

        cluster.end_faults().await;
        let copied = cluster.get::<Outside>().data().rows["ann"].value();
        assert_eq!(copied, customer.name().await.unwrap(), "the table has the last name");
    })
}

#[derive(Default, Serialize, Deserialize)]
struct Cart {
    cents: u64,
}

#[tumen::entity("cart")]
impl Cart {
    type Event = u64;

    fn add(&mut self, cx: &mut EntityContext<Self>, cents: u64) -> Result<()> {
        self.cents += cents;
        cx.emit(&cents)
    }

    fn total(&self) -> u64 {
        self.cents
    }

    #[projection]
    async fn sales(cx: &EffectContext, changes: Vec<Projected<Self>>) -> Result<()> {
        for Projected { position, change, .. } in changes {
            let change = |total| match change {
                Change::Event(cents) => total + cents,
                Change::State(cart) => cart.cents,
                _ => 0,
            };
            let position = if_correct(cx, position.cast_unsigned().into())?;
            cx.get::<Outside>()?.update_once(cx.key(), position, change).await;
        }
        Ok(())
    }
}

pub(super) fn projection_without_position(twin: Twin) -> Exploration {
    explore(twin, Builder::register::<Cart>, async |cluster| {
        let cart = cluster.client().entity::<Cart>("ann");
        for cents in 1..=5 {
            retry(async || cart.add(cents).await).await;
        }

        cluster.end_faults().await;
        let projected = cluster.get::<Outside>().data().rows["ann"].value();
        assert_eq!(projected, cart.total().await.unwrap(), "the table has the total");
    })
}

#[derive(Default, Serialize, Deserialize)]
struct User {
    is_welcomed: bool,
}

#[tumen::entity("user")]
impl User {
    async fn sign_up(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        if std::mem::replace(&mut self.is_welcomed, true) {
            return Ok(());
        }
        if *cx.get::<Twin>()? == Twin::Correct {
            return cx.effect().welcome();
        }

        cx.get::<Outside>()?.order(cx.key(), None).await;
        Ok(())
    }

    #[effect]
    async fn welcome(cx: &EffectContext) -> Result<()> {
        cx.get::<Outside>()?.order(cx.key(), Some(cx.id().to_string())).await;
        Ok(())
    }
}

/// A mail leaves before the record of it is stored. Reported in <https://github.com/granit-fx/granit-dotnet/issues/947>.
pub(super) fn mail_from_handler(twin: Twin) -> Exploration {
    explore(twin, Builder::register::<User>, async |cluster| {
        for key in KEYS {
            retry(async || cluster.client().entity::<User>(key).sign_up().await).await;
        }

        cluster.end_faults().await;
        assert_eq!(cluster.get::<Outside>().data().sorted_orders(), KEYS, "each user gets one mail");
    })
}

#[derive(Default, Serialize, Deserialize)]
struct Booking {
    is_placed: bool,
    is_paid: bool,
}

#[tumen::entity("booking")]
impl Booking {
    fn place(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        if std::mem::replace(&mut self.is_placed, true) {
            return Ok(());
        }
        cx.effect().charge()
    }

    #[effect(then = charged, attempts = 10)]
    async fn charge(cx: &EffectContext) -> Result<()> {
        cx.get::<Outside>()?.update(cx.key(), Some(CHARGED.into()), |_| CHARGED).await;
        Ok(())
    }

    fn charged(&mut self, cx: &mut EntityContext<Self>, result: Result<()>) -> Result<()> {
        self.is_paid = result.is_ok();
        let may_be_charged = result.is_err_and(|why| why.changed() != Some(false));
        if may_be_charged && *cx.get::<Twin>()? == Twin::Correct {
            return cx.effect().refund();
        }
        Ok(())
    }

    #[effect]
    async fn refund(cx: &EffectContext) -> Result<()> {
        cx.get::<Outside>()?.update(cx.key(), Some(REFUNDED.into()), |_| REFUNDED).await;
        Ok(())
    }

    fn is_paid(&self) -> bool {
        self.is_paid
    }
}

/// The stages of a payment at its provider, which ignores a charge that arrives after the refund.
const CHARGED: u64 = 1;
const REFUNDED: u64 = 2;

pub(super) fn failed_charge_taken_for_none(twin: Twin) -> Exploration {
    explore(twin, Builder::register::<Booking>, async |cluster| {
        let bookings = KEYS.map(|key| (key, cluster.client().entity::<Booking>(key)));
        for (_, booking) in &bookings {
            retry(async || booking.place().await).await;
        }

        cluster.end_faults().await;
        let payments = cluster.get::<Outside>().data().rows;
        for (key, booking) in &bookings {
            let is_charged = payments.get(*key).is_some_and(|payment| payment.value() == CHARGED);
            assert_eq!(is_charged, booking.is_paid().await.unwrap(), "only paid orders are charged");
        }
    })
}
