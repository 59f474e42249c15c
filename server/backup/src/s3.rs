//! A bucket: its settings from directives and the environment, and what differs between S3 servers.
//!
//! `object_store` panics at a value that fits into no header or URL, so each is checked here.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Setting, Checksum};
use object_store::client::{HttpClient, HttpConnector, HttpRequest, HttpRequestBody};
use object_store::path::Path;
use object_store::signer::Signer;
use object_store::{
    BackoffConfig, Certificate, ClientConfigKey, ClientOptions, ObjectStore, PutMode, PutResult,
    RetryConfig,
};
use url::Url;

use crate::error::{Error, refused};
use crate::http::{Connector, OnRetry};

/// After this time a failure is reported. The writer goes on trying.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);
/// For a restore, which would have to begin again. Temporary credentials last longer than this.
const LONG_RETRY_TIMEOUT: Duration = Duration::from_secs(240);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(4);
/// Enough for a large segment on a slow link.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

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

impl Location {
    /// Checks what does not depend on this machine and its environment.
    ///
    /// # Errors
    /// If a part is malformed.
    pub fn check_syntax(&self) -> Result<(), Error> {
        if let Some(dir) = self.url.strip_prefix("file://").filter(|dir| dir.starts_with('/')) {
            return Path::from_absolute_path(dir).map(drop).map_err(refused);
        }
        self.bucket_and_prefix()?;
        if !self.endpoint.is_empty() {
            check(Setting::S3Endpoint, "backup-endpoint", &self.endpoint)?;
        }
        check(Setting::Region, "backup-region", &self.region)
    }

    fn bucket_and_prefix(&self) -> Result<(&str, Path), Error> {
        let rest = self.url.strip_prefix("s3://").unwrap_or_default();
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if bucket.is_empty()
            || prefix.contains('?')
            || !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
        {
            // The text is not repeated, because it may hold a password.
            return Err(refused(
                "a backup's URL is s3://bucket/prefix or file:///absolute/path. The address of an S3 server goes \
                 into backup-endpoint, and its keys into AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            ));
        }
        Ok((bucket, Path::parse(prefix).map_err(refused)?))
    }
}

pub(crate) struct Bucket {
    pub(crate) objects: AmazonS3,
    /// Object Lock demands a checksum with each upload, and some other servers refuse one.
    with_checksums: AmazonS3,
    needs_checksums: AtomicBool,
    client: HttpClient,
}

/// The settings that are in effect, each with the name that the operator knows it by.
fn settings(location: &Location) -> Vec<(Setting, String, String)> {
    let mut all: Vec<(Setting, String, String)> = std::env::vars_os()
        .filter_map(|(name, value)| {
            let name = name.into_string().ok().filter(|name| name.starts_with("AWS_"))?;
            Some((
                name.to_ascii_lowercase().parse().ok()?,
                name,
                value.to_string_lossy().into_owned(),
            ))
        })
        .collect();
    for (setting, name, value) in [
        (Setting::S3Endpoint, "backup-endpoint", &location.endpoint),
        (Setting::Region, "backup-region", &location.region),
    ] {
        if !value.trim().is_empty() {
            all.retain(|(other, ..)| *other != setting);
            all.push((setting, name.to_owned(), value.clone()));
        }
    }
    // A secret that was made from a file ends with a newline.
    all.retain_mut(|(.., value)| {
        *value = value.trim_start_matches('\u{feff}').trim().to_owned();
        !value.is_empty()
    });
    for (winner, loser) in
        [(Setting::S3Endpoint, Setting::Endpoint), (Setting::Region, Setting::DefaultRegion)]
    {
        if all.iter().any(|(setting, ..)| *setting == winner) {
            all.retain(|(setting, ..)| *setting != loser);
        }
    }
    all
}

/// The error never repeats the value, which may be a secret.
fn check(setting: Setting, name: &str, value: &str) -> Result<(), Error> {
    let has_only = |others: &[u8]| {
        value.bytes().all(|byte| byte.is_ascii_alphanumeric() || others.contains(&byte))
    };
    let is_url = || {
        let rest = value.strip_prefix("http://").or(value.strip_prefix("https://"));
        rest.is_some_and(|rest| !rest.starts_with('/'))
            && has_only(b"-._:/[]")
            && Url::parse(value).is_ok_and(|url| url.port() != Some(0))
    };
    let why = match setting {
        Setting::Endpoint
        | Setting::S3Endpoint
        | Setting::StsEndpoint
        | Setting::MetadataEndpoint
            if !is_url() =>
        {
            "is https://host:port or http://host:port, with a port from 1 to 65535 or none"
        }
        Setting::Region | Setting::DefaultRegion if !has_only(b"-._:") => {
            "is a name such as eu-central-1"
        }
        Setting::AccessKeyId | Setting::Token
            if !value.bytes().all(|byte| byte.is_ascii_graphic()) =>
        {
            "has a space, a line break or a character outside ASCII in it"
        }
        Setting::SecretAccessKey if value.contains(char::is_control) => {
            "has a line break or another control character in it"
        }
        _ => return Ok(()),
    };
    Err(refused(format!("{name} {why}")))
}

/// The authorities in `AWS_CA_BUNDLE`, which are trusted beside those of the system.
fn authorities() -> Result<Vec<Certificate>, Error> {
    let file = std::env::var("AWS_CA_BUNDLE").unwrap_or_default();
    let file = file.trim();
    if file.is_empty() {
        return Ok(Vec::new());
    }
    let unusable = |why: &dyn std::fmt::Display| {
        refused(format!("AWS_CA_BUNDLE {file} cannot be used: {why}"))
    };
    let pem = std::fs::read(file).map_err(|error| unusable(&error))?;
    let found = Certificate::from_pem_bundle(&pem).ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| unusable(&"it must hold certificates in PEM"))
}

impl Bucket {
    /// The bucket and the prefix of a location. With `on_retry`, requests are repeated for minutes.
    pub(crate) fn at(
        location: &Location,
        on_retry: Option<OnRetry>,
    ) -> Result<(Self, Path), Error> {
        let (bucket, prefix) = location.bucket_and_prefix()?;
        let (mut s3, mut options) = (AmazonS3Builder::new(), ClientOptions::new());
        for (setting, name, value) in settings(location) {
            check(setting, &name, &value)?;
            match setting {
                // Other tools write it without a unit, and `Connector` has its own limit for a pause.
                Setting::Client(ClientConfigKey::ReadTimeout) => {}
                Setting::Client(key) => options = options.with_config(key, value),
                _ => s3 = s3.with_config(setting, value),
            }
        }
        options = authorities()?.into_iter().fold(options, ClientOptions::with_root_certificate);
        let get = |setting| s3.get_config_value(&setting);
        if let Some(endpoint) = get(Setting::S3Endpoint).or(get(Setting::Endpoint)) {
            // Otherwise the library would ask Amazon's metadata service for keys.
            let has_role =
                get(Setting::WebIdentityTokenFile).is_some() || endpoint.contains(".amazonaws.com");
            if get(Setting::AccessKeyId).is_none() && !has_role {
                return Err(refused(format!(
                    "{endpoint} needs keys: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
                )));
            }
            options = options.with_allow_http(endpoint.starts_with("http://"));
        }
        let (options, connector) =
            (options.with_timeout(REQUEST_TIMEOUT), Connector::new(on_retry));
        let client = connector.connect(&options).map_err(refused)?;
        let s3 = s3
            .with_bucket_name(bucket)
            .with_client_options(options)
            .with_http_connector(connector)
            .with_retry(RetryConfig {
                backoff: BackoffConfig {
                    max_backoff: RETRY_DELAY_MAX,
                    base: 4.0,
                    ..BackoffConfig::default()
                },
                // Only the time limits them.
                max_retries: 10_000,
                retry_timeout: if on_retry.is_some() { LONG_RETRY_TIMEOUT } else { RETRY_TIMEOUT },
            });
        let objects = s3.clone().build().map_err(refused)?;
        let s3 = s3.with_credentials(objects.credentials().clone());
        let with_checksums =
            s3.with_checksum_algorithm(Checksum::SHA256).build().map_err(refused)?;
        let bucket = Self { objects, with_checksums, needs_checksums: false.into(), client };
        Ok((bucket, prefix))
    }

    pub(crate) async fn put(
        &self,
        path: &Path,
        bytes: Bytes,
        mode: PutMode,
    ) -> object_store::Result<PutResult> {
        let asks_for_checksum = |text: String| {
            ["content-md5", "x-amz-checksum", "object lock"]
                .iter()
                .any(|word| text.to_lowercase().contains(word))
        };
        if !self.needs_checksums.load(Relaxed) {
            match self.objects.put_opts(path, bytes.clone().into(), mode.clone().into()).await {
                Err(error) if asks_for_checksum(error.to_string()) => {
                    self.needs_checksums.store(true, Relaxed)
                }
                written => return written,
            }
        }
        self.with_checksums.put_opts(path, bytes.into(), mode.into()).await
    }

    /// DeleteObject. `object_store` only sends DeleteObjects, which some servers lack.
    pub(crate) async fn delete(&self, path: &Path) -> Result<(), Error> {
        let failed = |why: &dyn std::fmt::Display| {
            Error::Unavailable(format!("the store does not delete {path}: {why}"))
        };
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = "DELETE".parse().expect("Invariant: this is a method");
        let url = self.objects.signed_url(request.method().clone(), path, LONG_RETRY_TIMEOUT).await;
        *request.uri_mut() =
            url.map_err(|error| failed(&error))?.as_str().parse().map_err(refused)?;
        let status = self.client.execute(request).await.map_err(|error| failed(&error))?.status();
        if status.is_success() || status == 404 { Ok(()) } else { Err(failed(&status)) }
    }
}
