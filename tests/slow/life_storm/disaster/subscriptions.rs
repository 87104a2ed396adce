//! Work that a restore repeats in another way than it first ran: at other times, and in another order.

use std::collections::BTreeSet;
use std::time::Duration;

use tumen::EffectContext;
use tumen::prelude::*;

use super::business::outside;

const ITEMS: [&str; 4] = ["chair", "lamp", "rug", "shelf"];
const BILLS: [&str; 2] = ["setup fee", "first month"];
const DELAY: Duration = Duration::from_millis(400);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Subscriber;

#[tumen::entity("subscriber")]
impl Subscriber {
    pub(crate) fn start_trial(&mut self, cx: &mut EntityContext<Self>, length: Duration) -> Result<()> {
        cx.schedule_once("trial", length).end_trial()
    }

    fn end_trial(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        // As with a `HashMap`, each run has another order.
        let mut items = ITEMS;
        items.rotate_left(outside(|outside| {
            let runs = outside.trials_ended.entry(cx.key().to_owned()).or_default();
            *runs += 1;
            *runs % ITEMS.len()
        }));
        let card = format!("card-of-{}", cx.key());
        for item in items {
            cx.send_to::<Self>(&card).collect(item.to_owned())?;
        }
        cx.schedule_once("setup", DELAY).bill_setup()
    }

    fn collect(&mut self, cx: &mut EntityContext<Self>, item: String) -> Result<()> {
        cx.effect().charge(item)
    }

    fn bill_setup(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.effect().charge(BILLS[0].to_owned())?;
        cx.schedule("monthly", 2 * DELAY).bill_month()
    }

    fn bill_month(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.cancel_schedule("monthly");
        cx.effect().charge(BILLS[1].to_owned())
    }

    #[effect]
    async fn charge(cx: &EffectContext, what: String) -> Result<()> {
        let purchase = (cx.key().to_owned(), what);
        outside(|outside| outside.purchases.entry(purchase).or_default().insert(cx.id().as_u128()));
        Ok(())
    }
}

/// Checks that the provider, which drops repeated ids, has charged each purchase of this many subscribers once.
pub(crate) fn check_purchases(subscribers: usize) -> Result<(), String> {
    let purchases = outside(|outside| outside.purchases.clone());
    let expected = subscribers * (ITEMS.len() + BILLS.len());
    if purchases.len() != expected {
        return Err(format!("{} of {expected} purchases were charged", purchases.len()));
    }

    let repeated = purchases.iter().filter(|(_, ids)| ids.len() > 1);
    let (bills, items): (Vec<_>, Vec<_>) =
        repeated.partition(|((_, what), _)| BILLS.contains(&what.as_str()));
    if !bills.is_empty() || !items.is_empty() {
        return Err(format!("{} chained bills and {} items were charged twice", bills.len(), items.len()));
    }

    let ids: BTreeSet<&u128> = purchases.values().flatten().collect();
    if ids.len() == expected { Ok(()) } else { Err("two purchases share an id".to_owned()) }
}
