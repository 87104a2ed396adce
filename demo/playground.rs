//! The faults that the buttons of the demonstration's dashboard cause and heal.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::auditor::Auditor;
use super::fleet::Fleet;
use super::http_client::HttpClient;
use super::load::{LoadGenerator, Workload};
use super::{DemoError, NODES_MAX, millis};

const SABOTAGE: &str = "/children/reporter/reporter/sabotage";

/// A button.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Action {
    Kill,
    Freeze,
    CutOff,
    Drain,
    Heal,
    Add,
    StartLoad,
    StopLoad,
    CrashLoop,
    CrashSingleton,
    HangSingleton,
}

/// The fault that a button has caused on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Fault {
    Killed,
    Frozen,
    CutOff,
    Drained,
}

pub(super) struct Playground {
    fleet: Fleet,
    faults: Vec<Option<Fault>>,
    load: Option<LoadGenerator>,
    auditor: Auditor,
}

impl Playground {
    pub(super) fn new(fleet: Fleet, auditor: Auditor) -> Self {
        Self { faults: vec![None; fleet.nodes().len()], fleet, load: None, auditor }
    }

    /// The results of the audits, and the age of the last one.
    pub(super) fn bank(&self) -> serde_json::Value {
        let mut bank = serde_json::json!(self.auditor.results());
        bank["age_ms"] = millis(self.auditor.age()).into();
        bank
    }

    /// The data from which the page chooses its buttons.
    pub(super) fn state(&self) -> serde_json::Value {
        let nodes = self.fleet.nodes().iter().zip(&self.faults);
        let nodes = nodes
            .map(|(node, fault)| serde_json::json!({ "name": node.name, "http": node.http, "fault": fault }));
        serde_json::json!({ "nodes": nodes.collect::<Vec<_>>(), "has_load": self.load.is_some() })
    }

    /// HTTP addresses of the nodes that can serve. If there is none, those of the isolated nodes.
    pub(super) fn sources(&self) -> Vec<String> {
        let with = |wanted: &[Option<Fault>]| -> Vec<String> {
            let nodes = self.fleet.nodes().iter().zip(&self.faults);
            nodes.filter(|(_, fault)| wanted.contains(fault)).map(|(node, _)| node.http.clone()).collect()
        };
        let serving = with(&[None, Some(Fault::Drained)]);
        if serving.is_empty() { with(&[Some(Fault::CutOff)]) } else { serving }
    }

    /// Carries out a button's action. `name` is its node, if it has one.
    pub(super) fn act(&mut self, action: Action, name: &str) -> Result<(), DemoError> {
        let mut has_load = self.load.is_some();
        let node = self.fleet.nodes().iter().position(|node| node.name == name);
        let node = node.ok_or_else(|| DemoError::Refused(format!("no node is named {name:?}")));
        match action {
            Action::Kill => self.set_fault(node?, Some(Fault::Killed))?,
            Action::Freeze => self.set_fault(node?, Some(Fault::Frozen))?,
            Action::CutOff => self.set_fault(node?, Some(Fault::CutOff))?,
            Action::Drain => self.set_fault(node?, Some(Fault::Drained))?,
            Action::Heal => self.set_fault(node?, None)?,
            Action::Add if self.faults.len() >= NODES_MAX as usize => {
                return Err(DemoError::Refused(format!("the demonstration has at most {NODES_MAX} nodes")));
            }
            Action::Add => {
                let node = self.fleet.add()?;
                self.faults.push(Some(Fault::Killed));
                self.set_fault(node, None)?;
            }
            Action::StartLoad => has_load = true,
            Action::StopLoad => has_load = false,
            Action::CrashLoop => return self.call("/workers/reader/any/poison", ""),
            Action::CrashSingleton => return self.call(SABOTAGE, r#"{"hangs":false}"#),
            Action::HangSingleton => return self.call(SABOTAGE, r#"{"hangs":true}"#),
        }

        // As behind a load balancer, the clients use only nodes that can serve.
        if let Some(former) = self.load.take() {
            former.stop_without_waiting();
        }
        let sources = self.sources();
        self.auditor.use_nodes(sources.clone());
        self.load = (has_load && !sources.is_empty())
            .then(|| LoadGenerator::start(Workload::Transfers, sources))
            .transpose()?;
        Ok(())
    }

    /// Waits only briefly, because the dashboard's other requests wait in the meantime.
    fn call(&self, path: &str, body: &str) -> Result<(), DemoError> {
        let client = HttpClient::with_timeout(Duration::from_secs(1));
        let answered = self.sources().first().and_then(|node| client.order("POST", node, path, body).ok());
        answered.ok_or_else(|| {
            DemoError::Refused("the actor did not answer within 1 s; wait until it runs again".into())
        })
    }

    fn set_fault(&mut self, node: usize, wanted: Option<Fault>) -> Result<(), DemoError> {
        let addresses = &self.fleet.nodes()[node];
        let (fault, begins) = match (self.faults[node], wanted) {
            (None, None) => return Ok(()),
            (None, Some(fault)) => (fault, true),
            (Some(fault), None) => (fault, false),
            (Some(_), Some(_)) => return Err(DemoError::Refused(format!("heal {} first", addresses.name))),
        };

        match fault {
            Fault::Killed if begins => drop(self.fleet.kill(node)),
            Fault::Killed => {
                self.fleet.launch(node)?;
                let client = HttpClient::new();
                let probe = || client.get_json::<serde_json::Value>(&addresses.http, "/health");
                self.fleet.wait_until("the node answers", probe)?;
            }
            Fault::Frozen => self.fleet.freeze(node, begins)?,
            Fault::CutOff => self.fleet.cut_off(node, begins)?,
            Fault::Drained => {
                let path = format!("/nodes/{}/drain", addresses.name);
                let method = if begins { "POST" } else { "DELETE" };
                HttpClient::new()
                    .order(method, &addresses.http, &path, r#"{"wait":false}"#)
                    .map_err(|err| DemoError::Refused(err.to_string()))?;
            }
        }

        self.faults[node] = wanted;
        Ok(())
    }
}
