//! Named objects in a directory or an S3-compatible bucket. An object appears whole or not at all.

use std::os::unix::fs::DirBuilderExt as _;
use std::time::Duration;

use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _, RetryConfig};
use tokio::runtime::Runtime;

/// A request to a bucket is repeated for this long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// One attempt may take this long, which lets the largest object through at 100 KB/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) struct Store {
    objects: Box<dyn ObjectStore>,
    prefix: Path,
    runtime: Runtime,
    /// As the user has named it.
    pub location: String,
}

fn open_bucket(bucket: &str, endpoint: Option<&str>) -> Result<Box<dyn ObjectStore>, String> {
    // Only the first call in a process installs it.
    let _ = std::sync::Arc::unwrap_or_clone(pinion_core::host::tls::provider()).install_default();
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
        .with_config(
            object_store::aws::AmazonS3ConfigKey::Client(object_store::ClientConfigKey::Timeout),
            timeout,
        )
        .with_retry(RetryConfig { retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() });
    if let Some(endpoint) = endpoint {
        if !["http://", "https://"].iter().any(|scheme| endpoint.starts_with(scheme))
            || reqwest::Url::parse(&endpoint).is_err()
        {
            return Err("the endpoint must be a URL, such as https://s3.example.com:9000".to_owned());
        }
        builder = builder
            .with_allow_http(endpoint.starts_with("http://"))
            .with_config(object_store::aws::AmazonS3ConfigKey::S3Endpoint, endpoint);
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

impl Store {
    pub fn open(location: &str, endpoint: Option<&str>, creates: bool) -> Result<Self, String> {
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
        Ok(Self { objects, prefix, runtime, location: location.trim_end_matches('/').to_owned() })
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
        let stored = self.runtime.block_on(self.objects.put(&self.path(name), bytes.into()));
        stored.map(drop).map_err(|error| format!("cannot write {}: {error}", self.describe(name)))
    }

    pub fn get(&self, name: &str, bytes_max: usize) -> Result<Vec<u8>, String> {
        let (path, shown) = (self.path(name), self.describe(name));
        let failed = |error| match error {
            object_store::Error::NotFound { .. } => format!("{shown} is missing"),
            error => format!("cannot read {shown}: {error}"),
        };
        self.runtime.block_on(async {
            let object = self.objects.get(&path).await.map_err(failed)?;
            if object.meta.size > bytes_max as u64 {
                return Err(format!("{shown} is damaged at offset {bytes_max}: no backup file is that long"));
            }
            object.bytes().await.map(Vec::from).map_err(failed)
        })
    }

    /// The names of the objects and folders in a folder, in order.
    pub fn list(&self, folder: &str) -> Result<Vec<String>, String> {
        let listed = self.runtime.block_on(self.objects.list_with_delimiter(Some(&self.path(folder))));
        let listed = listed.map_err(|error| format!("cannot list {}: {error}", self.describe(folder)))?;
        let paths = listed.objects.iter().map(|object| &object.location).chain(&listed.common_prefixes);
        let mut names: Vec<String> = paths.filter_map(|path| path.filename().map(str::to_owned)).collect();
        names.sort();
        Ok(names)
    }

    /// Deletes an object, if it exists.
    pub fn delete(&self, name: &str) -> Result<(), String> {
        match self.runtime.block_on(self.objects.delete(&self.path(name))) {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(format!("cannot delete {}: {error}", self.describe(name))),
        }
    }
}
