//! Named bytes in S3 or in a directory. `object_store` signs, pages and retries.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use holdfast_os::files;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use tokio::runtime::Runtime;

use crate::error::Error;

/// After this time a failure is reported. The writer goes on trying.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for a large segment on a slow link.
const REQUEST_TIMEOUT: &str = "120s";

/// Where a backup is.
#[derive(Debug, Clone, Default)]
pub struct Location {
    /// `s3://bucket/prefix` or `file:///path`.
    pub url: String,
    /// The S3 server; empty for that of the environment, or Amazon's.
    pub endpoint: String,
    /// Its region; empty for that of the environment.
    pub region: String,
}

/// A store. Creating one sends no request.
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    /// Set for `file://`, where `object_store` syncs nothing.
    dir: Option<PathBuf>,
    runtime: Runtime,
}

fn refused(why: impl std::fmt::Display) -> Error {
    Error::Refused(why.to_string())
}

fn failure(name: &str, error: object_store::Error) -> Error {
    let text = error.to_string().replace(['\r', '\n'], " ");
    match error {
        _ if text.contains("NoSuchBucket") => {
            Error::Unavailable("the bucket does not exist: create it".into())
        }
        object_store::Error::NotFound { .. } => Error::Missing(name.to_owned()),
        object_store::Error::AlreadyExists { .. } => Error::Exists(name.to_owned()),
        _ => {
            let cause =
                std::iter::successors(Some(&error as &dyn std::error::Error), |of| of.source())
                    .last();
            let cause =
                cause.map(ToString::to_string).filter(|cause| !error.to_string().contains(cause));
            Error::Unavailable(format!(
                "the store fails: {text}{}",
                cause.map_or(String::new(), |cause| format!(": {cause}"))
            ))
        }
    }
}

impl Location {
    /// Checks what can be checked without a request.
    ///
    /// # Errors
    /// As [`Store::at`].
    pub fn check(&self) -> Result<(), Error> {
        self.objects().map(drop)
    }

    fn dir(&self) -> Option<PathBuf> {
        self.url.strip_prefix("file://").map(PathBuf::from).filter(|dir| dir.is_absolute())
    }

    fn objects(&self) -> Result<Arc<dyn ObjectStore>, Error> {
        if let Some(dir) = self.dir() {
            let prefix = Path::from_absolute_path(dir).map_err(refused)?;
            return Ok(Arc::new(PrefixStore::new(
                LocalFileSystem::new().with_automatic_cleanup(true),
                prefix,
            )));
        }
        let rest = self.url.strip_prefix("s3://").unwrap_or_default();
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if bucket.is_empty()
            || prefix.contains('?')
            || !bucket.bytes().all(|of| of.is_ascii_alphanumeric() || b"-._".contains(&of))
        {
            // The text is not repeated, because it may hold a password.
            return Err(refused(
                "a backup's URL is s3://bucket/prefix or file:///absolute/path. The address of an S3 server goes \
                 into backup-endpoint, and its keys into AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            ));
        }
        let bucket = self.s3()?.with_bucket_name(bucket).build().map_err(refused)?;
        Ok(Arc::new(PrefixStore::new(bucket, Path::parse(prefix).map_err(refused)?)))
    }

    fn s3(&self) -> Result<AmazonS3Builder, Error> {
        use AmazonS3ConfigKey::{AccessKeyId, Client, Endpoint, Region};
        let mut s3 = AmazonS3Builder::from_env()
            .with_config(Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT);
        for (key, value) in [(Endpoint, &self.endpoint), (Region, &self.region)]
            .into_iter()
            .filter(|of| !of.1.is_empty())
        {
            s3 = s3.with_config(key, value);
        }
        if let Some(endpoint) = s3.get_config_value(&Endpoint) {
            let host = endpoint
                .strip_prefix("http://")
                .or(endpoint.strip_prefix("https://"))
                .unwrap_or_default();
            if host.is_empty()
                || !host.bytes().all(|of| of.is_ascii_alphanumeric() || b"-._:/[]".contains(&of))
            {
                return Err(refused("backup-endpoint is https://host:port or http://host:port"));
            }
            // Otherwise the library would ask Amazon's metadata service for keys.
            let has_role = std::env::var_os("AWS_WEB_IDENTITY_TOKEN_FILE").is_some()
                || host.contains(".amazonaws.com");
            if s3.get_config_value(&AccessKeyId).is_none() && !has_role {
                return Err(refused(format!(
                    "{endpoint} needs keys: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
                )));
            }
            s3 = s3.with_allow_http(endpoint.starts_with("http://"));
        }
        Ok(s3.with_retry(RetryConfig { retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() }))
    }
}

impl Store {
    /// The store at a location.
    ///
    /// # Errors
    /// If the location is malformed, or lacks credentials.
    pub fn at(location: &Location) -> Result<Self, Error> {
        Self::new(location.objects()?, location.dir())
    }

    /// A store in memory with these objects, for fuzzing.
    ///
    /// # Errors
    /// If its thread cannot be started.
    pub fn holding(objects: impl IntoIterator<Item = (String, Bytes)>) -> Result<Self, Error> {
        let store = Self::new(Arc::new(InMemory::new()), None)?;
        objects
            .into_iter()
            .try_for_each(|(name, bytes)| store.put(&name, bytes, PutMode::Overwrite))?;
        Ok(store)
    }

    fn new(objects: Arc<dyn ObjectStore>, dir: Option<PathBuf>) -> Result<Self, Error> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("backup-io")
            .enable_all()
            .build()?;
        Ok(Self { objects, dir, runtime })
    }

    pub(crate) fn put(&self, name: &str, bytes: Bytes, mode: PutMode) -> Result<(), Error> {
        let path = self.dir.as_ref().map(|dir| dir.join(name));
        let named = |error| Error::Unavailable(format!("the store fails: {name}: {error}"));
        // Here, so that only this user can read the directories.
        path.iter().try_for_each(|path| files::create_dir(&files::dir_of(path))).map_err(named)?;
        self.runtime
            .block_on(self.objects.put_opts(&name.into(), bytes.into(), mode.into()))
            .map_err(|error| failure(name, error))?;
        let mut written =
            path.iter().flat_map(|path| path.ancestors().take(name.split('/').count() + 1));
        written.try_for_each(|path| std::fs::File::open(path)?.sync_all()).map_err(named)
    }

    /// Begins to fetch an object. The result waits for it.
    pub(crate) fn fetch(&self, name: String) -> impl FnOnce() -> Result<Bytes, Error> {
        let objects = Arc::clone(&self.objects);
        let task = self.runtime.spawn(async move {
            async { objects.get(&name.as_str().into()).await?.bytes().await }
                .await
                .map_err(|error| failure(&name, error))
        });
        || self.runtime.block_on(task).map_err(refused)?
    }

    /// The names in a folder, at any depth, that sort after `after`. In order.
    pub(crate) fn list(&self, folder: &str, after: &str) -> Result<Vec<String>, Error> {
        let all = async {
            // An offset outside the folder makes some stores list nothing.
            let found = match after {
                "" => self.objects.list(Some(&folder.into())),
                _ => self.objects.list_with_offset(Some(&folder.into()), &after.into()),
            };
            found.map_ok(|of| of.location.to_string()).try_collect().await
        };
        let mut names: Vec<String> =
            self.runtime.block_on(all).map_err(|error| failure(folder, error))?;
        names.sort_unstable();
        Ok(names)
    }

    /// The folders in a folder, by the last part of their names.
    pub(crate) fn folders(&self, folder: &str) -> Result<Vec<String>, Error> {
        let found = self.runtime.block_on(self.objects.list_with_delimiter(Some(&folder.into())));
        let found = found.map_err(|error| failure(folder, error))?.common_prefixes;
        Ok(found.iter().filter_map(|path| path.filename().map(str::to_owned)).collect())
    }

    pub(crate) fn delete(&self, names: Vec<String>) -> Result<(), Error> {
        let paths = stream::iter(names).map(|name| Ok(Path::from(name))).boxed();
        let deleted = self
            .runtime
            .block_on(async { self.objects.delete_stream(paths).try_collect::<Vec<_>>().await });
        deleted.map(drop).map_err(|error| failure("that was to be deleted", error))
    }
}
