//! An application that keeps a value in each place that tumen has for one. Handlers get only the value's index, so that no call
//! changes the value on its way.

use std::time::Duration;

/// After this time, stored messages and schedules deliver their values.
pub(super) const DELAY: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum Place {
    EntityState,
    Item,
    Event,
    SentMessage,
    Schedule,
    EffectParameter,
    Argument,
    Save,
    WorkerChange,
    WorkerState,
    Configuration,
    Metadata,
    Retained,
    Presence,
}

impl Place {
    pub(super) const ALL: [Self; 14] = [
        Self::EntityState,
        Self::Item,
        Self::Event,
        Self::SentMessage,
        Self::Schedule,
        Self::EffectParameter,
        Self::Argument,
        Self::Save,
        Self::WorkerChange,
        Self::WorkerState,
        Self::Configuration,
        Self::Metadata,
        Self::Retained,
        Self::Presence,
    ];

    pub(super) const fn is_json(self) -> bool {
        matches!(self, Self::Configuration | Self::Metadata)
    }

    pub(super) const fn is_durable(self) -> bool {
        !matches!(self, Self::Retained | Self::Presence)
    }

    pub(super) const fn is_worker(self) -> bool {
        matches!(self, Self::WorkerChange | Self::WorkerState)
    }
}

/// Defines the application for one type of value, with the functions `setup`, `write` and `read`.
macro_rules! application {
    ($module:ident, $value:ident, $values:expr) => {
        #[allow(dead_code, reason = "one version only reads")]
        mod $module {
            use std::collections::BTreeMap;
            use std::time::Duration;

            use futures_util::StreamExt;
            use tokio::time::timeout;
            use tumen::collections::List;
            use tumen::prelude::*;
            use tumen::{EffectContext, TopicEvent, Watched};

            use super::places::{DELAY, Place};
            use super::$value;

            fn value(index: usize) -> $value {
                $values.swap_remove(index)
            }

            fn shown(value: Option<$value>) -> Option<String> {
                value.map(|value| format!("{value:?}"))
            }

            #[derive(Default, Serialize, Deserialize)]
            struct Shelf {
                value: Option<$value>,
                items: List<$value>,
            }

            #[tumen::entity("shelf")]
            impl Shelf {
                type Event = $value;

                fn put(&mut self, cx: &mut EntityContext<Self>, place: Place, index: usize) -> Result<()> {
                    match place {
                        Place::Item => self.items.push(&value(index)),
                        Place::Event => cx.emit(&value(index)),
                        Place::Schedule => cx.schedule_once("later", DELAY).take(value(index)),
                        Place::EffectParameter => cx.effect().echo(value(index)),
                        _ => {
                            self.value = Some(value(index));
                            Ok(())
                        }
                    }
                }

                fn take(&mut self, value: $value) {
                    self.value = Some(value);
                }

                #[effect(then = echoed)]
                async fn echo(_cx: &EffectContext, value: $value) -> Result<$value> {
                    Ok(value)
                }

                fn echoed(&mut self, result: Result<$value>) {
                    self.value = result.ok();
                }

                async fn show(&self) -> Result<Option<String>> {
                    Ok(shown(self.items.get(0).await?.or(self.value.clone())))
                }
            }

            struct Holder(Option<$value>);

            #[tumen::child("holder")]
            impl Holder {
                fn start(value: Option<$value>) -> Self {
                    Self(value)
                }

                async fn save(&mut self, cx: &mut ChildContext<Self>, index: usize) -> Result<()> {
                    cx.save(&value(index)).await
                }

                fn show(&mut self, cx: &mut ChildContext<Self>) -> Result<Option<String>> {
                    Ok(shown(cx.saved()?.or(self.0.clone())))
                }
            }

            #[derive(Serialize, Deserialize)]
            enum Put {
                Value(String, $value),
                Index(String, usize),
            }

            #[derive(Default, Serialize, Deserialize)]
            struct Table(BTreeMap<String, $value>);

            #[tumen::worker("table", replicated)]
            impl Table {
                fn put(
                    &mut self,
                    cx: &mut Context<Self>,
                    key: String,
                    index: usize,
                    is_built: bool,
                ) -> Result<()> {
                    cx.commit(
                        self,
                        if is_built { Put::Index(key, index) } else { Put::Value(key, value(index)) },
                    )
                }

                fn show(&self, key: String) -> Option<String> {
                    shown(self.0.get(&key).cloned())
                }

                fn apply(&mut self, change: Put) {
                    match change {
                        Put::Value(key, value) => self.0.insert(key, value),
                        Put::Index(key, index) => self.0.insert(key, value(index)),
                    };
                }
            }

            impl tumen::worker::Backup for Table {
                fn parts(&self, _: &[u8]) -> impl Iterator<Item = (Vec<u8>, Put)> {
                    self.0
                        .iter()
                        .map(|(key, value)| (key.clone().into(), Put::Value(key.clone(), value.clone())))
                }
            }

            pub(super) fn setup(node: tumen::Builder) -> tumen::Builder {
                node.register::<Shelf>().register::<Holder>().replicated::<Table>(|table| table.backs_up())
            }

            pub(super) async fn write(node: &Node, place: Place, index: usize) -> Result<()> {
                let key = format!("{place:?}-{index}");
                let shelf = node.entity::<Shelf>(&key);
                match place {
                    Place::SentMessage => shelf.send_after(DELAY, Shelf::MESSAGES.take(value(index))).await,
                    Place::Argument => node.spawn_child::<Holder>(&key, Some(value(index))).await.map(drop),
                    Place::Save => node.spawn_child::<Holder>(&key, None).await?.save(index).await,
                    Place::WorkerChange | Place::WorkerState => {
                        node.worker::<Table>(&key).put(key.clone(), index, place == Place::WorkerState).await
                    }
                    Place::Configuration => node.cluster_config().set(&key, value(index)).await.map(drop),
                    Place::Metadata => node.put_meta(&key, &value(index)).await.map(drop),
                    Place::Retained => node.topic(&key)?.publish_retained(&value(index)).await.map(drop),
                    Place::Presence => node.presence(&key)?.track("me", value(index)).map(std::mem::forget),
                    _ => shelf.put(place, index).await,
                }
            }

            pub(super) async fn read(node: &Node, place: Place, index: usize) -> Result<Option<String>> {
                let key = format!("{place:?}-{index}");
                let shelf = node.entity::<Shelf>(&key);
                let soon = Duration::from_millis(200);
                match place {
                    Place::Event => {
                        match timeout(soon, shelf.watch(tumen::entity::EventId::START).next()).await {
                            Ok(Some(Ok(Watched::Event { event, .. }))) => Ok(shown(Some(event))),
                            Ok(Some(Err(error))) => Err(error),
                            _ => Ok(None),
                        }
                    }
                    Place::Argument | Place::Save => match node.child::<Holder>(&key).show().await {
                        Err(error) if error.code() == "not_found" => Ok(None),
                        shown => shown,
                    },
                    Place::WorkerChange | Place::WorkerState => {
                        node.worker::<Table>(&key).show(key.clone()).await
                    }
                    Place::Configuration => node.cluster_config().get(&key).map(shown),
                    Place::Metadata => node.get_meta(&key).map(shown),
                    Place::Retained => match timeout(soon, node.topic(&key)?.subscribe().next()).await {
                        Ok(Some(TopicEvent::Said { value, .. })) => Ok(shown(Some(value))),
                        _ => Ok(None),
                    },
                    Place::Presence => {
                        Ok(node.presence(&key)?.list().pop().and_then(|entry| shown(entry.value)))
                    }
                    _ => shelf.show().await,
                }
            }
        }
    };
}

pub(super) use application;
