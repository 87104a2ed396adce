//! A program for each place that stores or sends a value, in three versions: the first, the edited and the repaired one.

use futures_util::future::LocalBoxFuture;
use tumen::prelude::*;
use tumen::{Builder, Node};

use super::data::Numbers;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    State,
    Item,
    Worker,
    Event,
    Parameter,
    SentMessage,
    Effect,
    Start,
    Saved,
}

#[derive(Clone, Copy)]
pub(super) enum Step {
    /// Writes a new value with this number in each field, and returns it.
    Write(u64),
    /// Changes another field of the value.
    Touch,
    /// Returns the value as it was read. `None`: it hasn't arrived yet.
    Read,
}

type Running = LocalBoxFuture<'static, Result<Option<Numbers>>>;

pub(super) struct Version {
    pub(super) register: fn(Place, Builder) -> Builder,
    pub(super) run: fn(Place, Node, String, Step) -> Running,
}

pub(super) const VERSIONS: [Version; 3] = [first::VERSION, edited::VERSION, repaired::VERSION];

macro_rules! version {
    ($module:ident, $number:literal) => {
        mod $module {
            use std::collections::BTreeMap;

            use futures_util::StreamExt;
            use tumen::collections::List;
            use tumen::entity::EventId;

            use super::*;

            type Data = crate::edits::data::Data<$number>;

            pub(super) const VERSION: Version =
                Version { register, run: |place, node, key, step| Box::pin(run(place, node, key, step)) };

            #[derive(Default, Serialize, Deserialize)]
            struct State(Data);

            #[tumen::entity("state")]
            impl State {
                fn write(&mut self, number: u64) -> Numbers {
                    self.0 = Data::filled(number);
                    self.0.0.clone()
                }

                fn touch(&mut self) {
                    self.0.touch();
                }

                fn read(&self) -> Numbers {
                    self.0.0.clone()
                }
            }

            #[derive(Default, Serialize, Deserialize)]
            struct Items {
                list: List<Data>,
            }

            #[tumen::entity("items")]
            impl Items {
                fn write(&mut self, number: u64) -> Result<Numbers> {
                    self.list.push(&Data::filled(number))?;
                    Ok(Data::filled(number).0)
                }

                async fn touch(&mut self) -> Result<()> {
                    let mut item = self.list.get(0).await?.unwrap();
                    item.touch();
                    self.list.set(0, &item).await
                }

                async fn read(&self) -> Result<Numbers> {
                    Ok(self.list.get(0).await?.unwrap().0)
                }
            }

            #[derive(Default, Serialize, Deserialize)]
            struct Rows(BTreeMap<String, Data>);

            #[derive(Serialize, Deserialize)]
            struct Put {
                key: String,
                row: Data,
            }

            #[tumen::worker("rows", replicated)]
            impl Rows {
                fn apply(&mut self, Put { key, row }: Put) {
                    self.0.insert(key, row);
                }

                fn write(&mut self, cx: &mut Context<Self>, key: String, number: u64) -> Result<Numbers> {
                    cx.commit(self, Put { key, row: Data::filled(number) })?;
                    Ok(Data::filled(number).0)
                }

                fn touch(&mut self, cx: &mut Context<Self>, key: String) -> Result<()> {
                    let mut row = self.0[&key].clone();
                    row.touch();
                    cx.commit(self, Put { key, row })
                }

                fn read(&self, key: String) -> Numbers {
                    self.0[&key].0.clone()
                }
            }

            #[derive(Default, Serialize, Deserialize)]
            struct Events(u8);

            #[tumen::entity("events")]
            impl Events {
                type Event = Data;

                fn write(&mut self, cx: &mut EntityContext<Self>, number: u64) -> Result<Numbers> {
                    cx.emit(&Data::filled(number))?;
                    Ok(Data::filled(number).0)
                }
            }

            /// The fields of the value are the parameters of this message.
            #[derive(Serialize, Deserialize)]
            struct Deliver(Data);

            impl Message for Deliver {
                type Reply = ();

                fn name() -> &'static str {
                    "inbox.deliver"
                }
            }

            #[derive(Default, Serialize, Deserialize)]
            struct Inbox(Option<Numbers>);

            #[tumen::entity("inbox")]
            impl Inbox {
                fn read(&self) -> Option<Numbers> {
                    self.0.clone()
                }
            }

            impl EntityHandler<Deliver> for Inbox {
                async fn handle(
                    &mut self,
                    Deliver(data): Deliver,
                    _: &mut EntityContext<Self>,
                ) -> Result<()> {
                    self.0 = Some(data.0);
                    Ok(())
                }
            }

            #[derive(Default, Serialize, Deserialize)]
            struct Effects(Option<Numbers>);

            #[tumen::entity("effects")]
            impl Effects {
                fn write(&mut self, cx: &mut EntityContext<Self>, number: u64) -> Result<Numbers> {
                    cx.effect().act(Data::filled(number))?;
                    Ok(Data::filled(number).0)
                }

                /// It takes so long that another version runs it again.
                #[effect(then = acted)]
                async fn act(data: Data) -> Result<Numbers> {
                    tokio::time::sleep(crate::SECOND * 5).await;
                    Ok(data.0)
                }

                fn acted(&mut self, result: Result<Numbers>) {
                    self.0 = result.ok();
                }

                fn read(&self) -> Option<Numbers> {
                    self.0.clone()
                }
            }

            struct Started(Data);

            #[tumen::child("started")]
            impl Started {
                fn start(data: Data) -> Self {
                    Self(data)
                }

                fn read(&self) -> Numbers {
                    self.0.0.clone()
                }
            }

            #[derive(Default)]
            struct Saver;

            #[tumen::child("saver")]
            impl Saver {
                async fn write(&mut self, cx: &mut ChildContext<Self>, number: u64) -> Result<Numbers> {
                    cx.save(&Data::filled(number)).await?;
                    Ok(Data::filled(number).0)
                }

                async fn touch(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
                    let mut data: Data = cx.saved()?.unwrap();
                    data.touch();
                    cx.save(&data).await
                }

                fn read(&mut self, cx: &mut ChildContext<Self>) -> Result<Numbers> {
                    Ok(cx.saved::<Data>()?.unwrap().0)
                }
            }

            fn register(place: Place, node: Builder) -> Builder {
                match place {
                    Place::State => node.register::<State>(),
                    Place::Item => node.register::<Items>(),
                    Place::Worker => node.register::<Rows>(),
                    Place::Event => node.register::<Events>(),
                    Place::Parameter | Place::SentMessage => node.entity::<Inbox>(|e| e.handles::<Deliver>()),
                    Place::Effect => node.register::<Effects>(),
                    Place::Start => node.register::<Started>(),
                    Place::Saved => node.register::<Saver>(),
                }
            }

            async fn run(place: Place, node: Node, key: String, step: Step) -> Result<Option<Numbers>> {
                match step {
                    Step::Write(number) => write(place, &node, key, number).await.map(Some),
                    Step::Touch => touch(place, &node, key).await.map(|()| None),
                    Step::Read => read(place, &node, key).await,
                }
            }

            async fn write(place: Place, node: &Node, key: String, number: u64) -> Result<Numbers> {
                let data = Data::filled(number);
                let sent = data.0.clone();
                match place {
                    Place::State => node.entity::<State>(key).write(number).await,
                    Place::Item => node.entity::<Items>(key).write(number).await,
                    Place::Worker => node.worker::<Rows>("rows").write(key, number).await,
                    Place::Event => node.entity::<Events>(key).write(number).await,
                    Place::Parameter => node.entity::<Inbox>(key).call(Deliver(data)).await.map(|()| sent),
                    Place::SentMessage => node.entity::<Inbox>(key).send(Deliver(data)).await.map(|()| sent),
                    Place::Effect => node.entity::<Effects>(key).write(number).await,
                    Place::Start => node.spawn_child::<Started>(&key, data).await.map(|_| sent),
                    Place::Saved => node.spawn_child::<Saver>(&key, ()).await?.write(number).await,
                }
            }

            async fn touch(place: Place, node: &Node, key: String) -> Result<()> {
                match place {
                    Place::State => node.entity::<State>(key).touch().await,
                    Place::Item => node.entity::<Items>(key).touch().await,
                    Place::Worker => node.worker::<Rows>("rows").touch(key).await,
                    Place::Saved => node.child::<Saver>(&key).touch().await,
                    _ => Ok(()),
                }
            }

            async fn read(place: Place, node: &Node, key: String) -> Result<Option<Numbers>> {
                match place {
                    Place::State => node.entity::<State>(key).read().await.map(Some),
                    Place::Item => node.entity::<Items>(key).read().await.map(Some),
                    Place::Worker => node.worker::<Rows>("rows").read(key).await.map(Some),
                    Place::Event => {
                        match node.entity::<Events>(key).watch(EventId::START).next().await.unwrap()? {
                            tumen::Watched::Event { event, .. } => Ok(Some(event.0)),
                            _ => Ok(None),
                        }
                    }
                    Place::Parameter | Place::SentMessage => node.entity::<Inbox>(key).read().await,
                    Place::Effect => node.entity::<Effects>(key).read().await,
                    Place::Start => node.child::<Started>(&key).read().await.map(Some),
                    Place::Saved => node.child::<Saver>(&key).read().await.map(Some),
                }
            }
        }
    };
}

version!(first, 0);
version!(edited, 1);
version!(repaired, 2);
