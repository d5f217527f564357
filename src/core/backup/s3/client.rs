//! Signs and sends one S3 request. Errors are causes, to which the caller adds the operation and
//! the object.

use std::io::ErrorKind;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use md5::{Digest as _, Md5};
use rusty_s3::{Credentials, Method, S3Action, UrlStyle};
use ureq::http::request::Builder;
use ureq::http::{Request, Response};
use ureq::{Agent, Body, Error};

use super::refusal::Refusal;
use super::{agent, keys};
use crate::config::{BucketSettings, Tls, TlsVersion};
use crate::host;
use crate::net::tls::{Role, client_config, explain};

/// Longest time for a request with its response. One part of an upload thus needs 9 kB/s.
pub const REQUEST_TIMEOUT: Duration = Duration::from_mins(10);
/// How long a signature is valid. It equals the clock skew that AWS tolerates.
const SIGNATURE_TTL: Duration = Duration::from_mins(15);
/// The delays before a request is repeated after a transient failure. The schedule repeats the
/// whole backup later.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(1)];
/// Longest response that is read into memory. A page of a listing has about 400 kB.
const MAX_TEXT_BYTES: u64 = 4 << 20;
/// A larger body waits for `100 Continue`. A server that refuses it would otherwise reset the
/// connection, and hide the reason.
const MAX_UNANNOUNCED_BYTES: usize = 64 << 10;

/// The open connections to one server. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Pool(Arc<Mutex<Option<Agent>>>);

impl Pool {
    fn lock(&self) -> MutexGuard<'_, Option<Agent>> {
        self.0.lock().expect("a panic aborts the process")
    }
}

/// The connections and the keys for one operation.
pub struct Client {
    pub bucket: rusty_s3::Bucket,
    pub keys: Credentials,
    agent: Agent,
    pool: Pool,
    endpoint: String,
    tls: Tls,
}

impl Client {
    pub fn new(
        settings: &BucketSettings,
        idle_timeout: Duration,
        pool: &Pool,
    ) -> Result<Client, String> {
        let keys = keys::load(&settings.keys)?;
        let keys = match keys.session_token {
            Some(token) => Credentials::new_with_token(keys.id, keys.secret, token),
            None => Credentials::new(keys.id, keys.secret),
        };
        let endpoint = settings.endpoint.clone();
        let style = if settings.is_path_style { UrlStyle::Path } else { UrlStyle::VirtualHost };
        let url = endpoint
            .parse()
            .map_err(|error| format!("the endpoint {endpoint} is invalid: {error}"))?;
        let bucket =
            rusty_s3::Bucket::new(url, style, settings.name.clone(), settings.region.clone());
        let bucket = bucket.map_err(|error| {
            format!("the bucket has no host name below {endpoint} ({error}): use path-style=true")
        })?;
        let tls = Tls {
            trusted_ca_file: settings.ca_file.clone(),
            min_version: TlsVersion::Tls12,
            ..Tls::default()
        };
        let agent = match &mut *pool.lock() {
            Some(agent) => agent.clone(),
            empty => {
                let tls_config =
                    endpoint.starts_with("https:").then(|| client_config(&tls)).transpose()?;
                empty.insert(agent::new(tls_config, idle_timeout)).clone()
            }
        };
        Ok(Client { bucket, keys, agent, pool: pool.clone(), endpoint, tls })
    }

    /// Sends a request and returns the text of its response.
    pub fn text<'a>(
        &self,
        action: &(impl S3Action<'a> + Clone),
        body: &[u8],
    ) -> Result<String, String> {
        let mut response = self.send(action, body, Some(REQUEST_TIMEOUT))?;
        let text = read_text(&mut response).map_err(|error| self.explain(error))?;
        // A server may fail after it has sent the status 200, in particular while it completes an
        // upload.
        if text.contains("<Error>") || text.contains("<Error ") {
            return Err(Refusal::new(&response, &text).explain(&self.endpoint, host::unix_time()));
        }
        Ok(text)
    }

    /// Sends a request and returns its successful response. `timeout` includes reading the
    /// response's body.
    pub fn send<'a, A: S3Action<'a> + Clone>(
        &self,
        action: &A,
        body: &[u8],
        timeout: Option<Duration>,
    ) -> Result<Response<Body>, String> {
        // A bucket with Object Lock refuses an object or a part without a checksum. MD5 is the one
        // that every server knows.
        let md5 =
            matches!(A::METHOD, Method::Put).then(|| BASE64_STANDARD.encode(Md5::digest(body)));
        let mut action = action.clone();
        let mut headers = Vec::new();
        if let Some(md5) = &md5 {
            action.headers_mut().insert("content-md5", md5.clone());
            headers.push(("content-md5", md5.as_str()));
        }
        if body.len() > MAX_UNANNOUNCED_BYTES {
            headers.push(("expect", "100-continue"));
        }
        let sign = || {
            let now = host::system_time()
                .try_into()
                .map_err(|_| "this machine's clock is out of range: set it")?;
            let request =
                Request::builder().uri(action.sign_with_time(SIGNATURE_TTL, &now).as_str());
            Ok(headers.iter().fold(request, |request, (name, value)| request.header(*name, *value)))
        };
        self.send_with_retries(A::METHOD, &sign, body, timeout)
    }

    fn send_with_retries(
        &self,
        method: Method,
        sign: &dyn Fn() -> Result<Builder, String>,
        body: &[u8],
        timeout: Option<Duration>,
    ) -> Result<Response<Body>, String> {
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            let (is_transient, cause) = match self.send_once(method, sign()?, body, timeout) {
                Ok(response) if response.status().is_success() => return Ok(response),
                Ok(mut response) => {
                    let text = read_text(&mut response).unwrap_or_default();
                    let refusal = Refusal::new(&response, &text);
                    if matches!(method, Method::Delete) && refusal.is_missing_upload() {
                        // As with an object, the deletion of something that is gone succeeds.
                        return Ok(Response::new(Body::builder().data("")));
                    }
                    (refusal.is_transient(), refusal.explain(&self.endpoint, host::unix_time()))
                }
                Err(error) => {
                    // The next operation reads the CA file again, and uses no connection that a
                    // router may have forgotten.
                    *self.pool.lock() = None;
                    (is_disconnect(&error), self.explain(error))
                }
            };
            thread::sleep(delays.next().filter(|_| is_transient).ok_or(cause)?);
        }
    }

    fn send_once(
        &self,
        method: Method,
        request: Builder,
        body: &[u8],
        timeout: Option<Duration>,
    ) -> Result<Response<Body>, Error> {
        let request = request.method(method.to_str());
        if matches!(method, Method::Put | Method::Post) {
            self.agent.run(
                self.agent.configure_request(request.body(body)?).timeout_global(timeout).build(),
            )
        } else {
            let request = self
                .agent
                .configure_request(request.body(())?)
                .timeout_recv_response(Some(REQUEST_TIMEOUT));
            self.agent.run(request.timeout_global(timeout).build())
        }
    }

    /// Explains why there was no complete response.
    pub fn explain(&self, error: Error) -> String {
        let endpoint = &self.endpoint;
        match error {
            Error::Timeout(_) => {
                format!("{endpoint} did not respond in time: check the server and the network")
            }
            error if is_disconnect(&error) => {
                format!("{endpoint} closed the connection: check the server and the network")
            }
            Error::Io(error) => format!(
                "cannot reach {endpoint}: {}",
                explain(&error, Role::BucketClient, Some(&self.tls))
            ),
            // The texts of the other errors may contain the signed URL.
            _ => self.not_s3(),
        }
    }

    /// The cause for a response that cannot be parsed.
    pub fn not_s3(&self) -> String {
        format!(
            "{} did not respond like an S3 server: check the endpoint's scheme and port",
            self.endpoint
        )
    }
}

fn read_text(response: &mut Response<Body>) -> Result<String, Error> {
    response.body_mut().with_config().limit(MAX_TEXT_BYTES).read_to_string()
}

fn is_disconnect(error: &Error) -> bool {
    let kinds = [
        ErrorKind::ConnectionReset,
        ErrorKind::ConnectionAborted,
        ErrorKind::BrokenPipe,
        ErrorKind::UnexpectedEof,
    ];
    matches!(error, Error::Io(error) if kinds.contains(&error.kind()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This compares strings, and sends nothing.
    #[test]
    fn bucket_is_in_the_host_name_or_the_path() {
        let env = [
            ("AWS_ACCESS_KEY_ID".to_owned(), "id".to_owned()),
            ("AWS_SECRET_ACCESS_KEY".to_owned(), "secret".to_owned()),
        ];
        let client = |url| {
            Client::new(
                &BucketSettings::parse(url, &env).unwrap(),
                REQUEST_TIMEOUT,
                &Pool::default(),
            )
        };
        let base = |url| client(url).map(|client| client.bucket.base_url().to_string());
        assert_eq!(
            base("s3://pis?region=eu-west-1").unwrap(),
            "https://pis.s3.eu-west-1.amazonaws.com/"
        );
        assert_eq!(base("s3://my.pis").unwrap(), "https://s3.us-east-1.amazonaws.com/my.pis/");
        assert_eq!(
            base("s3://pis?endpoint=http://[::1]:8333/s3").unwrap(),
            "http://[::1]:8333/s3/pis/"
        );
        assert!(
            base("s3://pis?endpoint=http://127.0.0.1&path-style=false")
                .unwrap_err()
                .contains("use path-style=true")
        );
    }
}
