//! Named objects in a directory or an S3-compatible bucket. An object appears whole or not at all.

use std::cell::Cell;
use std::os::unix::fs::DirBuilderExt as _;
use std::time::{Duration, Instant};

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ClientConfigKey, ObjectStore, ObjectStoreExt as _, PutPayload, RetryConfig};
use tokio::runtime::Runtime;

use crate::migrate::progress;

/// The pause between two attempts doubles within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// One attempt may take this long, which lets the largest object through at 100 KB/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) struct Store {
    objects: Box<dyn ObjectStore>,
    prefix: Path,
    runtime: Runtime,
    /// A request is repeated for this long after its first failure.
    retry_time: Duration,
    is_unavailable: Cell<bool>,
    /// As the user has named it.
    pub location: String,
}

fn open_bucket(bucket: &str, endpoint: Option<&str>) -> Result<Box<dyn ObjectStore>, String> {
    // Only the first call in a process installs it.
    let _ = std::sync::Arc::unwrap_or_clone(pinion_protocol::tls::provider()).install_default();
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let endpoint = endpoint
        .map(str::to_owned)
        .or_else(|| variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL")));
    let sources = [
        "AWS_ACCESS_KEY_ID",
        "AWS_WEB_IDENTITY_TOKEN_FILE",
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    ];
    // Without credentials, the library asks the metadata service of an EC2 instance.
    let may_ask_instance = endpoint.is_none()
        && variable("AWS_EC2_METADATA_DISABLED").is_none_or(|value| !value.eq_ignore_ascii_case("true"));
    if !may_ask_instance && sources.into_iter().all(|name| variable(name).is_none()) {
        return Err("there are no credentials. Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned());
    }
    let timeout = format!("{}s", REQUEST_TIMEOUT.as_secs());
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), timeout)
        .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
    if builder.get_config_value(&AmazonS3ConfigKey::Checksum).is_none()
        && variable("AWS_REQUEST_CHECKSUM_CALCULATION")
            .is_none_or(|value| !value.eq_ignore_ascii_case("when_required"))
    {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    if let Some(endpoint) = endpoint {
        if !["http://", "https://"].iter().any(|scheme| endpoint.starts_with(scheme))
            || reqwest::Url::parse(&endpoint).is_err()
        {
            return Err("the endpoint must be a URL, such as https://s3.example.com:9000".to_owned());
        }
        // Otherwise the client fails on a system without CA certificates. Other credentials may come over TLS.
        if endpoint.starts_with("http://") && variable("AWS_ACCESS_KEY_ID").is_some() {
            builder =
                builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::NoSystemCertificates), "true");
        }
        builder = builder
            .with_allow_http(endpoint.starts_with("http://"))
            .with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    Ok(Box::new(builder.build().map_err(|error| error.to_string())?))
}

fn open_directory(path: &str, creates: bool) -> Result<Box<dyn ObjectStore>, String> {
    let path = std::path::Path::new(path);
    if creates && !path.exists() {
        let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
        made.and_then(|()| std::fs::File::open(path.join(".."))?.sync_all())
            .map_err(|error| error.to_string())?;
    }
    if !path.is_dir() {
        return Err("it is not a directory. Name a directory, or s3://BUCKET/PREFIX".to_owned());
    }
    let directory = LocalFileSystem::new_with_prefix(path).map_err(|error| error.to_string())?;
    Ok(Box::new(directory.with_fsync(true).with_automatic_cleanup(true)))
}

/// Whether a request may succeed later. The library reveals the status of a response only as text.
fn is_temporary(error: &(dyn std::error::Error + 'static)) -> bool {
    let text = error.to_string();
    if let Some((_, response)) = text.split_once("status code: ") {
        return matches!(response.get(..3).map(str::parse), Some(Ok(408 | 429 | 500 | 502..600_u16)))
            || response.contains("<Code>RequestTimeout</Code>");
    }
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes.any(|cause| {
        cause.downcast_ref::<HttpError>().is_some_and(|it| it.kind() != HttpErrorKind::InvalidRequest)
    })
}

/// Other errors of a directory count as damage.
fn is_denied(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes.any(|cause| {
        cause.downcast_ref().map(std::io::Error::kind) == Some(std::io::ErrorKind::PermissionDenied)
    })
}

impl Store {
    pub fn open(
        location: &str,
        endpoint: Option<&str>,
        retry_time: Duration,
        creates: bool,
    ) -> Result<Self, String> {
        let failed = |why: String| format!("cannot open {location}: {why}");
        let (objects, prefix) = match location.split_once("://") {
            None => (open_directory(location, creates).map_err(failed)?, ""),
            Some(("s3", rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
                if bucket.is_empty() || !bucket.bytes().all(is_plain) {
                    // The text may contain a secret.
                    return Err("expected s3://BUCKET/PREFIX. Pass the host with --s3-endpoint, and credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned());
                }
                (open_bucket(bucket, endpoint).map_err(failed)?, prefix)
            }
            Some((scheme, _)) => {
                return Err(format!("{scheme}:// is not supported. Name a directory, or s3://BUCKET/PREFIX"));
            }
        };
        let prefix = Path::parse(prefix).map_err(|error| failed(error.to_string()))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| failed(error.to_string()))?;
        Ok(Self {
            objects,
            prefix,
            runtime,
            retry_time,
            is_unavailable: Cell::new(false),
            location: location.trim_end_matches('/').to_owned(),
        })
    }

    /// Sends a request, and repeats it after temporary failures. All requests are idempotent.
    fn request<T>(&self, send: impl AsyncFn() -> object_store::Result<T>) -> object_store::Result<T> {
        let (mut failed_at, mut pause) = (None, PAUSE_MIN);
        loop {
            let result = self.runtime.block_on(send());
            let failure =
                result.as_ref().err().filter(|error| !matches!(error, object_store::Error::NotFound { .. }));
            self.is_unavailable
                .set(failure.is_some_and(|error| self.location.starts_with("s3://") || is_denied(error)));
            let Some(error) = failure.filter(|error| is_temporary(*error)) else { return result };
            if failed_at.get_or_insert_with(Instant::now).elapsed() >= self.retry_time {
                return result;
            }
            if pause == PAUSE_MIN {
                progress(format!("retrying for {} seconds: {error}", self.retry_time.as_secs()));
            }
            std::thread::sleep(pause);
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    /// Whether the destination has failed or refused the last request. That says nothing about its objects.
    pub fn is_unavailable(&self) -> bool {
        self.is_unavailable.get()
    }

    fn path(&self, name: &str) -> Path {
        name.split('/').fold(self.prefix.clone(), Path::join)
    }

    /// The full name of an object, for messages.
    pub fn describe(&self, name: &str) -> String {
        format!("{}/{name}", self.location)
    }

    /// Stores an object durably.
    pub fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), String> {
        let payload = PutPayload::from(bytes);
        let stored = self.request(async || self.objects.put(&self.path(name), payload.clone()).await);
        stored.map(drop).map_err(|error| format!("cannot write {}: {error}", self.describe(name)))
    }

    pub fn get(&self, name: &str, bytes_max: usize) -> Result<Vec<u8>, String> {
        let (path, shown) = (self.path(name), self.describe(name));
        let failed = |error| match error {
            object_store::Error::NotFound { .. } => format!("{shown} is missing"),
            error => format!("cannot read {shown}: {error}"),
        };
        let bytes = self.request(async || {
            let object = self.objects.get(&path).await?;
            if object.meta.size > bytes_max as u64 { Ok(None) } else { object.bytes().await.map(Some) }
        });
        let too_long = || format!("{shown} is damaged at offset {bytes_max}: no backup file is that long");
        bytes.map_err(failed)?.map(Vec::from).ok_or_else(too_long)
    }

    /// The names of the objects and folders in a folder, in order.
    pub fn list(&self, folder: &str) -> Result<Vec<String>, String> {
        let listed = self.request(async || self.objects.list_with_delimiter(Some(&self.path(folder))).await);
        let listed = listed.map_err(|error| format!("cannot list {}: {error}", self.describe(folder)))?;
        let paths = listed.objects.iter().map(|object| &object.location).chain(&listed.common_prefixes);
        let mut names: Vec<String> = paths.filter_map(|path| path.filename().map(str::to_owned)).collect();
        names.sort();
        Ok(names)
    }

    /// Deletes an object, if it exists.
    pub fn delete(&self, name: &str) -> Result<(), String> {
        match self.request(async || self.objects.delete(&self.path(name)).await) {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(format!("cannot delete {}: {error}", self.describe(name))),
        }
    }
}
