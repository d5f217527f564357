//! Writes the pieces of a backup log, independently of the server. The `backup` benchmark uses it
//! too.

use std::fs;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bramble_core::pb::mvccpb::KeyValue;
use prost::Message;
use prost::encoding::{int64, string};

/// The end of a log.
pub struct LogWriter {
    dir: PathBuf,
    base: String,
    previous: String,
    count: u32,
    pub revision: i64,
}

impl LogWriter {
    /// Starts the log of the full backup at `path`.
    pub fn new(path: &Path) -> LogWriter {
        let mut snapshot = Vec::new();
        flate2::read::MultiGzDecoder::new(fs::File::open(path).unwrap())
            .read_to_end(&mut snapshot)
            .unwrap();
        let stem = path.to_str().unwrap().strip_suffix(".db.gz").unwrap();
        let dir = PathBuf::from(format!("{stem}.log"));
        fs::create_dir(&dir).unwrap();
        let revision = stem.rsplit_once("-rev").unwrap().1.parse().unwrap();
        LogWriter {
            dir,
            base: BASE64_STANDARD.encode(&snapshot[snapshot.len() - 32..]),
            previous: String::new(),
            count: 0,
            revision,
        }
    }

    /// Adds a piece that ends at `revision`, and returns its path. `fields` end its header.
    pub fn append(
        &mut self,
        revision: i64,
        compacted: i64,
        fields: &[u8],
        records: &[u8],
    ) -> PathBuf {
        let mut header = Vec::new();
        string::encode(1, &self.base, &mut header);
        string::encode(2, &self.previous, &mut header);
        (3..)
            .zip([self.revision, revision, compacted])
            .for_each(|(tag, value)| int64::encode(tag, &value, &mut header));
        header.extend(fields);
        let piece = [
            &b"BRAMBLOG\0\0\0\x01"[..],
            &(header.len() as u32).to_be_bytes(),
            &header,
            records,
            &[0],
        ]
        .concat();
        self.count += 1;
        self.revision = revision;
        self.previous = format!("{:06}-20270115T080000Z-rev{revision}-0.gz", self.count);
        let path = self.dir.join(&self.previous);
        let mut file = flate2::write::GzEncoder::new(
            fs::File::create(&path).unwrap(),
            flate2::Compression::fast(),
        );
        file.write_all(
            &[&piece, ring::digest::digest(&ring::digest::SHA256, &piece).as_ref()].concat(),
        )
        .unwrap();
        file.finish().unwrap();
        path
    }
}

/// The record of the first row of revision `main`.
pub fn row(main: i64, kv: &KeyValue) -> Vec<u8> {
    [
        &[1][..],
        &main.to_be_bytes(),
        &[0; 4],
        &(kv.encoded_len() as u32).to_be_bytes(),
        &kv.encode_to_vec(),
    ]
    .concat()
}
