//! The surroundings of a node in a test cluster: a simulated network, virtual time, and a simulated disk or none.

use tumen_actors::clock::Clock;
use tumen_actors::node::{Settings, TransportFactory};
use tumen_actors::store::SimulatedDisk;
use tumen_actors::transport::{self, Cookie};
use tumen_core::cluster::membership::loopback::Loopback;
use tumen_lab::network::SimulatedNetwork;

use super::settings::{Addresses, Ports, Surroundings};

pub(crate) struct Simulation {
    pub(crate) network: SimulatedNetwork,
    pub(crate) clock: Clock,
    pub(crate) address: String,
    /// Addresses of the other nodes.
    pub(crate) seeds: Vec<String>,
    /// Number of nodes that bootstrap the cluster together.
    pub(crate) first_nodes: usize,
    pub(crate) disk: SimulatedDisk,
    /// True if the node uses its disk even without a `data_dir`.
    pub(crate) always_uses_disk: bool,
    /// True if the node has a host of its own.
    pub(crate) has_own_host: bool,
}

impl Simulation {
    pub(super) fn into_surroundings(self) -> Surroundings {
        let Self { network, clock, address, seeds, first_nodes, disk, always_uses_disk, has_own_host } = self;
        let connect: TransportFactory = Box::new(move |greet| {
            Box::pin(async move { Ok(network.node(greet, Cookie::none(), transport::Settings::default())) })
        });

        // On one machine a rejected connection proves a crash.
        let loopback = (!has_own_host).then(|| Loopback::new("simulation", "network"));
        let addresses = Addresses { cluster: address, listens_on: loopback, http: None };

        let adapt = move |mut settings: Settings| {
            settings.coordinator.loopback = loopback;
            settings.capacity.measures_system = false;
            let simulated_disk = (always_uses_disk || settings.data_dir.is_some()).then_some(disk);
            let data_dir = None;
            let state_dir = None;
            let discover = None;
            let may_bootstrap = true;
            // A single bootstrapping node then listens first. Otherwise each node that is added to it could bootstrap a cluster of its own.
            let is_findable = !seeds.is_empty();
            let bootstrap_expect = first_nodes;
            Settings {
                clock,
                seeds,
                data_dir,
                simulated_disk,
                state_dir,
                runtime_dir: None,
                discover,
                may_bootstrap,
                is_findable,
                bootstrap_expect,
                ..settings
            }
        };

        Surroundings {
            ports: Ports { addresses, connect, listener: None, http: None },
            adapt: Box::new(adapt),
        }
    }
}
