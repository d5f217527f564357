//! Reads the files of `--backup-include`.

use std::path::PathBuf;

use super::attachments::{Attachment, Attachments};
use crate::config::Include;
use crate::error::Fault;

/// Returns the files, and a warning for each of `includes` that is left out. A backup without them is better than none.
pub fn read(includes: &[Include]) -> (Attachments, Vec<String>) {
    let mut attachments = Attachments::default();
    let mut warnings = Vec::new();
    for include in includes {
        match read_one(include).and_then(|files| Attachments::new(attachments.iter().cloned().chain(files))) {
            Ok(extended) => attachments = extended,
            Err(fault) => warnings.push(format!("backups lack {}: {fault}", include.path.display())),
        }
    }
    (attachments, warnings)
}

fn read_one(Include { path, source }: &Include) -> Result<Vec<Attachment>, Fault> {
    let source = source.canonicalize().map_err(|error| Fault::io("read", source, &error))?;
    let files = Attachments::collect(std::slice::from_ref(&source))?;
    // A credential whose file is missing arrives as its fallback, a newline.
    if files.iter().all(|file| file.contents().trim_ascii().is_empty()) {
        return Err(Fault::new(format!("{} is empty", source.display())));
    }
    let rename = |file: &Attachment| {
        let below = file.path().components().skip(source.components().count());
        Attachment::new(&path.components().chain(below).collect::<PathBuf>(), file.mode(), file.contents().to_vec())
    };
    files.iter().map(rename).collect()
}
