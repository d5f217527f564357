//! Reads the files that backups carry: root's copy of Kubernetes's files, and those of
//! `--backup-include`.

use std::path::{Path, PathBuf};

use super::attachments::{Attachment, Attachments};
use crate::config::Include;
use crate::error::{Fault, IoContext as _};

/// Returns the files in `copy` and `includes`, and a warning for each that is left out. A backup
/// without them is better than none.
pub fn read(copy: &Path, includes: &[Include]) -> (Attachments, Vec<String>) {
    let mut warnings = Vec::new();
    let copied = Attachments::load(copy).unwrap_or_else(|fault| {
        warnings
            .push(format!("backups lack Kubernetes's files: {fault}. Run `sudo bramble backup`"));
        Attachments::default()
    });
    let mut attachments = copied.clone();
    // A systemd credential for the same path dates from the start of the service.
    for include in includes.iter().filter(|include| copied.find(&include.path).is_none()) {
        match read_one(include)
            .and_then(|files| Attachments::new(attachments.iter().cloned().chain(files)))
        {
            Ok(extended) => attachments = extended,
            Err(fault) => {
                warnings.push(format!("backups lack {}: {fault}", include.path.display()))
            }
        }
    }
    (attachments, warnings)
}

fn read_one(Include { path, source }: &Include) -> Result<Vec<Attachment>, Fault> {
    let source = source.canonicalize().at("read", source)?;
    let files = Attachments::collect(std::slice::from_ref(&source))?;
    // A credential whose file is missing arrives as its fallback, a newline.
    if files.iter().all(|file| file.contents().trim_ascii().is_empty()) {
        return Err(Fault::new(format!("{} is empty", source.display())));
    }
    let rename = |file: &Attachment| {
        let below = file.path().components().skip(source.components().count());
        Attachment::new(
            &path.components().chain(below).collect::<PathBuf>(),
            file.mode(),
            file.contents().to_vec(),
        )
    };
    files.iter().map(rename).collect()
}
