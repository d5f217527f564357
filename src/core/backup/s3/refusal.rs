//! Turns an S3 error response into a cause and a remedy.
//!
//! The response's own message is left out, because servers quote the request in it, with its
//! signature and session token.

use std::time::{Duration, UNIX_EPOCH};

use ureq::http::{Response, StatusCode};

/// A smaller difference between the clocks does not explain a refusal.
const MAX_CLOCK_SKEW: Duration = Duration::from_mins(5);

/// The parts of an error response that are safe to show.
pub struct Refusal {
    status: StatusCode,
    /// S3's error code, such as `NoSuchBucket`. Empty if there is none.
    code: String,
    /// The bucket's region, if the server names it.
    region: Option<String>,
    /// The server's clock, since 1970.
    server_time: Option<Duration>,
}

impl Refusal {
    pub fn new<B>(response: &Response<B>, text: &str) -> Refusal {
        let header = |name| response.headers().get(name)?.to_str().ok();
        let element =
            |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
        let is_word = |word: &&str| {
            word.len() <= 48
                && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        Refusal {
            status: response.status(),
            code: element("Code").filter(is_word).unwrap_or_default().to_owned(),
            region: header("x-amz-bucket-region")
                .or_else(|| element("Region"))
                .filter(is_word)
                .map(str::to_owned),
            server_time: header("date").and_then(parse_http_date),
        }
    }

    /// Whether the same request may succeed in a moment.
    pub fn is_transient(&self) -> bool {
        matches!(self.status.as_u16(), 408 | 429 | 500 | 502 | 503 | 504)
            || self.code == "RequestTimeout"
            || self.code == "BadDigest"
    }

    /// Whether the multipart upload has already been completed or aborted.
    pub fn is_missing_upload(&self) -> bool {
        self.code == "NoSuchUpload"
    }

    /// `now` is this machine's clock, since 1970.
    pub fn explain(&self, endpoint: &str, now: Duration) -> String {
        let response = format!("{} {}", self.status.as_u16(), self.code);
        let remedy = self
            .clock_remedy(now)
            .or_else(|| self.region_remedy())
            .unwrap_or_else(|| self.remedy().to_owned());
        format!("{endpoint} responded with {}: {remedy}", response.trim_end())
    }

    /// Servers have no common code for a signature that is expired or from the future, so the
    /// clocks are compared.
    fn clock_remedy(&self, now: Duration) -> Option<String> {
        let server_time = self.server_time.filter(|time| time.abs_diff(now) > MAX_CLOCK_SKEW)?;
        let show = |time| crate::logging::timestamp(UNIX_EPOCH + time, 0);
        let remedy = format!(
            "this machine's clock shows {} and the server's {}: set the wrong one",
            show(now),
            show(server_time)
        );
        matches!(self.status.as_u16(), 400 | 401 | 403).then_some(remedy)
    }

    fn region_remedy(&self) -> Option<String> {
        let is_about_region =
            self.status.is_redirection() || self.code.starts_with("Authorization");
        self.region
            .as_ref()
            .filter(|_| is_about_region)
            .map(|region| format!("add region={region} to the URL's options"))
    }

    fn remedy(&self) -> &'static str {
        let is_full =
            ["Quota", "StorageFull", "Capacity"].iter().any(|word| self.code.contains(word));
        match (self.code.as_str(), self.status.as_u16()) {
            (_, status) if is_full || status == 507 => {
                "the server or the bucket is full: free some space, or keep fewer backups"
            }
            ("NoSuchBucket", _) => "create the bucket, or correct its name",
            ("NoSuchKey", _) => "there is no such object",
            ("InvalidAccessKeyId", _) => {
                "the server does not know the access key id: check the keys and the endpoint"
            }
            ("SignatureDoesNotMatch", _) => "check the secret access key and the region",
            ("ExpiredToken" | "InvalidToken", _) => "renew the session token",
            ("RequestTimeTooSkewed", _) => {
                "this machine's clock differs from the server's: set the wrong one"
            }
            ("BadDigest", _) => "the data was damaged on its way: check the network and any proxy",
            ("EntityTooLarge", _) | (_, 413) => {
                "let the server, and any proxy before it, accept requests of 6 MB"
            }
            (_, 405 | 501) => {
                "the server must support ListObjectsV2 and multipart uploads: check the endpoint"
            }
            (_, 401 | 403) => {
                "check the access keys, and allow them to list, get, put and delete objects in the bucket. Check any daily cap too"
            }
            (_, 200 | 429 | 500..) => "the server is overloaded, full or failing: see its log",
            _ => "check the endpoint, the region and path-style",
        }
    }
}

/// Parses `Sun, 06 Nov 1994 08:49:37 GMT` (RFC 9110, section 5.6.7).
fn parse_http_date(text: &str) -> Option<Duration> {
    crate::host::since_epoch(httpdate::parse_http_date(text).ok()?)
}
