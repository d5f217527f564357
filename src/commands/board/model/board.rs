//! This board at one moment: its service and its k3s.
//!
//! A command gets one [`Board`], and plans from it alone. After a step that changes a unit or its
//! settings, the command asks for the next with [`Board::reinspect`].

use super::k3s::Installation;
use super::service::{Service, Unit};
use crate::terminal::Result;

/// The result of one inspection. Each part keeps its own error, because many commands need only
/// one of them, or must work while the settings are invalid.
#[derive(Clone)]
pub struct Board {
    service: Result<Service>,
    directories: Result<Service>,
    k3s: Result<Installation>,
}

impl Board {
    /// Reads both units and their settings. It changes nothing, and opens no store.
    pub fn inspect() -> Board {
        let unit = Unit::query();
        Board {
            service: unit.clone().and_then(Service::of),
            directories: unit.and_then(Service::directories_of),
            k3s: Installation::read(),
        }
    }

    /// Reads k3s alone, for a command that has no use for the service.
    pub fn inspect_k3s() -> Result<Installation> {
        Installation::read()
    }

    /// The board as it is now.
    pub fn reinspect(&self) -> Board {
        Board::inspect()
    }

    /// The same board with a `service` whose settings the command has read again, or is about to write.
    pub fn with_service(&self, service: &Service) -> Board {
        Board { service: Ok(service.clone()), ..self.clone() }
    }

    /// Fails if the unit is missing, or its settings are invalid.
    pub fn service(&self) -> Result<&Service> {
        self.service.as_ref().map_err(Clone::clone)
    }

    /// The service, for a command that replaces its settings, which may therefore be invalid. Of its
    /// `config`, only the directories are the service's.
    pub fn directories(&self) -> Result<&Service> {
        self.directories.as_ref().map_err(Clone::clone)
    }

    /// Fails if k3s's settings cannot be interpreted.
    pub fn k3s(&self) -> Result<&Installation> {
        self.k3s.as_ref().map_err(Clone::clone)
    }
}
