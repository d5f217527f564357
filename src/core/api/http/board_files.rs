//! `/board/NAME`: the public files that `bramble cluster install` has given this board. The same
//! command reads them from the other boards, so that an old folder undoes nothing.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use http::{Response, StatusCode};

use super::{error, not_found, plain};
use crate::config::{CLUSTER_DIR, CLUSTER_RECORD_FILES};

/// Responds with one of the files.
pub(super) async fn serve(name: &str) -> Response<Bytes> {
    let Some(name) = CLUSTER_RECORD_FILES.into_iter().find(|file| *file == name) else {
        return not_found();
    };
    match smol::unblock(move || fs::read(Path::new(CLUSTER_DIR).join(name))).await {
        Ok(contents) => plain(StatusCode::OK, contents),
        Err(cause) => error(StatusCode::NOT_FOUND, &format!("cannot read {name}: {cause}")),
    }
}
