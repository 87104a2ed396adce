//! The reference for the writes: the bare RPC over as many hops, in separate processes.

use crate::bench::processes::{BenchProcess, ProcessError};
use crate::bench::protocol::{BenchCommand, Contestant, Role};

/// The caller and the processes that it calls.
pub(super) struct BareRpc {
    pub(super) caller: BenchProcess,
    _others: Vec<BenchProcess>,
}

impl BareRpc {
    /// Caller and echo, comparable to a write that one replica acknowledges.
    pub(super) fn one_hop() -> Result<Self, ProcessError> {
        let (echo, address) = Self::start_listening(Role::Echo, None)?;
        Self::start_calling(&address, vec![echo])
    }

    /// Caller, relay and two echoes, the first of which counts. This is comparable to a write that two of three replicas
    /// acknowledge.
    pub(super) fn two_hops() -> Result<Self, ProcessError> {
        let (first, one) = Self::start_listening(Role::Echo, None)?;
        let (second, other) = Self::start_listening(Role::Echo, None)?;
        let (relay, address) = Self::start_listening(Role::Relay, Some(&format!("{one},{other}")))?;
        Self::start_calling(&address, vec![first, second, relay])
    }

    fn start_listening(part: Role, to: Option<&str>) -> Result<(BenchProcess, String), ProcessError> {
        let mut peer = BenchProcess::start(Contestant::Raw, part, super::THREADS, to)?;
        let address = peer.read_result()?;
        Ok((peer, address))
    }

    fn start_calling(address: &str, others: Vec<BenchProcess>) -> Result<Self, ProcessError> {
        let mut caller = BenchProcess::start(Contestant::Raw, Role::Caller, super::THREADS, Some(address))?;
        let _: String = caller.read_result()?;
        caller.execute::<()>(&BenchCommand::Connect)?;
        Ok(Self { caller, _others: others })
    }
}
