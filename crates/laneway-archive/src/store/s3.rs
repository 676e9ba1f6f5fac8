//! A store in an S3-compatible bucket.

mod credentials;
mod role;
mod xml;

use std::error::Error as _;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use aws_sigv4::http_request::{
    PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SigningSettings,
    UriPathNormalizationMode, sign,
};
use aws_sigv4::sign::v4::SigningParams;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use laneway_storage::Buffer;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use reqwest::header::HeaderValue;
use reqwest::{Certificate, Client, ClientBuilder, Method, RequestBuilder, StatusCode, Url, redirect};
use ring::digest::{SHA256, digest};

use self::credentials::{Source, variable};
use super::{Created, Store};
use crate::envelope::OBJECT_BYTES_MAX;
use crate::error::Error;
use crate::settings::{ArchiveSettings, read_text};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// For the response's header, and for each further part of its body.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The slowest upload that gets the time to finish.
const BYTES_PER_SECOND_MIN: usize = 128 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_mins(5);
const PAGE_NAMES_MAX: usize = 1000;
/// S3 may return short and even empty pages, for example among many delete markers.
const PAGES_MAX: usize = 1000;

const QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const PATH: &AsciiSet = &QUERY.remove(b'/');

#[derive(Debug)]
pub(crate) struct S3Store {
    client: Client,
    /// Ends with a slash.
    bucket_url: String,
    bucket: String,
    /// Empty, or ends with a slash.
    prefix: String,
    region: String,
    credentials: Source,
    is_overloaded: AtomicBool,
}

struct Response {
    status: StatusCode,
    body: Bytes,
}

impl S3Store {
    pub(crate) fn new(settings: &ArchiveSettings, bucket: String, prefix: String) -> Result<Self, Error> {
        let region = (settings.region.clone())
            .or_else(|| variable("AWS_REGION"))
            .or_else(|| variable("AWS_DEFAULT_REGION"))
            .unwrap_or_else(|| "us-east-1".to_owned());
        ArchiveSettings::check_region(&region)
            .map_err(|why| Error::Settings(format!("the region must be {why}")))?;
        let endpoint = (settings.endpoint.clone())
            .or_else(|| variable("AWS_ENDPOINT_URL_S3"))
            .or_else(|| variable("AWS_ENDPOINT_URL"));
        let domain = if region.starts_with("cn-") {
            "amazonaws.com.cn"
        } else {
            "amazonaws.com"
        };
        let bucket_url = match endpoint {
            Some(endpoint) => {
                ArchiveSettings::check_endpoint(&endpoint)
                    .map_err(|why| Error::Settings(format!("the endpoint must be {why}")))?;
                format!("{}/{bucket}/", endpoint.trim().trim_end_matches('/'))
            }
            // The wildcard certificate does not cover a name with dots.
            None if bucket.contains('.') => format!("https://s3.{region}.{domain}/{bucket}/"),
            None => format!("https://{bucket}.s3.{region}.{domain}/"),
        };
        let url =
            Url::parse(&bucket_url).map_err(|error| Error::Settings(format!("archive.url: {error}")))?;
        Ok(Self {
            credentials: Source::new(settings)?,
            is_overloaded: AtomicBool::new(false),
            client: client(settings, is_loopback(&url))?,
            bucket_url: url.into(),
            bucket,
            prefix,
            region,
        })
    }

    fn url_of(&self, name: &str) -> String {
        let key = format!("{}{name}", self.prefix);
        format!("{}{}", self.bucket_url, utf8_percent_encode(&key, PATH))
    }

    async fn signed(&self, method: Method, url: &str, body: Bytes) -> Result<RequestBuilder, String> {
        let identity = self.credentials.load().await?.into();
        let content = body.clone();
        let hash = hex::encode(blocking(move || digest(&SHA256, &content)).await?);
        let mut settings = SigningSettings::default();
        settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
        settings.percent_encoding_mode = PercentEncodingMode::Single;
        settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        let parameters = SigningParams::builder()
            .identity(&identity)
            .region(&self.region)
            .name("s3")
            .time(SystemTime::now())
            .settings(settings)
            .build()
            .map_err(|error| error.to_string())?;
        let mut headers: Vec<(&str, String)> = Vec::new();
        if method == Method::PUT {
            headers.push(("if-none-match", "*".to_owned()));
            // Buckets with object lock reject a write without a checksum.
            let crc = crc32fast::hash(&body).to_be_bytes();
            headers.push(("x-amz-checksum-crc32", BASE64_STANDARD.encode(crc)));
        }
        let headers = headers.iter().map(|(name, value)| (*name, value.as_str()));
        let signable = SignableRequest::new(
            method.as_str(),
            url,
            headers.clone(),
            SignableBody::Precomputed(hash),
        );
        let signed = signable.and_then(|signable| sign(signable, &parameters.into()));
        let (signature, _) = signed.map_err(|_| "the request cannot be signed")?.into_parts();
        let mut request = self.client.request(method.clone(), url);
        for (name, value) in signature.headers().chain(headers) {
            let mut value = HeaderValue::from_str(value).map_err(|_| "the credentials are not valid text")?;
            value.set_sensitive(true);
            request = request.header(name, value);
        }
        Ok(if body.is_empty() {
            request
        } else {
            request.body(body)
        })
    }

    async fn send(&self, method: Method, url: &str, body: Bytes) -> Result<Response, String> {
        let upload = Duration::from_secs((body.len() / BYTES_PER_SECOND_MIN) as u64);
        let response = exchange(self.signed(method, url, body).await?, upload).await?;
        let is_overloaded =
            response.status.is_server_error() || response.status == StatusCode::TOO_MANY_REQUESTS;
        self.is_overloaded.store(is_overloaded, Ordering::Relaxed);
        Ok(response)
    }

    async fn list_pages(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>, String> {
        let encode = |name: &str| utf8_percent_encode(&format!("{}{name}", self.prefix), QUERY).to_string();
        let mut start = match after {
            "" => String::new(),
            after => format!("&start-after={}", encode(after)),
        };
        let mut names: Vec<String> = Vec::new();
        for _ in 0..PAGES_MAX {
            let (bucket, count) = (&self.bucket_url, (limit - names.len()).min(PAGE_NAMES_MAX));
            let url = format!(
                "{bucket}?list-type=2&encoding-type=url&max-keys={count}&prefix={}{start}",
                encode(prefix)
            );
            let response = self.send(Method::GET, &url, Bytes::new()).await?;
            if response.status != StatusCode::OK {
                return Err(response.rejection());
            }
            let page = xml::page(&response.body).ok_or("the response is not a list of S3 objects")?;
            for key in page.keys {
                let key = key.replace('+', " ");
                let key = percent_decode_str(&key).decode_utf8_lossy();
                // Finding the head relies on the order, which S3's directory buckets do not keep.
                let name = (key.strip_prefix(&self.prefix))
                    .filter(|name| {
                        name.starts_with(prefix) && *name > names.last().map_or(after, String::as_str)
                    })
                    .ok_or("the store does not list the requested names in order")?;
                names.push(name.to_owned());
            }
            match page.next {
                Some(token) if names.len() < limit => {
                    start = format!("&continuation-token={}", utf8_percent_encode(&token, QUERY));
                }
                _ => {
                    names.truncate(limit);
                    return Ok(names);
                }
            }
        }
        Err("the list does not end".to_owned())
    }

    fn error(&self, verb: &str, name: &str, why: &str) -> Error {
        Error::Store(format!(
            "cannot {verb} s3://{}/{}{name}: {why}",
            self.bucket, self.prefix
        ))
    }
}

#[async_trait]
impl Store for S3Store {
    async fn create(&self, name: &str, object: Bytes) -> Result<Created, Error> {
        let response = self.send(Method::PUT, &self.url_of(name), object).await;
        let response = response.map_err(|why| self.error("write", name, &why))?;
        match response.status {
            StatusCode::OK => Ok(Created::New),
            StatusCode::PRECONDITION_FAILED => Ok(Created::Exists),
            StatusCode::NOT_IMPLEMENTED => Err(Error::Unsupported),
            // Includes 409: a concurrent write of this name, which may yet fail. The retry finds out.
            _ => Err(self.error("write", name, &response.rejection())),
        }
    }

    async fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let response = self.send(Method::GET, &self.url_of(name), Bytes::new()).await;
        let response = response.map_err(|why| self.error("read", name, &why))?;
        match response.status {
            StatusCode::OK => Ok(Some(response.body)),
            _ if response.is_no_such_key() => Ok(None),
            _ => Err(self.error("read", name, &response.rejection())),
        }
    }

    async fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>, Error> {
        let names = self.list_pages(prefix, after, limit).await;
        names.map_err(|why| self.error("list", prefix, &why))
    }

    async fn delete(&self, name: &str) -> Result<(), Error> {
        let response = self.send(Method::DELETE, &self.url_of(name), Bytes::new()).await;
        let response = response.map_err(|why| self.error("delete", name, &why))?;
        if response.status.is_success() || response.is_no_such_key() {
            return Ok(());
        }
        Err(self.error("delete", name, &response.rejection()))
    }

    fn is_overloaded(&self) -> bool {
        self.is_overloaded.load(Ordering::Relaxed)
    }
}

impl Response {
    /// A 404 of a missing bucket or of a proxy says nothing about the object.
    fn is_no_such_key(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && xml::error_code(&self.body).as_deref() == Some("NoSuchKey")
    }

    /// Leaves out the store's message, which may quote the request's credentials.
    fn rejection(&self) -> String {
        let code = xml::error_code(&self.body).unwrap_or_default();
        let hint = match code.as_str() {
            "NoSuchBucket" => ": the bucket does not exist",
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" => ": check the credentials",
            "AccessDenied" => ": check the credentials and their permissions",
            "AuthorizationHeaderMalformed" => ": check archive.region",
            "RequestTimeTooSkewed" => ": check this machine's clock",
            _ if self.status.is_redirection() => ": check archive.region and archive.endpoint",
            _ => "",
        };
        let status = format!("{} {code}", self.status.as_u16());
        format!("the store responded with {}{hint}", status.trim_end())
    }
}

/// Sends a request whose body may take `upload`, and reads the whole response.
async fn exchange(request: RequestBuilder, upload: Duration) -> Result<Response, String> {
    let timed_out = |_| "the server did not respond in time".to_owned();
    let too_large = || "the response is larger than 16 MiB".to_owned();
    let response = tokio::time::timeout(RESPONSE_TIMEOUT + upload, request.send()).await;
    let mut response = response.map_err(timed_out)?.map_err(describe)?;
    let bytes = response
        .content_length()
        .map_or(Ok(OBJECT_BYTES_MAX), usize::try_from);
    let bytes = bytes.ok().filter(|bytes| *bytes <= OBJECT_BYTES_MAX);
    let mut body = Buffer::for_bulk(bytes.ok_or_else(too_large)?);
    loop {
        let chunk = tokio::time::timeout(RESPONSE_TIMEOUT, response.chunk()).await;
        let Some(chunk) = chunk.map_err(timed_out)?.map_err(describe)? else {
            let (status, body) = (response.status(), body.into());
            return Ok(Response { status, body });
        };
        if chunk.len() > body.room() {
            return Err(too_large());
        }
        body.extend(&chunk);
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| error.to_string())
}

fn host_of(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

fn is_loopback(url: &Url) -> bool {
    let host = host_of(url);
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

/// A proxy cannot reach what `is_local`.
fn client(settings: &ArchiveSettings, is_local: bool) -> Result<Client, Error> {
    let mut builder = Client::builder()
        .redirect(redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(REQUEST_TIMEOUT);
    if is_local {
        builder = builder.no_proxy();
    }
    if let Some(file) = &settings.ca_file {
        // Files that were joined can each begin with a byte order mark.
        let pem = read_text("archive.ca_file", file)?.replace('\u{feff}', "\n");
        let certificates = Certificate::from_pem_bundle(pem.as_bytes()).unwrap_or_default();
        if certificates.is_empty() {
            let message = format!("archive.ca_file: {} holds no PEM certificate", file.display());
            return Err(Error::Settings(message));
        }
        builder = certificates
            .into_iter()
            .fold(builder, ClientBuilder::add_root_certificate);
    }
    let client = builder.build();
    client
        .map_err(|error| Error::Settings(format!("cannot set up the archive's client: {}", describe(error))))
}

/// The innermost cause is the one that tells an operator something.
fn describe(error: reqwest::Error) -> String {
    let error = error.without_url();
    let cause = std::iter::successors(error.source(), |cause| (*cause).source()).last();
    let text = cause.map_or_else(|| error.to_string(), ToString::to_string);
    text.chars().filter(|c| !c.is_control()).take(300).collect()
}

pub(crate) fn fuzz_s3(input: &[u8]) {
    drop((xml::page(input), xml::error_code(input), xml::session(input)));
    drop(credentials::parse(&String::from_utf8_lossy(input), None));
}
