//! `close`: makes the stopped service require the loopback certificates. The package runs it before
//! the service's first start, possibly without a running systemd.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use bramble_core::config::LOOPBACK_TLS_DIR;

use super::machine::access;
use super::machine::paths::{CLUSTER_DROP_IN, OWNERS_VARIABLES};
use super::model::k3s::state::SWITCH;
use super::model::pki::roster::CLIENT_PORT;
use super::model::service::tuning::{Tuning, has_plain_listener};
use super::model::service::{Unit, reload_units};
use super::operation::{self, Kind};
use crate::board::steps::service::without_busy_listener;
use crate::terminal::{CommandError, Result, failure};

/// Runs the command.
pub fn run() -> Result<()> {
    access::check_is_root("close changes the service")?;
    let _lock = operation::lock(Kind::Switch)?;
    let unit = Unit::query().ok();
    let present = Tuning::read()?;
    if Path::new(CLUSTER_DROP_IN).exists() {
        println_lossy!("The store already requires the certificates of its cluster.");
        return Ok(());
    }
    if !(present.tls && present.has_its_keys()) {
        check_is_stopped(unit.as_ref()).map_err(CommandError::unchanged)?;
        closed(present).save()?;
    }
    if unit.is_some() {
        reload_units()?;
    }
    if has_plain_listener() {
        println_lossy!("The listen URLs in {OWNERS_VARIABLES} keep the store open.");
    } else {
        println_lossy!("The store requires the client certificate in {LOOPBACK_TLS_DIR}.");
    }
    Ok(())
}

/// A running service has clients, which would be locked out at its next restart.
fn check_is_stopped(unit: Option<&Unit>) -> Result<()> {
    if unit.is_none_or(Unit::is_stopped) {
        return Ok(());
    }
    Err(failure("bramble.service is running").remedy(format!(
        "With k3s, run `{SWITCH}` instead, which gives it the certificate. Otherwise, first run `sudo systemctl stop bramble`"
    )))
}

/// An etcd that has the client port stops before the service starts, and then frees its metrics
/// port too.
fn closed(present: Tuning) -> Tuning {
    let replaces_etcd = TcpListener::bind((Ipv4Addr::LOCALHOST, CLIENT_PORT)).is_err();
    if replaces_etcd { present.closed() } else { without_busy_listener(present.closed()) }
}
