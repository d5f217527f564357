//! Streams an object of unknown length, holding one part in memory and nothing on disk.

use std::io::{self, Write};

use super::client::{Client, REQUEST_TIMEOUT};
use super::xml;
use crate::error::Fault;

/// The smallest part that S3 accepts.
pub const PART_BYTES: usize = 5 << 20;
/// The most parts that S3 accepts.
const MAX_PARTS: u16 = 10_000;

/// An object that appears on [`Upload::finish`]. Dropping it earlier aborts the upload.
pub struct Upload {
    client: Client,
    key: String,
    /// The object's `s3://` URL, for messages.
    location: String,
    part: Vec<u8>,
    /// The id of the open multipart upload. An object of one part needs none.
    id: Option<String>,
    etags: Vec<String>,
    /// A write has failed. An encoder that flushes when it is dropped must not wait for the server
    /// again.
    has_failed: bool,
}

impl Upload {
    pub(super) fn new(client: Client, key: String, location: String) -> Upload {
        Upload {
            client,
            key,
            location,
            part: Vec::with_capacity(PART_BYTES),
            id: None,
            etags: Vec::new(),
            has_failed: false,
        }
    }

    /// The id of the multipart upload, once that has begun.
    pub fn id(&self) -> Option<&str> {
        self.id.as_deref()
    }

    /// Sends the rest, and makes the object visible.
    pub fn finish(mut self) -> Result<(), Fault> {
        self.complete().map_err(|why| Fault::new(format!("cannot write {}: {why}", self.location)))
    }

    fn complete(&mut self) -> Result<(), String> {
        let Some(id) = self.id.clone() else {
            return self
                .client
                .text(
                    &self.client.bucket.put_object(Some(&self.client.keys), &self.key),
                    &self.part,
                )
                .map(drop);
        };
        self.send_part(&id)?;
        let Client { bucket, keys, .. } = &self.client;
        let action = bucket.complete_multipart_upload(
            Some(keys),
            &self.key,
            &id,
            self.etags.iter().map(String::as_str),
        );
        let parts = action.clone().body().map_err(|error| format!("a part's ETag: {error}"))?;
        self.client.text(&action, parts.as_bytes())?;
        self.id = None;
        Ok(())
    }

    /// Takes what fits into the current part. The upload begins one call before its first part is
    /// sent, so that the caller can record the id first.
    fn append(&mut self, bytes: &[u8]) -> Result<usize, String> {
        if let Some(id) =
            self.id.clone().filter(|_| self.part.len() == PART_BYTES && !bytes.is_empty())
        {
            self.send_part(&id)?;
        }
        let count = bytes.len().min(PART_BYTES - self.part.len());
        self.part.extend_from_slice(&bytes[..count]);
        if self.part.len() == PART_BYTES && self.id.is_none() {
            self.id = Some(self.begin()?);
        }
        Ok(count)
    }

    /// Begins the multipart upload, and returns its id.
    fn begin(&self) -> Result<String, String> {
        let text = self.client.text(
            &self.client.bucket.create_multipart_upload(Some(&self.client.keys), &self.key),
            &[],
        )?;
        xml::upload_id(&text).ok_or_else(|| self.client.not_s3())
    }

    fn send_part(&mut self, id: &str) -> Result<(), String> {
        let number = u16::try_from(self.etags.len() + 1).ok().filter(|number| *number <= MAX_PARTS);
        let number = number.ok_or("it exceeds 48 GiB: back up to a directory instead")?;
        let action = self.client.bucket.upload_part(Some(&self.client.keys), &self.key, number, id);
        let response = self.client.send(&action, &self.part, Some(REQUEST_TIMEOUT))?;
        let etag = response
            .headers()
            .get("etag")
            .and_then(|etag| etag.to_str().ok())
            .ok_or_else(|| self.client.not_s3())?;
        self.etags.push(etag.to_owned());
        self.part.clear();
        Ok(())
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.has_failed {
            return Err(io::Error::other("the upload has failed"));
        }
        let count = self.append(bytes);
        self.has_failed = count.is_err();
        count.map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(id) = &self.id {
            // The next attempt aborts it if this fails.
            let _ = abort(&self.client, &self.key, id);
        }
    }
}

/// Discards the parts of an upload, which a server otherwise stores and bills forever.
pub(super) fn abort(client: &Client, key: &str, id: &str) -> Result<(), String> {
    client.text(&client.bucket.abort_multipart_upload(Some(&client.keys), key, id), &[]).map(drop)
}
