//! The cluster's CA, and the certificates that it issues.
//!
//! All certificates are valid from 1970, for a board whose clock is not set. The CA does not expire
//! in practice, so a renewal changes no client's CA file. A renewal also keeps each key: it
//! replaces one file atomically, which a running member reloads.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bramble_core::config::Tls;
use bramble_core::host::{MIN_VALID_UNIX_TIME, OsRandom, Random as _, unix_time};
use bramble_core::net::tls::key_list::{Fingerprint, KeyList};
use bramble_core::net::tls::{client_config, pem};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData as _,
};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::roster::RosterEntry;
use crate::board::machine::folder::{
    self, CA_CERT, CA_KEY, CLIENT_CERT, CLIENT_KEY, MEMBER_CERT, MEMBER_KEY, REVOKED,
};
use crate::terminal::{CommandError, Result, failure};

const CA_NAME: &str = "bramble-ca";
/// The common name of the boards' client certificates. With auth enabled it is the user, and this
/// one always exists.
pub const CLIENT_NAME: &str = "root";
/// A client's second certificate. It has no common name, because the JSON gateway refuses one while
/// auth is enabled.
pub const GATEWAY_CERT: &str = "gateway.crt";
const DAY: Duration = Duration::from_secs(24 * 3600);

/// A CA with its key.
pub struct Authority {
    /// The CA's certificate, in PEM.
    pub certificate: String,
    issuer: Issuer<'static, KeyPair>,
}

/// How the certificates of one folder are issued.
pub struct Issuance<'a> {
    /// The validity of a new certificate.
    pub days: u16,
    /// Whether to replace a certificate even if it matches its key.
    pub renew: bool,
    /// The keys to replace. Any other key is kept.
    pub revoked: &'a KeyList,
}

impl Authority {
    /// Creates the CA in `dir`, or completes one whose creation was interrupted.
    pub fn create(dir: &Path) -> Result<()> {
        let key = load_or_generate_key(&dir.join(CA_KEY))?;
        folder::write(
            dir.join(CA_CERT),
            &ca_params().self_signed(&key).map_err(cannot_issue)?.pem(),
        )
    }

    /// Loads the CA in `dir`.
    pub fn load(dir: &Path) -> Result<Authority> {
        let certificate = folder::read(dir.join(CA_CERT))?;
        let path = dir.join(CA_KEY);
        match load_key(&path)? {
            Some(key) if certifies(&certificate, &key) => Ok(Authority { certificate, issuer: Issuer::new(ca_params(), key) }),
            _ => Err(failure(format!("{} is missing or is not the key of {CA_CERT}", path.display())).hint(
                "put the CA's key back, or move the directory away and run `bramble cluster new-ca --ssh` with the address of \
                 a board",
            )),
        }
    }

    /// Writes a board's keys and certificates into `dir`.
    pub fn issue(&self, board: &RosterEntry, dir: &Path, issuance: &Issuance<'_>) -> Result<()> {
        let mut hosts = board.addresses.clone();
        for host in [&board.name.to_ascii_lowercase(), "localhost", "127.0.0.1", "::1"] {
            if !hosts.iter().any(|known| known == host) {
                hosts.push(host.to_owned());
            }
        }
        // A member is a client of its peers.
        let mut member = params(&board.name, &hosts)?;
        member.extended_key_usages = vec![ServerAuth, ClientAuth];
        self.certify(member, &dir.join(MEMBER_CERT), &dir.join(MEMBER_KEY), issuance)?;
        self.issue_root_client(dir, issuance)
    }

    /// Writes the key and the certificate of a board's own clients into `dir`.
    pub fn issue_root_client(&self, dir: &Path, issuance: &Issuance<'_>) -> Result<()> {
        self.certify(
            client_params(CLIENT_NAME)?,
            &dir.join(CLIENT_CERT),
            &dir.join(CLIENT_KEY),
            issuance,
        )
    }

    /// Writes the key and both certificates of the client `name` into `dir`.
    pub fn issue_client(&self, name: &str, dir: &Path, issuance: &Issuance<'_>) -> Result<()> {
        let mut gateway = client_params(name)?;
        gateway.distinguished_name = DistinguishedName::new();
        gateway.distinguished_name.push(DnType::OrganizationalUnitName, name);
        self.certify(
            client_params(name)?,
            &dir.join(CLIENT_CERT),
            &dir.join(CLIENT_KEY),
            issuance,
        )?;
        self.certify(gateway, &dir.join(GATEWAY_CERT), &dir.join(CLIENT_KEY), issuance)
    }

    fn certify(
        &self,
        mut params: CertificateParams,
        cert_file: &Path,
        key_file: &Path,
        issuance: &Issuance<'_>,
    ) -> Result<()> {
        let mut key = load_or_generate_key(key_file)?;
        if issuance.revoked.contains(&fingerprint(&key)) {
            key = generate_key(key_file)?;
        }
        if !issuance.renew
            && folder::read_if_exists(cert_file)?
                .is_some_and(|certificate| certifies(&certificate, &key))
        {
            return Ok(());
        }
        // This machine's clock may not be set either.
        params.not_after =
            (UNIX_EPOCH + unix_time().max(MIN_VALID_UNIX_TIME) + DAY * issuance.days.into()).into();
        params.use_authority_key_identifier_extension = true;
        folder::write(cert_file, &params.signed_by(&key, &self.issuer).map_err(cannot_issue)?.pem())
    }
}

/// Writes a new CA's certificate into the empty `dir`, with the keys and certificates of a member
/// on loopback and of its client.
///
/// They expire with the CA, so nothing renews them, and the CA's key is not stored. [`check`] fails
/// until all files are there.
pub fn issue_for_loopback(dir: &Path) -> Result<()> {
    let ca_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(cannot_issue)?;
    let ca = ca_params().self_signed(&ca_key).map_err(cannot_issue)?;
    let issuer = Issuer::new(ca_params(), ca_key);
    let mut member = params("localhost", &["localhost".into(), "127.0.0.1".into()])?;
    member.extended_key_usages = vec![ServerAuth, ClientAuth];
    for (params, cert_file, key_file) in
        [(member, MEMBER_CERT, MEMBER_KEY), (client_params(CLIENT_NAME)?, CLIENT_CERT, CLIENT_KEY)]
    {
        let key = generate_key(&dir.join(key_file))?;
        folder::write(
            dir.join(cert_file),
            &params.signed_by(&key, &issuer).map_err(cannot_issue)?.pem(),
        )?;
    }
    folder::write(dir.join(CA_CERT), &ca.pem())
}

/// The parameters of a client certificate. It has no host name, and the peer port requires the name
/// `localhost`.
fn client_params(user: &str) -> Result<CertificateParams> {
    let mut params = params(user, &[])?;
    params.extended_key_usages = vec![ClientAuth];
    Ok(params)
}

fn params(common_name: &str, hosts: &[String]) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts).map_err(cannot_issue)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.not_before = UNIX_EPOCH.into();
    // rcgen would derive the serial number from the key, which a renewal keeps.
    params.serial_number = Some((OsRandom::new().next_u64() | 1).into());
    Ok(params)
}

/// The CA's parameters. Its expiry is rcgen's default, the year 4096.
fn ca_params() -> CertificateParams {
    let mut params = params(CA_NAME, &[]).expect("only a host can be invalid");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn cannot_issue(error: rcgen::Error) -> CommandError {
    failure(format!("cannot issue a certificate: {error}"))
}

fn load_key(path: &Path) -> Result<Option<KeyPair>> {
    let Some(text) = folder::read_if_exists(path)? else { return Ok(None) };
    let damaged =
        || failure(format!("{} is damaged, or `bramble cluster` did not write it", path.display()));
    parse_key(&text).map(Some).ok_or_else(damaged)
}

fn parse_key(text: &str) -> Option<KeyPair> {
    KeyPair::from_pkcs8_der_and_sign_algo(&first_block(text).into(), &rcgen::PKCS_ECDSA_P256_SHA256)
        .ok()
}

fn load_or_generate_key(path: &Path) -> Result<KeyPair> {
    load_key(path)?.map_or_else(|| generate_key(path), Ok)
}

fn generate_key(path: &Path) -> Result<KeyPair> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(cannot_issue)?;
    folder::write(path, &key.serialize_pem())?;
    Ok(key)
}

/// The content of the first PEM block. Empty if there is none.
fn first_block(text: &str) -> Vec<u8> {
    pem::blocks(text.as_bytes()).into_iter().next().map(|block| block.der).unwrap_or_default()
}

/// Whether a PEM certificate is for `key`.
fn certifies(certificate: &str, key: &KeyPair) -> bool {
    X509Certificate::from_der(&first_block(certificate)).is_ok_and(|(_, parsed)| {
        *parsed.public_key().subject_public_key.data == *key.public_key_raw()
    })
}

/// The keys that a folder holds or has a certificate for. Damaged files are skipped.
pub fn fingerprints(dir: &Path) -> Result<Vec<Fingerprint>> {
    let mut found = Vec::new();
    for (cert_file, key_file) in [(MEMBER_CERT, MEMBER_KEY), (CLIENT_CERT, CLIENT_KEY)] {
        let certificate = folder::read_if_exists(dir.join(cert_file))?.unwrap_or_default();
        found.extend(certified_key(&certificate));
        let key = folder::read_if_exists(dir.join(key_file))?.unwrap_or_default();
        found.extend(parse_key(&key).as_ref().map(fingerprint));
    }
    Ok(found)
}

/// The key of a PEM certificate.
pub fn certified_key(certificate: &str) -> Option<Fingerprint> {
    Fingerprint::of_certificate(&first_block(certificate))
}

fn fingerprint(key: &KeyPair) -> Fingerprint {
    Fingerprint::of_key(&key.subject_public_key_info())
}

/// The TLS settings for one of the key pairs in a board's folder. They refuse a server whose key
/// the folder revokes.
pub fn tls(dir: &Path, cert_file: &str, key_file: &str) -> Tls {
    let file = |name| Some(dir.join(name));
    Tls {
        trusted_ca_file: file(CA_CERT),
        client_cert_file: file(cert_file),
        client_key_file: file(key_file),
        crl_file: file(REVOKED).filter(|path| path.exists()),
        ..Tls::default()
    }
}

/// Checks that the certificates in a board's folder load, match their keys and have not expired.
pub fn check(dir: &Path) -> Result<()> {
    check_pair(dir, MEMBER_CERT, MEMBER_KEY)?;
    check_pair(dir, CLIENT_CERT, CLIENT_KEY)
}

/// Like [`check`], for one certificate and its key.
pub fn check_pair(dir: &Path, cert_file: &str, key_file: &str) -> Result<()> {
    client_config(&tls(dir, cert_file, key_file))
        .map_err(|why| failure(why).remedy("Copy the folder again"))?;
    let path = dir.join(cert_file);
    let der = first_block(&folder::read(&path)?);
    let expiry = X509Certificate::from_der(&der)
        .map_or(0, |(_, parsed)| parsed.validity().not_after.timestamp());
    if u64::try_from(expiry).unwrap_or(0) <= unix_time().as_secs() {
        let path = path.display();
        return Err(failure(format!("{path} has expired"))
            .hint("check this board's clock, or run `bramble cluster renew`"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_certificates_are_valid_whatever_the_clock_says() {
        let dir = tempfile::tempdir().unwrap();
        issue_for_loopback(dir.path()).unwrap();
        assert_eq!(check(dir.path()), Ok(()));
        for name in [CA_CERT, MEMBER_CERT, CLIENT_CERT] {
            let der = first_block(&folder::read(dir.path().join(name)).unwrap());
            let validity = X509Certificate::from_der(&der).unwrap().1.validity().clone();
            assert_eq!(
                [validity.not_before, validity.not_after].map(|time| time.to_datetime().year()),
                [1970, 4096]
            );
        }
        assert!(!dir.path().join(CA_KEY).exists());
        std::fs::remove_file(dir.path().join(CA_CERT)).unwrap();
        assert!(check(dir.path()).is_err());
    }
}
