//! Typed errors, and `?` on errors of other types.

use std::num::ParseFloatError;

use serde_json::{Value, json};
use tumen::axum::response::IntoResponse;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, IdempotencyKey};

use crate::assert_fails;
use crate::http_client::http;

#[tumen::typed_error]
#[derive(Debug, Serialize, Deserialize)]
enum BankError {
    #[error("the balance is only {balance}", status = 409)]
    Insufficient {
        balance: u64,
    },
    #[error("{{{0}}} is no rate")]
    BadRate(String),
    Closed,
}

impl From<ParseFloatError> for BankError {
    fn from(_: ParseFloatError) -> Self {
        Self::BadRate("that".into())
    }
}

/// An earlier version of `BankError`.
#[tumen::typed_error("BankError")]
enum FormerError {
    Closed,
}

#[tumen::typed_error]
enum ShopError {
    Closed,
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
    attempts: u32,
}

#[tumen::entity("account")]
impl Account {
    #[http]
    fn withdraw(&mut self, amount: u64) -> Result<u64, BankError> {
        self.attempts += 1;
        self.balance =
            self.balance.checked_sub(amount).ok_or(BankError::Insufficient { balance: self.balance })?;
        Ok(self.balance)
    }

    #[http]
    fn deposit(&mut self, amount: String, rate: String) -> Result<(), BankError> {
        self.attempts += 1;
        let amount: u64 = amount.parse()?;
        self.balance += amount * rate.parse::<f64>()? as u64;
        Ok(())
    }

    #[http]
    fn refuse(&self, text: String, is_typed: bool) -> Result<()> {
        if is_typed {
            Err(BankError::BadRate(text.clone()))?;
        }
        Err(Error::rejected(text))
    }

    async fn buy(&mut self, cx: &mut EntityContext<Self>, payer: String) -> Result<u64, ShopError> {
        let digits = || Some(payer.strip_prefix("user-")?.len());
        digits().ok_or(ShopError::Closed)?;
        Ok(cx.entity::<Self>(payer).withdraw(1).await? + 1)
    }

    #[http]
    async fn pay_and_close(&mut self, cx: &mut EntityContext<Self>, payee: String) -> Result<(), BankError> {
        cx.entity::<Self>(payee).deposit("10".into(), "1".into()).await?;
        Err(BankError::Closed)
    }

    fn state(&self) -> (u64, u32) {
        (self.balance, self.attempts)
    }
}

#[derive(Default)]
struct Teller;

messages! { Serve -> (); }

impl Worker for Teller {
    const KIND: &'static str = "teller";
}

impl Handle<Serve> for Teller {
    async fn handle(&mut self, _: Serve, _: &mut Context<Self>) -> Result<()> {
        Err(BankError::Closed.into())
    }
}

impl Child for Teller {
    const KIND: &'static str = "teller";
    type Args = ();

    async fn start((): (), _: &mut ChildContext<Self>) -> Result<Self> {
        Ok(Self)
    }
}

impl Receive<Serve> for Teller {
    async fn receive(&mut self, _: Serve, _: &mut ChildContext<Self>) -> Result<()> {
        Err(BankError::Closed.into())
    }
}

fn bank(node: Builder) -> Builder {
    node.register::<Account>()
        .worker::<Teller>(|w| w.handles::<Serve>())
        .child::<Teller>(|c| c.receives::<Serve>())
}

#[tokio::test]
async fn a_typed_error_rolls_back_and_reaches_callers_on_all_nodes() -> Result<()> {
    let cluster = TestCluster::new(3).seed(1).start(bank).await;
    cluster.node(0).entity::<Account>("ann").deposit("3".into(), "1".into()).await?;
    for node in 0..3 {
        let account = cluster.node(node).entity::<Account>("ann");
        let error = account.withdraw(5).await.unwrap_err();
        assert!(matches!(error, BankError::Insufficient { balance: 3 }), "{error:?}");
        let error = Error::from(error);
        assert_eq!((error.code(), error.changed(), error.is_safe_to_retry()), ("rejected", None, false));
        assert_eq!(error.to_string(), "the balance is only 3");
        assert_eq!(account.state().await?, (3, 1));
    }
    let error = cluster.node(0).entity::<Account>("").withdraw(1).await.unwrap_err();
    assert!(matches!(error, BankError::Tumen(Error::EntityKey { len: 0 })), "{error:?}");
    Ok(())
}

#[tokio::test]
async fn an_idempotency_key_keeps_a_typed_error_through_a_failover() -> Result<()> {
    let cluster = TestCluster::new(3).seed(1).start(bank).await;
    let key = IdempotencyKey::new("rent").unwrap();
    let withdraw =
        async || cluster.any_node().entity::<Account>("ann").with_idempotency_key(key).withdraw(5).await;
    assert!(matches!(withdraw().await, Err(BankError::Insufficient { balance: 0 })));
    cluster.node(0).entity::<Account>("ann").deposit("9".into(), "1".into()).await?;
    cluster.crash(cluster.primary_of("ann")).await;
    assert!(matches!(withdraw().await, Err(BankError::Insufficient { balance: 0 })));
    assert_eq!(cluster.any_node().entity::<Account>("ann").state().await?, (9, 1));
    Ok(())
}

#[tokio::test]
async fn the_question_mark_converts_every_error() -> Result<()> {
    let cluster = TestCluster::new(1).seed(1).start(bank).await;
    let account = cluster.node(0).entity::<Account>("ann");
    let own = account.deposit("3".into(), "high".into()).await.unwrap_err();
    assert!(matches!(own, BankError::BadRate(_)) && own.to_string() == "{that} is no rate", "{own:?}");
    let ordinary = account.deposit("three".into(), "1".into()).await.unwrap_err();
    assert!(
        matches!(&ordinary, BankError::Tumen(Error::Call(CallError::WorkerFailed(reason))) if reason.contains("invalid digit")),
        "{ordinary:?}"
    );
    assert_eq!(account.state().await?, (0, 0));

    assert!(matches!(account.buy("ben".into()).await, Err(ShopError::Closed)));
    let Err(ShopError::Tumen(passed)) = account.buy("user-1".into()).await else { panic!("no error") };
    assert!(matches!(passed.into(), BankError::Insufficient { balance: 0 }));
    Ok(())
}

#[test]
fn a_type_takes_only_its_own_variants() {
    assert!(matches!(Error::from(BankError::Closed).into(), FormerError::Closed));
    assert!(matches!(Error::from(BankError::Closed).into(), ShopError::Tumen(Error::Typed(_))));
    let newer = FormerError::from(Error::from(BankError::Insufficient { balance: 1 }));
    assert!(matches!(&newer, FormerError::Tumen(Error::Typed(typed)) if typed.status() == 409));
    assert_eq!(
        (newer.to_string(), BankError::Closed.to_string()),
        ("the balance is only 1".into(), "Closed".into())
    );
}

#[tokio::test]
async fn workers_and_children_return_typed_errors() -> Result<()> {
    let cluster = TestCluster::new(2).seed(1).start(bank).await;
    let teller = cluster.node(0).start_child::<Teller>("teller", ()).await?;
    for node in [cluster.node(0), cluster.node(1)] {
        assert!(matches!(node.call("a", Serve).await.map_err(BankError::from), Err(BankError::Closed)));
        assert!(matches!(teller.call(&node, Serve).await.map_err(BankError::from), Err(BankError::Closed)));
    }
    Ok(())
}

#[tokio::test]
async fn an_http_client_receives_the_value_and_its_status() {
    let cluster = TestCluster::new(1).seed(1).start(bank).await;
    let ask = async |request: &str, body: Value| {
        let (status, text) = http(&cluster, 0, request, &[], &body.to_string()).await;
        (status, serde_json::from_str::<Value>(&text).unwrap())
    };
    let error = json!({
        "code": "rejected", "message": "the balance is only 0", "changed": false,
        "type": "BankError", "value": { "Insufficient": { "balance": 0 } },
    });
    assert_eq!(
        ask("POST /entities/account/a/withdraw", json!({ "amount": 1 })).await,
        (409, json!({ "error": error }))
    );
    let (status, body) =
        ask("POST /entities/account/a/refuse", json!({ "text": "x", "is_typed": true })).await;
    assert_eq!((status, &body["error"]["value"]), (422, &json!({ "BadRate": "x" })));
    assert_eq!(ask("POST /entities/account/a/deposit", json!({ "amount": "x", "rate": "1" })).await.0, 500);

    assert_eq!(BankError::Insufficient { balance: 0 }.into_response().status(), 409, "in a route of its own");

    let (_, api) = ask("GET /openapi.json", Value::Null).await;
    let described =
        api["paths"]["/entities/account/{key}/withdraw"]["post"]["responses"]["default"].to_string();
    assert!(
        ["BankError", "Insufficient", "balance"].iter().all(|word| described.contains(word)),
        "{described}"
    );
}

#[tokio::test]
async fn a_text_never_passes_for_a_typed_error_and_a_large_value_becomes_one() {
    let cluster = TestCluster::new(1).seed(1).start(bank).await;
    let account = cluster.node(0).entity::<Account>("ann");
    let lookalike = r#"typed error {"message":"m","type":"BankError","status":409,"value":"Closed"}"#;
    assert!(matches!(
        account.refuse(lookalike.into(), false).await,
        Err(Error::Call(CallError::Rejected(_)))
    ));

    let large = account.refuse("x".repeat(70_000), true).await;
    assert!(matches!(large, Err(Error::Call(CallError::Rejected(_)))));
    assert_fails(large, "is no rate");
}

#[tokio::test]
async fn a_typed_rejection_after_a_nested_change_never_says_that_nothing_changed() -> Result<()> {
    let cluster = TestCluster::new(3).seed(1).start(bank).await;
    for node in 0..3 {
        let error =
            cluster.node(node).entity::<Account>("ann").pay_and_close("bob".into()).await.unwrap_err();
        assert!(matches!(error, BankError::Closed), "{error:?}");
        assert_eq!(Error::from(error).changed(), None);

        let (_, body) =
            http(&cluster, node, "POST /entities/account/ann/pay_and_close", &[], r#"{"payee":"bob"}"#).await;
        assert!(body.contains(r#""changed":null"#) && body.contains("BankError"), "{body}");
    }
    assert_eq!(cluster.node(0).entity::<Account>("bob").state().await?, (60, 6));
    Ok(())
}

/// Records `changed()` of its effects' errors.
#[derive(Default, Serialize, Deserialize)]
struct Payout {
    errors: Vec<(String, Option<bool>)>,
}

#[tumen::entity("payout")]
impl Payout {
    fn begin(&mut self, cx: &mut EntityContext<Self>, payee: Option<String>) -> Result<()> {
        cx.effect().pay(payee)
    }

    #[effect(then = paid)]
    async fn pay(cx: &tumen::EffectContext, payee: Option<String>) -> Result<()> {
        if let Some(payee) = payee {
            cx.node_handle().entity::<Account>(payee).deposit("10".into(), "1".into()).await?;
        }
        Err(Error::rejected("declined"))
    }

    fn paid(&mut self, result: Result<()>) {
        self.errors.extend(result.err().map(|error| (error.code().to_owned(), error.changed())));
    }

    fn errors(&self) -> Vec<(String, Option<bool>)> {
        self.errors.clone()
    }
}

#[tokio::test]
async fn the_rejection_of_an_effect_is_in_doubt_only_after_a_change() -> Result<()> {
    let cluster = TestCluster::new(3).seed(1).start(|node| bank(node).register::<Payout>()).await;
    for (key, payee, changed) in [("a", None, Some(false)), ("b", Some("bob".to_owned()), None)] {
        let payout = cluster.node(0).entity::<Payout>(key);
        payout.begin(payee).await?;
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        assert_eq!(payout.errors().await?, [("rejected".to_owned(), changed)]);
    }
    Ok(())
}
