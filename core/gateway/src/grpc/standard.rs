//! The standard services for health and reflection.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tonic::codegen::{BoxFuture, Service as _};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_reflection::pb::{v1, v1alpha};
use tonic_reflection::server::Builder;

use super::methods::SERVICES;
use super::pb::DESCRIPTORS;
use super::wire::SMALL_BYTES_MAX;
use crate::Store;

/// How long the result of a probe is reused. So clients without credentials cannot load the cluster.
pub const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The last probe. A node is serving if it can get a timestamp.
pub struct Health {
    store: Store,
    last: Arc<Mutex<Option<(Instant, ServingStatus)>>>,
}

impl Health {
    pub fn new(store: Store) -> Self {
        Self { store, last: Arc::default() }
    }

    pub async fn of(&self, service: &str) -> ServingStatus {
        if !SERVICES.contains(&service) {
            return ServingStatus::ServiceUnknown;
        }
        let (store, mut last) = (self.store.clone(), self.last.clone().lock_owned().await);
        if let Some((_, status)) = last.filter(|(time, _)| time.elapsed() < HEALTH_INTERVAL) {
            return status;
        }
        // The probe has its own task, so that it outlasts the deadline of its caller.
        let probe = tokio::task::spawn_local(async move {
            let status = match timeout(PROBE_TIMEOUT, store.timestamp()).await {
                Ok(Ok(_)) => ServingStatus::Serving,
                _ => ServingStatus::NotServing,
            };
            *last = Some((Instant::now(), status));
            status
        });
        probe.await.unwrap_or(ServingStatus::NotServing)
    }
}

type Answer = BoxFuture<hyper::Response<tonic::body::Body>, Infallible>;

/// Answers a request for reflection. The flag selects `v1alpha`.
pub type Reflection = Box<dyn Fn(hyper::Request<Incoming>, bool) -> Answer>;

pub fn reflection() -> Reflection {
    let sets = [
        DESCRIPTORS,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
        v1::FILE_DESCRIPTOR_SET,
        v1alpha::FILE_DESCRIPTOR_SET,
    ];
    let builder = || {
        let empty = Builder::configure().include_reflection_service(false);
        sets.into_iter().fold(empty, Builder::register_encoded_file_descriptor_set)
    };
    let valid = "the descriptors are compiled in";
    let stable = builder().build_v1().expect(valid).max_decoding_message_size(SMALL_BYTES_MAX);
    let alpha = builder().build_v1alpha().expect(valid).max_decoding_message_size(SMALL_BYTES_MAX);
    Box::new(
        move |request, is_alpha| {
            if is_alpha { alpha.clone().call(request) } else { stable.clone().call(request) }
        },
    )
}
