//! The programs that have written the data sets, in today's API. The variable `PROGRAM` selects one.
//!
//! Each program has only what is needed to read its data. Work that runs in the background appends a line to the file `sink`.
//! If the folder `arbiter` exists, its files are the arbiter's records.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use tumen::Builder;
use tumen::arbiter::{Answer, Arbiter, CopyStore, Record};
use tumen::config::LogFormat;
use tumen::prelude::*;

fn note(line: &str) -> Result<()> {
    let sink = std::fs::File::options().create(true).append(true).open("sink");
    sink.and_then(|mut sink| sink.write_all(format!("{line}\n").as_bytes())).map_err(Error::failed)
}

mod shop {
    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    struct Account {
        total: u64,
        notes: Vec<String>,
        reminded: u64,
    }

    impl Entity for Account {
        const KIND: &'static str = "account";

        async fn on_reminder(&mut self, _name: &str, _: &mut EntityContext<Self>) -> Result<()> {
            self.reminded += 1;
            Ok(())
        }
    }

    #[derive(Serialize, Deserialize)]
    struct Add {
        amount: u64,
        note: Option<String>,
    }

    impl Message for Add {
        type Reply = u64;

        // The fingerprint of a stored idempotency key covers the type's path.
        fn name() -> &'static str {
            "shop::Add"
        }
    }

    impl EntityHandler<Add> for Account {
        async fn handle(&mut self, add: Add, _: &mut EntityContext<Self>) -> Result<u64> {
            self.total += add.amount;
            self.notes.extend(add.note);
            Ok(self.total)
        }
    }

    /// Returns the time of the reminder with this name, in Unix seconds.
    #[derive(Serialize, Deserialize)]
    struct Due(String);

    impl Message for Due {
        type Reply = Option<u64>;
    }

    impl EntityHandler<Due> for Account {
        async fn handle(&mut self, Due(name): Due, cx: &mut EntityContext<Self>) -> Result<Option<u64>> {
            let since_epoch = cx.reminder(&name).and_then(|due| due.duration_since(UNIX_EPOCH).ok());
            Ok(since_epoch.map(|time| time.as_secs()))
        }
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Tags(BTreeMap<String, Vec<String>>);

    #[tumen::worker("tags", replicated)]
    impl Tags {
        fn apply(&mut self, change: (String, String)) {
            self.0.entry(change.0).or_default().push(change.1);
        }

        #[http]
        fn words(&self, key: String) -> Vec<String> {
            self.0.get(&key).cloned().unwrap_or_default()
        }
    }

    pub(super) fn register(builder: Builder) -> Builder {
        builder
            .entity::<Account>(|account| account.handles_http::<Add>("add").handles_http::<Due>("due"))
            .register::<Tags>()
    }
}

mod ledger {
    use tumen::collections::{List, Map, Queue};

    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    struct Account {
        balance: u64,
        lines: List<String>,
        tags: Map<(String, i64), u32>,
        jobs: Queue<u64>,
    }

    #[tumen::entity("account")]
    impl Account {
        type Event = u64;

        #[http]
        fn deposit(&mut self, cx: &mut EntityContext<Self>, amount: u64) -> Result<u64> {
            self.balance += amount;
            cx.emit(&self.balance)?;
            Ok(self.balance)
        }

        #[http]
        fn balance(&self) -> u64 {
            self.balance
        }

        #[http]
        async fn item(&self, n: u32) -> Result<(Option<String>, Option<u32>)> {
            let tag = (format!("tag-{}", n % 3), -i64::from(n));
            Ok((self.lines.get(n as usize).await?, self.tags.get(&tag).await?))
        }

        #[http]
        async fn next_job(&self) -> Result<Option<u64>> {
            self.jobs.peek().await
        }
    }

    pub(super) fn register(builder: Builder) -> Builder {
        builder.register::<Account>()
    }
}

mod invoices {
    use tumen::EffectContext;

    use super::*;

    #[derive(Serialize, Deserialize)]
    enum Style {
        Guide,
    }

    #[derive(Default, Serialize, Deserialize)]
    enum Status {
        #[default]
        New,
        Charging,
        Paid,
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Invoice {
        customer: String,
        cents: u64,
        status: Status,
        note: String,
        results: Vec<String>,
    }

    #[tumen::entity("invoice")]
    impl Invoice {
        #[http]
        fn add(&mut self, cents: u64) -> u64 {
            self.cents += cents;
            self.cents
        }

        #[effect(then = charged)]
        async fn charge(cx: &EffectContext, cents: u64, style: Style) -> Result<String> {
            let Style::Guide = style;
            note(&format!("charge {} {cents}", cx.key()))?;
            Ok(cx.id().to_string())
        }

        fn charged(&mut self, result: Result<String>) {
            self.status = Status::Paid;
            self.results.push(result.unwrap_or_else(|err| err.to_string()));
        }
    }

    pub(super) fn register(builder: Builder) -> Builder {
        builder.register::<Invoice>()
    }
}

/// Declares a kind of child that saves a number. Its `start` takes the given parameter.
macro_rules! saving_child {
    ($name:ident, $kind:tt $(, $parameter:ident: $type:ty)?) => {
        struct $name(u64);

        #[tumen::child($kind)]
        impl $name {
            fn start($($parameter: $type,)? cx: &mut ChildContext<Self>) -> Result<Self> {
                $(note(&format!("start {} {}", $kind, $parameter))?;)?
                Ok(Self(cx.saved()?.unwrap_or(0)))
            }

            #[http]
            async fn add(&mut self, cx: &mut ChildContext<Self>, n: u64) -> Result<u64> {
                cx.save(&(self.0 + n)).await?;
                self.0 += n;
                Ok(self.0)
            }
        }
    };
}

mod pods {
    use super::*;

    saving_child!(Job, "job", ticks: bool);
    saving_child!(Billing, "billing");

    pub(super) fn register(builder: Builder) -> Builder {
        let builder = builder.register::<Job>().register::<Billing>();
        builder.singleton::<Job>("solo", true).singleton::<Billing>("billing", ())
    }
}

mod queues {
    use super::*;

    saving_child!(Consumer, "consumer", stream: String);
    saving_child!(Job, "job");

    pub(super) fn register(builder: Builder) -> Builder {
        builder.register::<Consumer>().register::<Job>().shards::<Consumer>("orders", 3, "orders".to_owned())
    }
}

mod tills {
    use tumen::shards::Mapping;
    use tumen::{ChildSpec, EffectContext};

    use super::*;

    saving_child!(Till, "till");
    saving_child!(Shop, "shop");

    #[derive(Default, Serialize, Deserialize)]
    struct Order {
        packed_at_attempt: Option<u32>,
    }

    #[tumen::entity("order")]
    impl Order {
        type Event = u32;

        #[effect(then = packed, finishes_in_place)]
        async fn pack(cx: &EffectContext) -> Result<u32> {
            note(&format!("pack {} {}", cx.key(), cx.id()))?;
            Ok(cx.attempt())
        }

        fn packed(&mut self, result: Result<u32>) {
            self.packed_at_attempt = result.ok();
        }
    }

    pub(super) fn register(builder: Builder) -> Builder {
        let builder = builder.register::<Till>().register::<Shop>().register::<Order>();
        let spec = ChildSpec::new().mapping(Mapping::Consistent);
        builder.singleton::<Shop>("shop", ()).shards_with::<Till>("tills", 6, (), spec)
    }
}

mod games {
    use super::*;

    saving_child!(Game, "game");
    saving_child!(Lobby, "lobby");

    #[derive(Default, Serialize, Deserialize)]
    struct Wallet(u64);

    #[tumen::entity("wallet")]
    impl Wallet {
        type Event = u64;

        #[http]
        fn add(&mut self, n: u64) -> u64 {
            self.0 += n;
            self.0
        }

        #[http]
        async fn tip_and_refuse(&mut self, cx: &mut EntityContext<Self>, to: String) -> Result<()> {
            cx.node_handle().entity::<Wallet>(to).add(1).await?;
            Err(Error::rejected("the stored reply is missing"))
        }
    }

    pub(super) fn register(builder: Builder) -> Builder {
        builder.register::<Game>().register::<Wallet>().register::<Lobby>().singleton::<Lobby>("lobby", ())
    }
}

mod sales {
    use tumen::EffectContext;
    use tumen::entity::{Change, Projected};
    use tumen::limits::Limit;

    use super::*;

    saving_child!(Clerk, "clerk");

    #[derive(Default, Serialize, Deserialize)]
    struct Cart {
        cents: u64,
        receipt: Option<String>,
    }

    #[tumen::entity("cart")]
    impl Cart {
        type Event = u64;

        #[http]
        fn add(&mut self, cents: u64) -> u64 {
            self.cents += cents;
            self.cents
        }

        #[projection(version = 1, batch = 100, longest_pause = Duration::from_secs(1))]
        async fn sales(cx: &EffectContext, changes: Vec<Projected<Self>>) -> Result<()> {
            for Projected { change, .. } in changes {
                if let Change::Event(cents) = change {
                    note(&format!("event {} {cents}", cx.key()))?;
                }
            }
            Ok(())
        }
    }

    pub(super) fn register(builder: Builder) -> Builder {
        let builder = builder.limit("db", Limit::concurrent(20).per_tenant(5));
        builder.register::<Cart>().register::<Clerk>().singleton::<Clerk>("clerk", ())
    }
}

mod jobs {
    use tumen::tasks::{ScheduledRun, TaskContext};

    use super::*;

    async fn show_saved<T>(name: String, cx: TaskContext<T>) -> Result<()> {
        note(&format!("{name} {:?}", cx.saved::<u64>()?))?;
        cx.stopping().await;
        Ok(())
    }

    async fn report(cx: TaskContext<ScheduledRun>) -> Result<()> {
        let due = cx.scheduled_run().due().duration_since(UNIX_EPOCH).unwrap_or_default();
        note(&format!("report {}", due.as_millis()))
    }

    pub(super) fn register(builder: Builder) -> Builder {
        builder
            .singleton_task("importer", |cx| show_saved("importer".to_owned(), cx))
            .sharded_task("orders", 4, |cx| show_saved(format!("orders-{}", cx.shard().index()), cx))
            .scheduled_task("report", Duration::from_secs(5), report)
    }
}

mod rooms {
    use tumen::ChildSpec;
    use tumen::names::Restart;

    use super::*;

    struct Room;

    #[tumen::child("room")]
    impl Room {
        fn start(_: &mut ChildContext<Self>) -> Result<Self> {
            Ok(Self)
        }

        async fn add_and_stop(&mut self, cx: &mut ChildContext<Self>, n: u64) -> Result<u64> {
            let sum = cx.saved::<u64>()?.unwrap_or(0) + n;
            cx.save(&sum).await?;
            cx.stop();
            Ok(sum)
        }
    }

    struct Desk;

    #[tumen::child("desk")]
    impl Desk {
        fn start(_: &mut ChildContext<Self>) -> Result<Self> {
            Ok(Self)
        }

        /// Without a name, it chooses `lobby`.
        #[http]
        async fn book(&mut self, cx: &mut ChildContext<Self>, room: Option<String>, n: u64) -> Result<u64> {
            let name = room.unwrap_or_else(|| "lobby".to_owned());
            let spec = ChildSpec::new().restart(Restart::Transient);
            cx.node_handle().get_or_spawn_child_with::<Room>(name, (), spec).await?.add_and_stop(n).await
        }
    }

    pub(super) fn register(builder: Builder) -> Builder {
        builder.register::<Room>().register::<Desk>().singleton::<Desk>("desk", ())
    }
}

mod clinic {
    use tumen::Schedule;

    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    struct Patient {
        balance: u64,
    }

    #[tumen::entity("patient")]
    impl Patient {
        #[http]
        fn deposit(&mut self, amount: u64) -> u64 {
            self.balance += amount;
            self.balance
        }

        /// While the file `stall` exists, it doesn't return from its nested call.
        #[http]
        async fn pay(&mut self, cx: &mut EntityContext<Self>, to: String, amount: u64) -> Result<u64> {
            let balance = cx.entity::<Self>(to).deposit(amount).await?;
            while Path::new("stall").exists() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            self.balance -= amount;
            Ok(balance)
        }

        #[http]
        fn admit(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
            cx.schedule("pulse", Schedule::cron_in("Europe/Berlin", "* * * * * *")).pulse()
        }

        fn pulse(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
            note(&format!("pulse {}", cx.key()))
        }
    }

    pub(super) fn register(builder: Builder) -> Builder {
        rooms::register(builder).register::<Patient>()
    }
}

/// One record of an arbiter. Only one node uses it, and never concurrently.
struct RecordFile(PathBuf);

impl RecordFile {
    fn new(name: &str) -> Self {
        Self(Path::new("arbiter").join(name))
    }

    fn text(&self) -> std::io::Result<Option<String>> {
        match std::fs::read_to_string(&self.0) {
            Err(err) if err.kind() == ErrorKind::NotFound => Ok(None),
            result => result.map(Some),
        }
    }
}

impl Arbiter for RecordFile {
    fn read(&self) -> Answer<'_, Option<Record>> {
        Box::pin(async { Ok(self.text()?.map(|text| Record::new(&text, &text))) })
    }

    fn compare_and_swap<'a>(&'a self, expected: Option<&'a str>, text: &'a str) -> Answer<'a, bool> {
        Box::pin(async move {
            if self.text()?.as_deref() != expected {
                return Ok(false);
            }
            std::fs::write(&self.0, text)?;
            Ok(true)
        })
    }

    fn copy_store(&self) -> Option<CopyStore> {
        let head = CopyStore::new(Self::new("copy"), 1 << 20);
        Some(head.with_parts(|number| Self::new(&format!("copy-{number}"))))
    }
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "warn,tumen=info,openraft=off")?;

    let mut builder = Node::builder("unnamed", "unnamed").env();
    if Path::new("arbiter").exists() {
        builder = builder.own_arbiter(RecordFile::new("record"));
    }
    let register = match std::env::var("PROGRAM").unwrap_or_default().as_str() {
        "shop" => shop::register,
        "ledger" => ledger::register,
        "invoices" => invoices::register,
        "pods" => pods::register,
        "queues" => queues::register,
        "tills" => tills::register,
        "games" => games::register,
        "sales" => sales::register,
        "jobs" => jobs::register,
        "rooms" => rooms::register,
        "clinic" => clinic::register,
        other => return Err(Error::rejected(format!("there is no program {other}"))),
    };
    register(builder).start().await?.run_until_signal().await
}
