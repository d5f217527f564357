//! Extension traits that give the other packages some private methods of released types. A `pub`
//! method would become part of the API of `bramble`, which re-exports those types, but not these
//! traits.

use std::time::Duration;

use crate::config::{Backups, Config, Include};
use crate::data_dir::DataDir;
use crate::error::{Fault, FaultKind};

pub trait ConfigExt {
    /// See [`Config::dirs`].
    fn dirs(&self) -> DataDir;
}

impl ConfigExt for Config {
    fn dirs(&self) -> DataDir {
        Config::dirs(self)
    }
}

/// Reads the fields of [`Backups`] that have these names.
pub trait BackupsExt {
    fn log_interval(&self) -> Option<Duration>;
    fn includes(&self) -> &[Include];
    fn no_encryption(&self) -> bool;
}

impl BackupsExt for Backups {
    fn log_interval(&self) -> Option<Duration> {
        self.log_interval
    }

    fn includes(&self) -> &[Include] {
        &self.includes
    }

    fn no_encryption(&self) -> bool {
        self.no_encryption
    }
}

/// Calls the methods of [`Fault`] that have these names.
pub trait FaultExt {
    fn cause(&self) -> &str;
    fn diagnosis(&self) -> String;
    fn kind(&self) -> FaultKind;
    fn errno(&self) -> Option<i32>;
    fn is_corruption(&self) -> bool;
    fn is_from_disk(&self) -> bool;
}

impl FaultExt for Fault {
    fn cause(&self) -> &str {
        Fault::cause(self)
    }

    fn diagnosis(&self) -> String {
        Fault::diagnosis(self)
    }

    fn kind(&self) -> FaultKind {
        Fault::kind(self)
    }

    fn errno(&self) -> Option<i32> {
        Fault::errno(self)
    }

    fn is_corruption(&self) -> bool {
        Fault::is_corruption(self)
    }

    fn is_from_disk(&self) -> bool {
        Fault::is_from_disk(self)
    }
}
