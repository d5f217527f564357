//! Describes a certificate chain, and issues it.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SignatureAlgorithm, SigningKey};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use x509_parser::asn1_rs::{Any, FromDer};

/// An edit of the DER content of a `TBSCertificate`, for what rcgen cannot express.
pub type Patch = fn(&mut Vec<u8>);

/// A chain that is valid in every role until a case changes it.
pub struct Chain {
    name: &'static str,
    /// The trusted CA, with the common name `{name} root`.
    pub root: CertificateParams,
    /// Certificates for the root's key that follow it in the CA file.
    pub renewals: Vec<CertificateParams>,
    intermediates: Vec<CertificateParams>,
    /// The leaf for 127.0.0.1, with the common name `{name} leaf`.
    pub leaf: CertificateParams,
    /// The algorithm of all keys.
    pub algorithm: &'static SignatureAlgorithm,
    /// Which certificates are trusted and presented.
    pub shape: Shape,
    /// Applied to the root, which is then signed again.
    pub root_patch: Option<Patch>,
    /// Applied to the leaf, which is then signed again.
    pub leaf_patch: Option<Patch>,
}

/// Which certificates are trusted and presented.
#[derive(Clone, Copy)]
pub enum Shape {
    /// The root is trusted; the leaf and the intermediates are presented.
    Usual,
    /// The root is presented too.
    RootPresented,
    /// A truncated certificate is presented too.
    GarbagePresented,
    /// Only the leaf is trusted.
    LeafTrusted,
    /// Only the leaf's issuer is trusted.
    IssuerTrusted,
    /// The trusted root has the right subject, but another key.
    WrongRootKey,
}

/// The result of [`Chain::issue`].
pub struct Issued {
    /// The chain's part of the CA file.
    pub trusted_pem: String,
    /// The presented certificates and the leaf's key.
    pub identity: Arc<SingleCertAndKey>,
}

impl Chain {
    /// A root and a leaf. `name` makes the subjects unique, so that all chains can share a CA file.
    pub fn new(name: &'static str) -> Chain {
        let mut leaf = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        leaf.distinguished_name.push(DnType::CommonName, format!("{name} leaf"));
        Chain {
            name,
            root: ca(format!("{name} root")),
            renewals: Vec::new(),
            intermediates: Vec::new(),
            leaf,
            algorithm: &rcgen::PKCS_ECDSA_P256_SHA256,
            shape: Shape::Usual,
            root_patch: None,
            leaf_patch: None,
        }
    }

    /// Inserts a CA directly above the leaf. The first has the common name `{name} ca1`.
    pub fn intermediate(&mut self) -> &mut CertificateParams {
        self.intermediates.push(ca(format!("{} ca{}", self.name, self.intermediates.len() + 1)));
        self.intermediates.last_mut().unwrap()
    }

    /// Generates the keys and signs the certificates.
    pub fn issue(&self) -> Issued {
        let new_key = || KeyPair::generate_for(self.algorithm).unwrap();
        let params: Vec<_> = [&self.root].into_iter().chain(&self.intermediates).chain([&self.leaf]).collect();
        let keys: Vec<_> = params.iter().map(|_| new_key()).collect();
        let leaf_index = params.len() - 1;
        let sign = |index: usize| {
            let issuer = index.saturating_sub(1);
            let signed = params[index].signed_by(&keys[index], &Issuer::from_params(params[issuer], &keys[issuer])).unwrap();
            let patch = self.root_patch.filter(|_| index == 0).or(self.leaf_patch.filter(|_| index == leaf_index));
            patch.map_or_else(|| signed.der().clone(), |patch| patched(signed.der(), patch, &keys[issuer]))
        };
        let mut presented: Vec<_> = (1..=leaf_index).rev().map(sign).collect();
        let mut trusted = vec![sign(0)];
        match self.shape {
            Shape::Usual => {}
            Shape::RootPresented => presented.push(trusted[0].clone()),
            Shape::GarbagePresented => presented.push(trusted[0][..100].to_vec().into()),
            Shape::LeafTrusted => trusted[0] = presented[0].clone(),
            Shape::IssuerTrusted => trusted[0] = presented[1].clone(),
            Shape::WrongRootKey => trusted[0] = self.root.self_signed(&new_key()).unwrap().der().clone(),
        }
        trusted.extend(self.renewals.iter().map(|renewal| renewal.self_signed(&keys[0]).unwrap().der().clone()));
        let key = any_supported_type(&PrivateKeyDer::Pkcs8(keys[leaf_index].serialize_der().into())).unwrap();
        Issued { trusted_pem: trusted.iter().map(pem).collect(), identity: Arc::new(CertifiedKey::new(presented, key).into()) }
    }
}

fn ca(common_name: String) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn pem(der: &CertificateDer<'_>) -> String {
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64_STANDARD.encode(der))
}

fn patched(certificate: &[u8], patch: Patch, issuer_key: &KeyPair) -> CertificateDer<'static> {
    let (rest, tbs) = Any::from_der(Any::from_der(certificate).unwrap().1.data).unwrap();
    let algorithm = Any::from_der(rest).unwrap().1;
    let mut content = tbs.data.to_vec();
    patch(&mut content);
    let tbs = sequence(&[&content]);
    let signature = der(0x03, &[&[0], &issuer_key.sign(&tbs).unwrap()]);
    sequence(&[&tbs, &sequence(&[algorithm.data]), &signature]).into()
}

/// A DER element whose content is the concatenation of `parts`.
pub fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let header = match u16::try_from(content.len()).unwrap().to_be_bytes() {
        [0, low @ ..0x80] => vec![tag, low],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [header, content].concat()
}

/// A DER `SEQUENCE`.
pub fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    der(0x30, parts)
}
