//! Requests to the directory.

use std::sync::Arc;

use bytes::Bytes;
use rand::RngExt;
use tumen_core::names::children::placement::PlacementStrategy;
use tumen_core::names::children::specification::{RestartLimit, Specification};
use tumen_core::names::registry::claim::ActorAddress;
use tumen_core::supervision::Restart;

use super::network::Message;
use super::{World, kind, name};

impl World {
    pub(super) fn send_client_request(&mut self) {
        let asked = self.rng.random_range(0..5);
        let child = name(asked);
        let plain = name(100 + asked);
        match self.rng.random_range(0..10) {
            0..5 => {
                let restart = [Restart::Permanent, Restart::Transient, Restart::Temporary][asked % 3];
                let all = [
                    PlacementStrategy::Uniform,
                    PlacementStrategy::LeastLoaded,
                    PlacementStrategy::Random,
                    PlacementStrategy::UniformActive,
                ];
                let placing = all[asked % 4].clone();
                let mut spec = Specification::new(kind(), Bytes::new(), restart);
                spec.limit = RestartLimit::of(Some(1_000), None);
                let spec = Arc::new(spec.placed(Default::default(), placing).unwrap());
                if let Ok(Some(change)) = self.working.validate_start(&child, &spec, &Bytes::new()) {
                    self.append(change);
                    self.wanted.insert(child, spec);
                }
            }
            5 => {
                if let Ok(Some(change)) = self.working.validate_terminate(&child) {
                    self.append(change);
                }
            }
            6 => {
                if let Some(change) = self.working.validate_move(&child) {
                    self.append(change);
                }
            }
            _ => {
                let at = self.pick();
                let node = &mut self.nodes[at];
                if node.leased && !node.frozen && !node.held.contains_key(&plain) {
                    node.actors += 1;
                    let holder = ActorAddress { node: node.id.clone(), actor: node.actors };
                    self.network.push(Message::Claim(holder, plain));
                }
            }
        }
    }
}
