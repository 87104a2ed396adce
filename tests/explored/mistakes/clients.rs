//! Mistakes around calls.

use futures_util::future::join;
use tokio::time::sleep;
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::{Exploration, ExploredCluster};

use super::{Twin, explore, retry};
use crate::SECOND;

const DEPOSITS: u64 = 10;

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: i64,
}

#[tumen::entity("account")]
impl Account {
    fn deposit(&mut self) {
        self.balance += 1;
    }

    fn set(&mut self, balance: i64) {
        self.balance = balance;
    }

    async fn pay(&mut self, cx: &mut EntityContext<Self>, to: String) -> Result<()> {
        self.balance -= 1;
        if *cx.get::<Twin>()? == Twin::Correct {
            return cx.send_to::<Self>(to).deposit();
        }
        cx.entity::<Self>(to).deposit().await
    }

    fn balance(&self) -> i64 {
        self.balance
    }
}

/// Makes each deposit with this function, which gets its number.
async fn check_deposits(cluster: &ExploredCluster, deposit: impl AsyncFn(&EntityRef<Account>, u64)) {
    let account = cluster.client().entity::<Account>("ann");
    for number in 0..DEPOSITS {
        deposit(&account, number).await;
        sleep(SECOND / 10).await;
    }

    cluster.end_faults().await;
    assert_eq!(account.balance().await.unwrap(), DEPOSITS.cast_signed(), "each deposit counts once");
}

async fn deposit_once(account: &EntityRef<Account>, number: u64) {
    retry(async || account.once_for(number.to_string())?.deposit().await).await;
}

/// The correct version retries each deposit with the same idempotency key.
fn deposits(
    twin: Twin,
    mistaken: impl AsyncFn(&EntityRef<Account>, u64) + Send + Sync + 'static,
) -> Exploration {
    explore(twin, Builder::register::<Account>, async move |cluster| match twin {
        Twin::Mistaken => check_deposits(cluster, &mistaken).await,
        Twin::Correct => check_deposits(cluster, deposit_once).await,
    })
}

pub(super) fn retry_without_key(twin: Twin) -> Exploration {
    deposits(twin, async |account, _| retry(async || account.deposit().await).await)
}

/// Reported in <https://github.com/Adyen/adyen-commercetools/issues/1305>.
pub(super) fn new_key_for_each_attempt(twin: Twin) -> Exploration {
    deposits(twin, async |account, number| {
        let mut attempt = 0;
        retry(async || {
            attempt += 1;
            account.once_for(format!("{number} {attempt}"))?.deposit().await
        })
        .await;
    })
}

pub(super) fn mode_too_weak(twin: Twin) -> Exploration {
    let application = move |node: Builder| match twin {
        Twin::Mistaken => node.register::<Account>().mode(Mode::Async),
        Twin::Correct => node.register::<Account>(),
    };
    tumen::testing::explore(application, async |cluster| check_deposits(cluster, deposit_once).await)
}

/// A failure of unknown outcome is taken for one that changed nothing. Reported in <https://github.com/dotnet/efcore/issues/22904>.
pub(super) fn timeout_taken_for_failure(twin: Twin) -> Exploration {
    explore(twin, Builder::register::<Account>, async move |cluster| {
        let account = cluster.client().entity::<Account>("ann");
        let mut confirmed = 0;
        let mut unknown = 0;
        for _ in 0..DEPOSITS {
            match account.deposit().await {
                Ok(()) => confirmed += 1,
                Err(err) if twin == Twin::Correct && err.changed() != Some(false) => unknown += 1,
                Err(_) => {}
            }
            sleep(SECOND / 10).await;
        }

        cluster.end_faults().await;
        let balance = account.balance().await.unwrap();
        assert!((confirmed..=confirmed + unknown).contains(&balance), "each deposit counts once: {balance}");
    })
}

/// Two clients mostly take turns. Reported in <https://github.com/tigerless-labs/autoharness/issues/156>.
pub(super) fn read_then_write(twin: Twin) -> Exploration {
    explore(twin, Builder::register::<Account>, async move |cluster| {
        let account = cluster.client().entity::<Account>("ann");
        let client = async |first: u64| {
            sleep(SECOND / 10 * first as u32).await;
            for number in (first..DEPOSITS).step_by(2) {
                if twin == Twin::Correct {
                    deposit_once(&account, number).await;
                } else {
                    let balance = retry(async || account.balance().await).await;
                    retry(async || account.once_for(number.to_string())?.set(balance + 1).await).await;
                }
                sleep(SECOND / 5).await;
            }
        };
        join(client(0), client(1)).await;

        cluster.end_faults().await;
        assert_eq!(account.balance().await.unwrap(), DEPOSITS.cast_signed(), "each deposit counts once");
    })
}

pub(super) fn transfer_by_call(twin: Twin) -> Exploration {
    explore(twin, Builder::register::<Account>, async |cluster| {
        let [ann, ben] = ["ann", "ben"].map(|key| cluster.client().entity::<Account>(key));
        for _ in 0..DEPOSITS {
            // It doesn't matter which payments fail.
            let _ = ann.pay("ben".into()).await;
            sleep(SECOND / 10).await;
        }

        cluster.end_faults().await;
        assert_eq!(ann.balance().await.unwrap() + ben.balance().await.unwrap(), 0, "the money is all there");
    })
}
