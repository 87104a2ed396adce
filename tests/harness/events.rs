//! The events that nodes report on `GET /events`.

use std::io::{BufRead, BufReader};
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};

use serde_json::Value as Json;
use sse_core::{SseDecoder, SseEvent};

use super::{Cluster, PATIENCE, wait_until};

/// Returns the id and the data of the next server-sent event. The id is empty if this event has none.
/// `None`: the stream has ended or failed.
pub fn read_event(reader: &mut impl BufRead) -> Option<(String, Json)> {
    let mut decoder = SseDecoder::with_limit(NonZeroUsize::MAX);
    loop {
        let mut bytes = reader.fill_buf().ok().filter(|bytes| !bytes.is_empty())?;
        let len = bytes.len();
        let event = decoder.next(&mut bytes);
        let used = len - bytes.len();
        reader.consume(used);

        if let Some(SseEvent::Message(message)) = event.transpose().unwrap() {
            let id = message.last_event_id.as_deref().unwrap_or_default().to_owned();
            return Some((id, serde_json::from_str(&message.data).unwrap()));
        }
    }
}

/// The events of one run of one node, from the first one.
#[derive(Clone)]
pub struct Stream {
    events: Arc<Mutex<Vec<(String, Json)>>>,
}

impl Stream {
    /// Subscribes to the events of a running node.
    pub fn open(cluster: &Cluster, number: usize) -> Self {
        let events: Arc<Mutex<Vec<(String, Json)>>> = Arc::default();
        let into = Arc::clone(&events);
        let node = cluster.node(number).http.clone();
        let opened = wait_until("its events can be read", PATIENCE, || {
            ureq::get(format!("http://{node}/events?from=1")).call().map_err(|err| err.to_string())
        });
        std::thread::spawn(move || {
            let body = opened.into_body().into_with_config().limit(u64::MAX).reader();
            let mut reader = BufReader::new(body);
            while let Some(event) = read_event(&mut reader) {
                into.lock().unwrap().push(event);
            }
        });
        Self { events }
    }

    /// All events received so far.
    pub fn all(&self) -> Vec<Json> {
        self.events.lock().unwrap().iter().map(|(_, event)| event.clone()).collect()
    }

    /// The events received so far with one of these names.
    pub fn of(&self, names: &[&str]) -> Vec<Json> {
        self.all().into_iter().filter(|event| names.contains(&event["event"].as_str().unwrap())).collect()
    }

    /// Checks that the numbers belong to one run, begin at 1 and have no gap.
    ///
    /// # Panics
    /// The check fails.
    pub fn check_numbers(&self) {
        let events = self.events.lock().unwrap();
        let boot = events[0].0.split_once('-').unwrap().0.to_owned();
        for (at, (id, event)) in events.iter().enumerate() {
            assert_eq!(*id, format!("{boot}-{}", at + 1), "{event}");
            assert_ne!(event["event"], "missed");
        }
    }

    /// Changes of the members and the configuration: `came node-1`, `came back node-1`, `lost node-1`, `set key`.
    pub fn story(&self) -> Vec<String> {
        let events = self.of(&["node_up", "node_down", "node_removed", "config_updated"]);
        let line = |event: &Json| {
            let node = event["node"].as_str().unwrap_or_default();
            match event["event"].as_str().unwrap() {
                "node_up" if event["rejoined"].is_object() => format!("came back {node}"),
                "node_up" => format!("came {node}"),
                "node_down" => format!("{} {node}", event["reason"].as_str().unwrap()),
                "node_removed" => format!("removed {node}"),
                _ => format!("set {}", event["key"].as_str().unwrap()),
            }
        };
        events.iter().map(line).collect()
    }
}
