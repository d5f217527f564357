//! The log lines that announce a ready member. Start scripts wait for them, so they have etcd's
//! texts.

use crate::config::Config;

/// Logs one line for each client listener, and then the ready line.
pub(super) fn log(config: &Config) {
    for url in config.listen_client_urls.iter().chain(&config.listen_client_http_urls) {
        let manner = if url.tls { "securely" } else { "insecurely; this is strongly discouraged!" };
        log::info!(address:% = url.url; "serving client traffic {manner}");
    }
    log::info!("ready to serve client requests");
}
