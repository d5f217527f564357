//! Validates the TLS flags against each other. The files are opened later, by `net::tls`.

use super::table::RawArgs;
use super::url::{AllUrls, Url};
use super::value::{List, path};
use super::{Notice, Tls, TlsVersion};
use crate::go::quote;

/// The supported TLS 1.2 cipher suites, by Go's names.
const SUPPORTED_SUITES: [&str; 6] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

/// Other names that Go accepts: TLS 1.3 suites, which are not configurable, and weak suites.
const IGNORED_SUITES: [&str; 19] = [
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];

/// The minimum and maximum TLS version.
pub fn versions(raw: &RawArgs) -> Result<(TlsVersion, TlsVersion), String> {
    let min_text = raw.tls_min_version.as_deref().unwrap_or("TLS1.2");
    let max_text = raw.tls_max_version.as_deref().unwrap_or("");
    let min = version(min_text)?.unwrap_or(TlsVersion::Tls12);
    let max = version(max_text)?.unwrap_or(TlsVersion::Tls13);
    if min > max {
        return Err(format!("min version ({min_text}) is greater than max version ({max_text})"));
    }
    if min == TlsVersion::Tls13 && !suites(raw).is_empty() {
        return Err("cipher suites cannot be configured when only TLS1.3 is enabled".into());
    }
    Ok((min, max))
}

fn version(text: &str) -> Result<Option<TlsVersion>, String> {
    match text {
        "" => Ok(None),
        "TLS1.2" => Ok(Some(TlsVersion::Tls12)),
        "TLS1.3" => Ok(Some(TlsVersion::Tls13)),
        _ => {
            Err(format!("unexpected TLS version {} (must be one of: TLS1.2, TLS1.3)", quote(text)))
        }
    }
}

fn suites(raw: &RawArgs) -> &[String] {
    raw.cipher_suites.as_ref().map_or(&[], |List(suites)| suites)
}

/// The supported suites among `--cipher-suites`. Each unsupported one adds a warning.
fn cipher_suites(raw: &RawArgs, notices: &mut Vec<Notice>) -> Result<Vec<String>, String> {
    let mut supported = Vec::new();
    for given in suites(raw) {
        let name = match given.as_str() {
            "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305" | "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305" => {
                format!("{given}_SHA256")
            }
            _ => given.clone(),
        };
        if SUPPORTED_SUITES.contains(&name.as_str()) {
            supported.push(name);
        } else if IGNORED_SUITES.contains(&name.as_str()) {
            notices.push(
                Notice::warn("ignoring TLS cipher suite that is unsupported or not configurable")
                    .with("cipher-suite", &name),
            );
        } else {
            return Err(format!("unexpected TLS cipher suite {}", quote(given)));
        }
    }
    Ok(supported)
}

/// Builds the TLS settings for client and for peer connections, in that order.
pub fn both(
    raw: &RawArgs,
    versions: (TlsVersion, TlsVersion),
    notices: &mut Vec<Notice>,
) -> Result<(Tls, Tls), String> {
    let names = |list: &Option<List>| list.clone().unwrap_or_default().0;
    let years = raw.self_signed_cert_validity.filter(|years| *years > 0).unwrap_or(1);
    let years = u32::try_from(years).ok().filter(|years| *years <= 1000);
    let years = years.ok_or("--self-signed-cert-validity must be at most 1000 years")?;
    let cipher_suites = cipher_suites(raw, notices)?;
    let mut min_version = versions.0;
    if cipher_suites.is_empty() && !suites(raw).is_empty() {
        let problem = format!(
            "--cipher-suites lists no supported suite; choose from {}",
            SUPPORTED_SUITES.join(", ")
        );
        if versions.1 == TlsVersion::Tls12 {
            return Err(problem);
        }
        notices.push(Notice::warn(&format!("TLS 1.2 is disabled: {problem}")));
        min_version = TlsVersion::Tls13;
    }
    let common = Tls {
        self_signed_validity_years: years,
        cipher_suites,
        min_version,
        max_version: versions.1,
        ..Tls::default()
    };
    let client = Tls {
        cert_file: path(&raw.cert_file),
        key_file: path(&raw.key_file),
        client_cert_file: path(&raw.client_cert_file),
        client_key_file: path(&raw.client_key_file),
        trusted_ca_file: path(&raw.trusted_ca_file),
        client_cert_auth: raw.client_cert_auth.unwrap_or(false),
        crl_file: path(&raw.client_crl_file),
        auto_tls: raw.auto_tls.unwrap_or(false),
        allowed_hostnames: names(&raw.client_cert_allowed_hostname),
        allowed_cns: names(&raw.client_cert_allowed_cn),
        ..common.clone()
    };
    let peer = Tls {
        cert_file: path(&raw.peer_cert_file),
        key_file: path(&raw.peer_key_file),
        client_cert_file: path(&raw.peer_client_cert_file),
        client_key_file: path(&raw.peer_client_key_file),
        trusted_ca_file: path(&raw.peer_trusted_ca_file),
        client_cert_auth: raw.peer_client_cert_auth.unwrap_or(false),
        crl_file: path(&raw.peer_crl_file),
        auto_tls: raw.peer_auto_tls.unwrap_or(false),
        allowed_hostnames: names(&raw.peer_cert_allowed_hostname),
        allowed_cns: names(&raw.peer_cert_allowed_cn),
        skip_client_san_verification: raw.peer_skip_client_san_verification.unwrap_or(false),
        ..common
    };
    Ok((
        apply_implied_settings(client, "client", notices),
        apply_implied_settings(peer, "peer", notices),
    ))
}

/// Applies etcd's implicit rules: certificate files override auto TLS, and the flags that restrict
/// clients need a trusted CA file. `side` is "client" or "peer".
fn apply_implied_settings(mut tls: Tls, side: &str, notices: &mut Vec<Notice>) -> Tls {
    if tls.auto_tls && has_files(&tls) {
        notices.push(Notice::warn(&format!("ignoring {side} auto TLS since certs given")));
        tls.auto_tls = false;
    }
    if tls.auto_tls {
        tls = without_unused_by_auto_tls(tls, side, notices);
    }
    let (prefix, ca_flag) = if side == "peer" {
        ("peer", "--peer-trusted-ca-file")
    } else {
        ("client", "--trusted-ca-file")
    };
    let flags = [
        ("crl-file", tls.crl_file.is_some()),
        ("cert-allowed-hostname", !tls.allowed_hostnames.is_empty()),
        ("cert-allowed-cn", !tls.allowed_cns.is_empty()),
    ];
    // etcd ignores these flags silently, but an operator who sets one expects access to be
    // restricted.
    for (flag, _) in flags.iter().filter(|(_, given)| *given && tls.trusted_ca_file.is_none()) {
        let text = format!(
            "--{prefix}-{flag} has no effect: client certificates are not requested without {ca_flag}"
        );
        notices.push(Notice::warn(&text));
    }
    tls
}

/// etcd discards the other TLS flags of a side that uses auto TLS. This does the same, with a
/// warning, except for the flags that authenticate clients: they work with a generated certificate,
/// and discarding them would admit anyone. No CA can verify a peer's generated certificate.
fn without_unused_by_auto_tls(mut tls: Tls, side: &str, notices: &mut Vec<Notice>) -> Tls {
    use std::mem::take;
    let prefix = if side == "peer" { "peer-" } else { "" };
    let mut flags = vec![
        ("client-cert-file", tls.client_cert_file.take().is_some()),
        ("client-key-file", tls.client_key_file.take().is_some()),
    ];
    let mut consequence = "";
    if side == "peer" {
        flags.extend([
            ("trusted-ca-file", tls.trusted_ca_file.take().is_some()),
            ("client-cert-auth", take(&mut tls.client_cert_auth)),
            ("crl-file", tls.crl_file.take().is_some()),
            ("cert-allowed-cn", !take(&mut tls.allowed_cns).is_empty()),
            ("cert-allowed-hostname", !take(&mut tls.allowed_hostnames).is_empty()),
        ]);
        consequence = ": peers are not authenticated; set --peer-cert-file and --peer-key-file to authenticate them";
    } else if tls.trusted_ca_file.is_some() {
        notices.push(Notice::warn("clients need a certificate signed by --trusted-ca-file, which etcd ignores with --auto-tls"));
    } else if !tls.allowed_cns.is_empty() {
        // Neither list has an effect without a CA, so the two do not conflict.
        tls.allowed_hostnames.clear();
    }
    let given: Vec<_> = flags
        .iter()
        .filter(|(_, given)| *given)
        .map(|(flag, _)| format!("--{prefix}{flag}"))
        .collect();
    if !given.is_empty() {
        notices.push(Notice::warn(&format!(
            "ignoring {} because of --{prefix}auto-tls{consequence}",
            given.join(", ")
        )));
    }
    tls
}

fn has_files(tls: &Tls) -> bool {
    tls.cert_file.is_some() || tls.key_file.is_some()
}

/// Whether a certificate is configured or will be generated.
fn has_certificate(tls: &Tls) -> bool {
    has_files(tls) || tls.auto_tls
}

/// Checks the flags against the URLs they are for, in etcd's order.
pub fn check_urls(
    raw: &RawArgs,
    client: &Tls,
    peer: &Tls,
    urls: &AllUrls,
    notices: &mut Vec<Notice>,
) -> Result<(), String> {
    let client_urls: Vec<&Url> =
        urls.listen_client.iter().chain(&urls.listen_client_http).collect();
    let peer_urls: Vec<&Url> = urls.listen_peer.iter().collect();
    warn_ignored_flags(
        &client_urls,
        client,
        raw.client_cert_auth == Some(true),
        ("client-url", "http or unix", ""),
        notices,
    );
    warn_ignored_flags(
        &peer_urls,
        peer,
        raw.peer_client_cert_auth == Some(true),
        ("peer-url", "HTTP", "peer-"),
        notices,
    );
    if let Some(url) = peer_urls.iter().find(|url| url.scheme.tls()) {
        if !has_certificate(peer) {
            return Err(format!(
                "cannot listen on TLS for {}: KeyFile and CertFile are not presented",
                url.host
            ));
        }
        check_files(peer, "peer-")?;
    }
    if let Some(url) = client_urls.iter().find(|url| url.scheme.tls()) {
        if !has_certificate(client) {
            let text = "TLS key/cert (--cert-file, --key-file) must be provided for client url";
            return Err(format!("{text} {} with HTTPS scheme", url.text));
        }
        check_files(client, "")?;
    }
    if urls.listen_metrics.iter().any(|url| url.scheme.tls()) {
        if !has_certificate(client) {
            return Err("client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url".into());
        }
        check_files(client, "")?;
    }
    Ok(())
}

/// Warns about TLS flags that have no effect on a plaintext URL.
fn warn_ignored_flags(
    urls: &[&Url],
    tls: &Tls,
    auth: bool,
    (key, plain, prefix): (&'static str, &str, &str),
    notices: &mut Vec<Notice>,
) {
    for url in urls.iter().filter(|url| !url.scheme.tls()) {
        if has_files(tls) {
            let text = format!(
                "scheme is {plain} while key and cert files are present; ignoring key and cert files"
            );
            notices.push(Notice::warn(&text).with(key, &url.text));
        }
        if auth {
            let text = format!(
                "scheme is {plain} while --{prefix}client-cert-auth is enabled; ignoring client cert auth for this URL"
            );
            notices.push(Notice::warn(&text).with(key, &url.text));
        }
    }
}

fn check_files(tls: &Tls, prefix: &str) -> Result<(), String> {
    let shown = |file: &Option<std::path::PathBuf>| {
        file.as_ref().map(|file| file.display().to_string()).unwrap_or_default()
    };
    if !tls.auto_tls && (tls.cert_file.is_none() || tls.key_file.is_none()) {
        let key = shown(&tls.key_file);
        let cert = shown(&tls.cert_file);
        return Err(format!("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]"));
    }
    if tls.client_cert_file.is_some() != tls.client_key_file.is_some() {
        let key = shown(&tls.client_key_file);
        let cert = shown(&tls.client_cert_file);
        return Err(format!(
            "ClientKeyFile and ClientCertFile must both be present or both absent: key: {key}, cert: {cert}]"
        ));
    }
    if !tls.allowed_cns.is_empty() && !tls.allowed_hostnames.is_empty() {
        let cns = list(&tls.allowed_cns);
        let hosts = list(&tls.allowed_hostnames);
        return Err(format!(
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns={cns}, hostnames={hosts})"
        ));
    }
    if tls.client_cert_auth && tls.trusted_ca_file.is_none() {
        return Err(format!(
            "--{prefix}client-cert-auth needs --{prefix}trusted-ca-file to verify certificates"
        ));
    }
    Ok(())
}

/// A list as Go's `%q` prints it.
fn list(names: &[String]) -> String {
    format!("[{}]", names.iter().map(|name| quote(name)).collect::<Vec<_>>().join(" "))
}
