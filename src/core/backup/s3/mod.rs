//! A client for a prefix in an S3 bucket. rusty-s3 signs the requests and ureq sends them, blocking
//! the calling thread.
//!
//! | Module | Job |
//! |---|---|
//! | [`keys`] | Find the access keys |
//! | [`agent`] | Connect ureq to this crate's resolver and TLS |
//! | [`client`] | Send one request, with timeouts and retries |
//! | [`refusal`] | Explain an error response |
//! | [`upload`] | Stream an object in parts |
//! | [`xml`] | Parse a response |
//!
//! A signed URL is a secret, and an error response may quote it. Neither may reach a message.
//!
//! # Behaviour and limits
//!
//! - A backup streams from memory in parts of 5 MiB, up to 48 GiB, and nothing is staged on the
//!   card. It is downloaded once to be verified. An encrypted backup of 40 MiB to SeaweedFS over
//!   TLS added 13.6 MB of anonymous memory, in an x86-64 test build (`cargo test --workspace --test
//!   tests system_encrypted_multipart -- --show-output`).
//! - The first `bramble backup` after a start also uploads, reads and deletes a test file of two
//!   parts, so the setup fails wherever a large backup would.
//! - Uploads carry the MD5 that Object Lock requires. The server checks a piece of the log against
//!   it, so pieces are not downloaded again.
//! - Connections are reused for 150 s. A restore downloads up to 16 pieces at once.
//! - A listing may have 1000 pages, and about 60,000 backup files.
//! - An unfinished upload is aborted at once, or by the next attempt after a crash.
//! - A request fails after a minute without progress (less with a shorter interval, but at least
//!   10 s), and a part after ten minutes. Compaction frees no space until the last part is
//!   exported.
//! - A dropped connection or an overloaded server gets two more tries. An error names the cause,
//!   such as a wrong clock, region or key. No key or token is logged.

mod agent;
mod client;
mod keys;
mod refusal;
mod upload;
mod xml;

use std::fmt;
use std::io::{self, Read};
use std::time::{Duration, Instant};

pub(crate) use self::agent::MAX_CONNECTIONS;
pub(crate) use self::client::REQUEST_TIMEOUT;
use self::client::{Client, Pool};
pub(crate) use self::upload::{PART_BYTES, Upload};
use crate::config::BucketSettings;
use crate::error::Fault;

const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_mins(1);
/// Ends a listing whose server never stops sending continuation tokens.
const MAX_PAGES: usize = 1000;
/// Limit on the memory of a listing's selected entries: about 60,000 backups.
const MAX_LISTING_BYTES: usize = 12 << 20;

/// A prefix in a bucket. Each operation reads the credentials again, and one after a failure the CA
/// file, so both can be rotated.
#[derive(Clone, Debug)]
pub struct Bucket {
    settings: BucketSettings,
    pool: Pool,
    /// How long the server may neither send nor accept a byte.
    pub idle_timeout: Duration,
}

impl Bucket {
    pub fn new(settings: BucketSettings) -> Bucket {
        Bucket { settings, pool: Pool::default(), idle_timeout: DEFAULT_IDLE_TIMEOUT }
    }

    /// Its address and options, for another program that uses the same bucket.
    pub fn settings(&self) -> &BucketSettings {
        &self.settings
    }

    /// Whether `other` is the same prefix on the same server, whatever its access keys are.
    pub fn is_same(&self, other: &Bucket) -> bool {
        self.settings.endpoint == other.settings.endpoint && self.to_string() == other.to_string()
    }

    /// Returns what `select` makes of the name and size of each object directly below the prefix.
    pub fn list<T>(&self, select: impl Fn(&str, u64) -> Option<T>) -> Result<Vec<T>, Fault> {
        let prefix = &self.settings.prefix;
        let list = || {
            let client = self.client()?;
            let mut selected = Vec::new();
            let mut selected_bytes = 0;
            let mut token: Option<String> = None;
            for _ in 0..MAX_PAGES {
                let mut action = client.bucket.list_objects_v2(Some(&client.keys));
                action.with_delimiter("/");
                if !prefix.is_empty() {
                    action.with_prefix(prefix);
                }
                if let Some(token) = &token {
                    action.with_continuation_token(token);
                }
                let page = xml::page(&client.text(&action, &[])?).ok_or_else(|| client.not_s3())?;
                for (name, size) in page
                    .objects
                    .iter()
                    .filter_map(|(key, size)| Some((key.strip_prefix(prefix)?, *size)))
                {
                    let Some(entry) = select(name, size) else { continue };
                    // An entry holds its name, and at most as much again in parts of it.
                    selected_bytes += size_of::<T>() + 2 * name.len();
                    if selected_bytes > MAX_LISTING_BYTES {
                        return Err(format!(
                            "it has more than {} backup files: remove old ones, or use another prefix",
                            selected.len()
                        ));
                    }
                    selected.push(entry);
                }
                match page.next {
                    None => return Ok(selected),
                    next if next == token => {
                        return Err(
                            "the server repeats one page of the listing: check it and any proxy"
                                .into(),
                        );
                    }
                    next => token = next,
                }
            }
            Err(format!(
                "it has more than {MAX_PAGES} pages of objects: give the backups a prefix of their own"
            ))
        };
        list().map_err(|why| Fault::new(format!("cannot list {self}: {why}")))
    }

    /// Starts to download the object called `name`.
    pub fn open(&self, name: &str) -> Result<impl Read + use<>, Fault> {
        let open = || {
            let client = self.client()?;
            let response = client.send(
                &client.bucket.get_object(Some(&client.keys), &self.key(name)),
                &[],
                None,
            )?;
            Ok(Download {
                body: response.into_body().into_reader(),
                client,
                started: Instant::now(),
                bytes: 0,
            })
        };
        open().map_err(|why| self.fault("read", name, why))
    }

    /// Prepares to upload the object called `name`.
    pub fn create(&self, name: &str) -> Result<Upload, Fault> {
        let client = self.client().map_err(|why| self.fault("write", name, why))?;
        Ok(Upload::new(client, self.key(name), format!("{self}/{name}")))
    }

    pub fn remove(&self, name: &str) -> Result<(), Fault> {
        let remove = |client: Client| {
            client.text(&client.bucket.delete_object(Some(&client.keys), &self.key(name)), &[])
        };
        self.client().and_then(remove).map(drop).map_err(|why| self.fault("remove", name, why))
    }

    /// Discards the parts of an upload that an earlier attempt left open.
    pub fn abort(&self, name: &str, upload_id: &str) -> Result<(), Fault> {
        let aborted =
            self.client().and_then(|client| upload::abort(&client, &self.key(name), upload_id));
        aborted.map_err(|why| self.fault("abort the upload of", name, why))
    }

    /// Appends a segment to the prefix.
    pub fn join(&self, segment: &str) -> Bucket {
        Bucket {
            settings: BucketSettings { prefix: self.key(segment) + "/", ..self.settings.clone() },
            ..self.clone()
        }
    }

    /// Splits the last segment off the prefix.
    pub fn split_last(&self) -> Option<(Bucket, String)> {
        let path = self.settings.prefix.strip_suffix('/')?;
        let (parent, name) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
        Some((
            Bucket::new(BucketSettings { prefix: parent.to_owned(), ..self.settings.clone() }),
            name.to_owned(),
        ))
    }

    /// The environment variables that make a server use this bucket, including the secret keys.
    pub fn variables(&self) -> Result<Vec<(&'static str, String)>, Fault> {
        let keys = keys::load(&self.settings.keys)
            .map_err(|why| Fault::new(format!("cannot use {self}: {why}")))?;
        let mut variables = vec![
            ("ETCD_BACKUP_URL", self.settings.url()),
            ("AWS_ACCESS_KEY_ID", keys.id),
            ("AWS_SECRET_ACCESS_KEY", keys.secret),
        ];
        variables.extend(keys.session_token.map(|token| ("AWS_SESSION_TOKEN", token)));
        variables.extend(
            self.settings.ca_file.iter().map(|path| ("AWS_CA_BUNDLE", path.display().to_string())),
        );
        Ok(variables)
    }

    fn client(&self) -> Result<Client, String> {
        Client::new(&self.settings, self.idle_timeout, &self.pool)
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.settings.prefix)
    }

    fn fault(&self, operation: &str, name: &str, why: String) -> Fault {
        Fault::new(format!("cannot {operation} {self}/{name}: {why}"))
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.fmt(f)
    }
}

/// The body of an object. It fails below the rate that an upload must reach, so that a trickle
/// cannot last forever.
struct Download {
    body: ureq::BodyReader<'static>,
    client: Client,
    started: Instant,
    bytes: u64,
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = if self.started.elapsed().as_secs() / REQUEST_TIMEOUT.as_secs()
            > self.bytes / PART_BYTES as u64
        {
            Err(ureq::Error::Timeout(ureq::Timeout::Global))
        } else {
            self.body.read(buffer).map_err(ureq::Error::from)
        };
        let count = count.map_err(|error| io::Error::other(self.client.explain(error)))?;
        self.bytes += count as u64;
        Ok(count)
    }
}
