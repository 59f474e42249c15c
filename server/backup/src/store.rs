//! Named bytes in S3 or in a directory. `object_store` signs, pages and retries.

use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use holdfast_alloc::buffers::{Buffer, ChargedVec};
use holdfast_os::files;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{GetResultPayload, ObjectStore, ObjectStoreExt, PutMode};
use tokio::runtime::Runtime;

use crate::error::{Error, refused};
use crate::http::OnRetry;
use crate::s3::{Bucket, Location};

/// How many single objects are deleted at a time.
const DELETIONS_MAX: usize = 16;
/// Longer than a backup usually rests between two requests.
const THREADS_KEPT_FOR: Duration = Duration::from_secs(3600);

/// A store. Creating one sends no request.
#[derive(Clone)]
pub struct Store {
    backend: Arc<Backend>,
    prefix: Path,
    /// Names begin here, below the prefix. It is empty, or ends with a slash.
    folder: String,
    runtime: Arc<Runtime>,
}

enum Backend {
    S3(Bucket),
    /// With its path, because `object_store` syncs nothing.
    Directory(LocalFileSystem, PathBuf),
    Memory(InMemory),
}

impl Backend {
    fn at(location: &Location, on_retry: Option<OnRetry>) -> Result<(Self, Path), Error> {
        match location.url.strip_prefix("file://").filter(|dir| dir.starts_with('/')) {
            Some(dir) => Ok((
                Self::Directory(LocalFileSystem::new().with_automatic_cleanup(true), dir.into()),
                Path::from_absolute_path(dir).map_err(refused)?,
            )),
            None => {
                Bucket::at(location, on_retry).map(|(bucket, prefix)| (Self::S3(bucket), prefix))
            }
        }
    }

    fn objects(&self) -> &dyn ObjectStore {
        match self {
            Self::S3(bucket) => &bucket.objects,
            Self::Directory(files, _) => files,
            Self::Memory(memory) => memory,
        }
    }
}

/// Reads an object into memory that does not count as data.
async fn download(objects: &dyn ObjectStore, path: &Path) -> object_store::Result<Bytes> {
    let found = objects.get(path).await?;
    let GetResultPayload::File(mut file, _) = found.payload else {
        // Our HTTP client delivers it in one piece that is charged already, and this does not copy a single piece.
        return found.bytes().await;
    };
    let mut object = Buffer::Backup.vec(Vec::new);
    let read = object.edit(|bytes| file.read_to_end(bytes));
    read.map_err(|error| object_store::Error::Generic { store: "file", source: error.into() })?;
    Ok(Bytes::from_owner(object))
}

fn lacks_bucket(error: &object_store::Error) -> bool {
    error.to_string().contains("NoSuchBucket")
}

/// What a failed request for one object means.
fn failure(name: &str, error: object_store::Error) -> Error {
    match error {
        _ if lacks_bucket(&error) => outage(error),
        object_store::Error::NotFound { .. } => Error::Missing(name.to_owned()),
        object_store::Error::AlreadyExists { .. } => Error::Exists(name.to_owned()),
        _ => outage(error),
    }
}

/// A failure that says nothing about any object. So does "not found" in a listing, as from a wrong endpoint.
fn outage(error: object_store::Error) -> Error {
    if lacks_bucket(&error) {
        return Error::Unavailable("the bucket does not exist: create it".into());
    }
    let text = error.to_string().replace(['\r', '\n'], " ");
    let cause =
        std::iter::successors(Some(&error as &dyn std::error::Error), |of| of.source()).last();
    let cause = cause.map(ToString::to_string).filter(|cause| !error.to_string().contains(cause));
    Error::Unavailable(format!(
        "the store fails: {text}{}",
        cause.map_or(String::new(), |cause| format!(": {cause}"))
    ))
}

impl Store {
    /// Checks what can be checked without a request.
    ///
    /// # Errors
    /// As [`Store::at`].
    pub fn check(location: &Location) -> Result<(), Error> {
        Backend::at(location, None).map(drop)
    }

    /// The store at a location. It reports a failure within seconds.
    ///
    /// # Errors
    /// If the location is malformed, or lacks credentials.
    pub fn at(location: &Location) -> Result<Self, Error> {
        Backend::at(location, None).and_then(|(backend, prefix)| Self::new(backend, prefix))
    }

    /// As [`Store::at`], but once the store has answered, each request outlasts an outage of minutes.
    ///
    /// # Errors
    /// As [`Store::at`].
    pub fn retrying_at(location: &Location, on_retry: OnRetry) -> Result<Self, Error> {
        Backend::at(location, Some(on_retry))
            .and_then(|(backend, prefix)| Self::new(backend, prefix))
    }

    /// A store in memory with these objects, for fuzzing.
    ///
    /// # Errors
    /// If its thread cannot be started.
    pub fn holding(objects: impl IntoIterator<Item = (String, Bytes)>) -> Result<Self, Error> {
        let store = Self::new(Backend::Memory(InMemory::new()), Path::default())?;
        objects
            .into_iter()
            .try_for_each(|(name, bytes)| store.put(&name, bytes, PutMode::Overwrite))?;
        Ok(store)
    }

    fn new(backend: Backend, prefix: Path) -> Result<Self, Error> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("backup-io")
            // Files and names need a thread for blocking work. tokio panics if it has none and may start none.
            .thread_keep_alive(THREADS_KEPT_FOR)
            .enable_all()
            .build()?;
        Ok(Self { backend: backend.into(), prefix, folder: String::new(), runtime: runtime.into() })
    }

    pub(crate) fn at_folder(&self, folder: String) -> Self {
        Self { folder, ..self.clone() }
    }

    fn path(&self, name: &str) -> Path {
        let below = Path::from(format!("{}{name}", self.folder));
        self.prefix.parts().chain(below.parts()).collect()
    }

    pub(crate) fn put(&self, name: &str, bytes: Bytes, mode: PutMode) -> Result<(), Error> {
        let (path, below, is_conditional) =
            (self.path(name), format!("{}{name}", self.folder), mode == PutMode::Create);
        let file = if let Backend::Directory(_, dir) = &*self.backend {
            Some(dir.join(&below))
        } else {
            None
        };
        let named = |error| Error::Unavailable(format!("the store fails: {name}: {error}"));
        // Here, so that only this user can read the directories.
        file.iter().try_for_each(|file| files::create_dir(&files::dir_of(file))).map_err(named)?;
        let written = match &*self.backend {
            Backend::S3(bucket) => self.runtime.block_on(bucket.put(&path, bytes, mode)),
            other => {
                self.runtime.block_on(other.objects().put_opts(&path, bytes.into(), mode.into()))
            }
        };
        written.map_err(|error| match failure(name, error) {
            Error::Unavailable(text) if is_conditional && text.contains("501 Not Implemented") => {
                refused(format!("a backup needs conditional writes (If-None-Match), and {text}"))
            }
            other => other,
        })?;
        let mut written =
            file.iter().flat_map(|file| file.ancestors().take(below.split('/').count() + 1));
        written.try_for_each(|path| std::fs::File::open(path)?.sync_all()).map_err(named)
    }

    /// Begins to fetch an object. The result waits for it.
    pub(crate) fn fetch(&self, name: String) -> impl FnOnce() -> Result<Bytes, Error> {
        let (backend, path) = (Arc::clone(&self.backend), self.path(&name));
        let task = self.runtime.spawn(async move {
            download(backend.objects(), &path).await.map_err(|error| failure(&name, error))
        });
        || self.runtime.block_on(task).map_err(refused)?
    }

    pub(crate) fn len_of(&self, name: &str) -> Result<u64, Error> {
        let found = self.runtime.block_on(self.backend.objects().head(&self.path(name)));
        Ok(found.map_err(|error| failure(name, error))?.size)
    }

    /// What `pick` makes of the names and lengths in a folder, at any depth, that sort after `after`. The result is
    /// sorted. The names themselves are not kept, because a week has a quarter of a million.
    pub(crate) fn list<T: Ord>(
        &self,
        folder: &str,
        after: Option<&str>,
        pick: impl Fn(String, u64) -> Option<T>,
    ) -> Result<ChargedVec<T>, Error> {
        let (objects, path, depth) =
            (self.backend.objects(), self.path(folder), self.path("").parts().count());
        let all = async {
            let mut found = match after {
                None => objects.list(Some(&path)),
                Some(after) => objects.list_with_offset(Some(&path), &self.path(after)),
            };
            let mut picked = Buffer::Backup.vec(Vec::new);
            while let Some(object) = found.try_next().await? {
                let name = object.location.parts().skip(depth).collect::<Path>().to_string();
                picked.edit(|picked| picked.extend(pick(name, object.size)));
            }
            picked.sort_unstable();
            Ok(picked)
        };
        self.runtime.block_on(all).map_err(outage)
    }

    /// All names in a folder, at any depth, in order.
    pub(crate) fn names(&self, folder: &str) -> Result<Vec<String>, Error> {
        Ok(self.list(folder, None, |name, _| Some(name))?.edit(std::mem::take))
    }

    /// The folders in a folder, by the last part of their names.
    pub(crate) fn folders(&self, folder: &str) -> Result<Vec<String>, Error> {
        let found = self
            .runtime
            .block_on(self.backend.objects().list_with_delimiter(Some(&self.path(folder))));
        let found = found.map_err(outage)?.common_prefixes;
        Ok(found.iter().filter_map(|path| path.filename().map(str::to_owned)).collect())
    }

    /// Those whose names are numbers, in order.
    pub(crate) fn numbered_folders(&self, folder: &str) -> Result<Vec<u32>, Error> {
        let mut numbers: Vec<u32> =
            self.folders(folder)?.iter().filter_map(|name| name.parse().ok()).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    pub(crate) fn delete(&self, names: Vec<String>) -> Result<(), Error> {
        let paths: Vec<_> = names.into_iter().map(|name| self.path(&name)).collect();
        self.runtime.block_on(async {
            let deleted =
                self.backend.objects().delete_stream(stream::iter(paths.clone()).map(Ok).boxed());
            match (deleted.try_collect::<Vec<_>>().await, &*self.backend) {
                (Ok(_), _) => Ok(()),
                (Err(_), Backend::S3(bucket)) => {
                    stream::iter(&paths)
                        .map(Ok)
                        .try_for_each_concurrent(DELETIONS_MAX, |path| bucket.delete(path))
                        .await
                }
                (Err(error), _) => Err(failure("that was to be deleted", error)),
            }
        })
    }
}
