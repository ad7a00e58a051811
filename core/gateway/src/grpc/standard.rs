//! The standard services for health and reflection.

use std::convert::Infallible;
use std::time::Duration;

use hyper::body::Incoming;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tonic::codegen::{BoxFuture, Service as _};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_reflection::pb::{v1, v1alpha};
use tonic_reflection::server::Builder;

use super::kv::Kv;
use super::methods::SERVICES;
use super::pb::DESCRIPTORS;
use super::wire::SMALL_BYTES_MAX;

/// How long the result of a probe is reused. So clients without credentials cannot load the cluster.
pub const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The last probe. A node is serving if it can get a timestamp.
#[derive(Default)]
pub struct Health(Mutex<Option<(Instant, ServingStatus)>>);

impl Health {
    pub async fn of(&self, service: &str, kv: &Kv) -> ServingStatus {
        if !SERVICES.contains(&service) {
            return ServingStatus::ServiceUnknown;
        }
        let mut last = self.0.lock().await;
        if let Some((_, status)) = last.filter(|(time, _)| time.elapsed() < HEALTH_INTERVAL) {
            return status;
        }
        let status = match timeout(PROBE_TIMEOUT, kv.timestamp()).await {
            Ok(Ok(_)) => ServingStatus::Serving,
            _ => ServingStatus::NotServing,
        };
        *last = Some((Instant::now(), status));
        status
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
