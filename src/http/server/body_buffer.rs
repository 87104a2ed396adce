//! The memory of a request body, reserved as its bytes arrive.
//!
//! No body waits for memory. One that finds none fails and frees its own, so bodies that are partly received never block each
//! other.

use std::sync::Arc;

use axum::http::StatusCode;
use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::http::requests::error_response::ErrorResponse;

/// Number of bytes that one permit stands for.
const PERMIT_LEN: usize = 1 << 10;

pub(crate) struct BodyBuffer {
    bytes: Vec<u8>,
    /// Covers the capacity of `bytes`.
    permit: OwnedSemaphorePermit,
    /// The capacity grows beyond this length only as far as the bytes need it.
    expected_len_max: usize,
}

impl BodyBuffer {
    /// Creates the buffer of a body with at most `len_max` bytes. If there is currently no capacity for the declared
    /// length, the request is rejected before the client sends the body.
    pub(crate) fn new(
        memory: &Arc<Semaphore>,
        declared_len: Option<usize>,
        len_max: usize,
    ) -> Result<Self, ErrorResponse> {
        if declared_len.is_some_and(|len| len.div_ceil(PERMIT_LEN) > memory.available_permits()) {
            return Err(overloaded());
        }
        let expected_len_max = declared_len.unwrap_or(len_max);
        Ok(Self { bytes: Vec::new(), permit: reserve(memory, 0)?, expected_len_max })
    }

    pub(crate) const fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn push(&mut self, chunk: &[u8]) -> Result<(), ErrorResponse> {
        let len = self.bytes.len() + chunk.len();
        let capacity = self.bytes.capacity();
        if len > capacity {
            // Growth by a quarter copies each byte a few times, and reserves little that is never used.
            let capacity = (capacity + capacity / 4).min(self.expected_len_max).max(len);
            let missing = capacity.div_ceil(PERMIT_LEN).saturating_sub(self.permit.num_permits());
            let permit = reserve(self.permit.semaphore(), missing)?;
            self.permit.merge(permit);
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        self.bytes.extend_from_slice(chunk);
        Ok(())
    }

    /// Returns the body, and the permit that reserves its memory until it is dropped.
    pub(crate) fn finish(self) -> (Bytes, OwnedSemaphorePermit) {
        (self.bytes.into(), self.permit)
    }
}

fn reserve(memory: &Arc<Semaphore>, permits: usize) -> Result<OwnedSemaphorePermit, ErrorResponse> {
    let permits = u32::try_from(permits).map_err(|_| overloaded())?;
    Arc::clone(memory).try_acquire_many_owned(permits).map_err(|_| overloaded())
}

fn overloaded() -> ErrorResponse {
    let message = "too many large requests are in progress; retry later";
    ErrorResponse::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", message)
}
