//! Methods under the names that earlier releases gave them. New code uses the methods that these
//! call.

use std::time::Duration;

use crate::client::{CallId, Failure};

#[doc(hidden)]
impl crate::client::Connection {
    pub fn is_leaving(&self) -> bool {
        self.is_draining()
    }

    pub fn begin(
        &mut self,
        path: &str,
        limit: Option<Duration>,
        metadata: Option<(&str, &str)>,
    ) -> CallId {
        self.start_call(path, limit, metadata)
    }

    pub async fn turn(&mut self) -> Result<(), Failure> {
        self.drive().await
    }
}

#[doc(hidden)]
impl crate::client::Client {
    pub fn lose(&mut self, why: String) {
        self.disconnect(why);
    }
}
