//! Describes a certificate chain, and issues it.

use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{SignatureScheme, SupportedProtocolVersion};

use super::der::{bit_string, children, pem, sequence};
use super::keys::{Key, KeyType};

/// An edit of a certificate before it is signed, for what rcgen cannot express.
pub type Patch = fn(&mut Fields);

/// The DER of each field of a certificate (RFC 5280 §4.1). An empty field is absent.
#[allow(missing_docs, reason = "the RFC defines the fields")]
pub struct Fields {
    pub version: Vec<u8>,
    pub serial: Vec<u8>,
    pub algorithm: Vec<u8>,
    pub issuer: Vec<u8>,
    pub validity: Vec<u8>,
    pub subject: Vec<u8>,
    pub key: Vec<u8>,
    pub extensions: Vec<u8>,
    pub outer_algorithm: Vec<u8>,
}

/// A chain that is valid in every role until a case changes it.
pub struct Chain {
    /// The prefix of the common names. It makes the subjects unique, so that all chains can share a
    /// CA file.
    name: String,
    /// The trusted CA, with the common name `{name} root`.
    pub root: CertificateParams,
    /// Certificates for the root's key that follow it in the CA file.
    pub renewals: Vec<CertificateParams>,
    intermediates: Vec<CertificateParams>,
    /// The leaf for 127.0.0.1, with the common name `{name} leaf`.
    pub leaf: CertificateParams,
    /// The key type of all CAs, and the algorithm with which they sign.
    pub ca_key: (KeyType, SignatureScheme),
    /// The key type of the leaf, and the algorithm with which it signs handshakes.
    pub leaf_key: (KeyType, SignatureScheme),
    /// The version of the handshakes.
    pub version: &'static SupportedProtocolVersion,
    /// Which certificates are trusted and presented.
    pub shape: Shape,
    /// Whether the trusted certificate has another key than the one that signed.
    pub has_wrong_signer: bool,
    /// Whether the leaf has another key than the one that signs handshakes.
    pub has_wrong_leaf_key: bool,
    /// Applied to the root.
    pub root_patch: Option<Patch>,
    /// Applied to each intermediate.
    pub intermediate_patch: Option<Patch>,
    /// Applied to the leaf.
    pub leaf_patch: Option<Patch>,
}

/// Which certificates are trusted and presented.
#[derive(Clone, Copy)]
pub enum Shape {
    /// The root is trusted; the leaf and the intermediates are presented.
    Usual,
    /// The root is presented too.
    RootPresented,
    /// The intermediates are presented from the top down, and twice.
    Disordered,
    /// The intermediates are not presented.
    Incomplete,
    /// A truncated certificate is presented too.
    GarbagePresented,
    /// An unrelated certificate, `{name} extra`, is presented too, with this patch.
    ExtraPresented(Patch),
    /// This many self-signed certificates with the subject of the leaf's issuer precede that
    /// issuer.
    Decoys(usize),
    /// Only the leaf is trusted.
    LeafTrusted,
    /// The leaf signs itself, and is trusted.
    SelfSigned,
    /// Only the leaf's issuer is trusted.
    IssuerTrusted,
}

/// The result of [`Chain::issue`].
pub struct Issued {
    /// The chain's part of the CA file.
    pub trusted_pem: String,
    /// The presented certificates, followed by the leaf's key.
    pub identity_pem: String,
    /// The presented certificates and the leaf's key.
    pub identity: Arc<SingleCertAndKey>,
    /// The version of the handshakes.
    pub version: &'static SupportedProtocolVersion,
}

/// The contents and the key of one certificate.
type Entity<'a> = (&'a CertificateParams, &'a Key);

impl Chain {
    /// A root and a leaf, with P-256 keys, for TLS 1.3.
    pub fn new(name: String) -> Chain {
        let mut leaf = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        leaf.distinguished_name = subject(&name, "leaf");
        let key = (KeyType::P256, KeyType::P256.usual_scheme());
        Chain {
            root: ca(&name, "root"),
            name,
            renewals: Vec::new(),
            intermediates: Vec::new(),
            leaf,
            ca_key: key,
            leaf_key: key,
            version: &TLS13,
            shape: Shape::Usual,
            has_wrong_signer: false,
            has_wrong_leaf_key: false,
            root_patch: None,
            intermediate_patch: None,
            leaf_patch: None,
        }
    }

    /// Inserts a CA directly above the leaf. The first has the common name `{name} ca1`.
    pub fn intermediate(&mut self) -> &mut CertificateParams {
        self.intermediates.push(ca(&self.name, &format!("ca{}", self.intermediates.len() + 1)));
        self.intermediates.last_mut().unwrap()
    }

    /// Gives the leaf a key of this type.
    pub fn leaf_with(&mut self, key: KeyType) {
        self.leaf_key = (key, key.usual_scheme());
    }

    /// Uses TLS 1.2, in which the leaf signs with `key` and `scheme`.
    pub fn tls12_with(&mut self, key: KeyType, scheme: SignatureScheme) {
        (self.version, self.leaf_key) = (&TLS12, (key, scheme));
    }

    /// Generates the keys and signs the certificates.
    pub fn issue(&self) -> Issued {
        let params: Vec<_> =
            [&self.root].into_iter().chain(&self.intermediates).chain([&self.leaf]).collect();
        let leaf = params.len() - 1;
        let key_types = (0..leaf).map(|_| self.ca_key).chain([self.leaf_key]);
        let keys: Vec<_> = key_types.map(|(kind, scheme)| Key::new(kind, scheme)).collect();
        let issue = |index: usize, has_wrong_key: bool| {
            let issuer = if matches!(self.shape, Shape::SelfSigned) {
                index
            } else {
                index.saturating_sub(1)
            };
            let patch = match index {
                0 => self.root_patch,
                _ if index == leaf => self.leaf_patch,
                _ => self.intermediate_patch,
            };
            sign((params[index], &keys[index]), (params[issuer], &keys[issuer]), |fields| {
                if has_wrong_key {
                    fields.key = keys[index].other_public();
                }
                patch.into_iter().for_each(|patch| patch(fields));
            })
        };
        // From the root to the leaf.
        let mut all: Vec<_> = (0..=leaf)
            .map(|index| issue(index, index == leaf && self.has_wrong_leaf_key))
            .collect();
        let anchor = match self.shape {
            Shape::LeafTrusted | Shape::SelfSigned => leaf,
            Shape::IssuerTrusted => leaf - 1,
            _ => 0,
        };
        let mut trusted =
            vec![if self.has_wrong_signer { issue(anchor, true) } else { all[anchor].clone() }];
        trusted.extend(
            self.renewals
                .iter()
                .map(|renewal| sign((renewal, &keys[0]), (renewal, &keys[0]), |_| {})),
        );
        all.reverse();
        let presented = self.arrange(all, params[leaf - 1]);
        let to_pem = |certificates: &[Vec<u8>]| {
            certificates.iter().map(|der| pem("CERTIFICATE", der)).collect::<String>()
        };
        let identity_pem = to_pem(&presented) + &pem("PRIVATE KEY", &keys[leaf].pkcs8);
        let identity = CertifiedKey::new(
            presented.into_iter().map(Into::into).collect(),
            Arc::new(keys[leaf].clone()),
        );
        Issued {
            trusted_pem: to_pem(&trusted),
            identity_pem,
            identity: Arc::new(identity.into()),
            version: self.version,
        }
    }

    /// The certificates to present, given all from the leaf to the root.
    fn arrange(&self, mut chain: Vec<Vec<u8>>, leafs_issuer: &CertificateParams) -> Vec<Vec<u8>> {
        let root = chain.pop().unwrap();
        let self_signed = |params: &CertificateParams, patch: Patch| {
            let key = Key::new(KeyType::P256, KeyType::P256.usual_scheme());
            sign((params, &key), (params, &key), patch)
        };
        match self.shape {
            Shape::Usual | Shape::LeafTrusted | Shape::SelfSigned | Shape::IssuerTrusted => {}
            Shape::RootPresented => chain.push(root),
            Shape::Disordered => {
                chain[1..].reverse();
                chain.extend_from_within(1..);
            }
            Shape::Incomplete => chain.truncate(1),
            Shape::GarbagePresented => chain.push(root[..100].to_vec()),
            Shape::ExtraPresented(patch) => {
                chain.push(self_signed(&ca(&self.name, "extra"), patch))
            }
            Shape::Decoys(count) => {
                // An unknown issuer ends the search below each decoy.
                let decoys = (0..count)
                    .map(|_| self_signed(leafs_issuer, |fields| fields.issuer = sequence(&[])));
                chain.splice(1..1, decoys);
            }
        }
        chain
    }
}

fn subject(name: &str, role: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, format!("{name} {role}"));
    subject
}

fn ca(name: &str, role: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = subject(name, role);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn sign(
    (params, key): Entity<'_>,
    (issuer, issuer_key): Entity<'_>,
    patch: impl FnOnce(&mut Fields),
) -> Vec<u8> {
    let draft = params.signed_by(key, &Issuer::from_params(issuer, issuer_key)).unwrap();
    let draft = children(children(draft.der())[0]);
    let field = |index: usize| draft.get(index).copied().unwrap_or_default().to_vec();
    let mut fields = Fields {
        version: field(0),
        serial: field(1),
        algorithm: issuer_key.algorithm_identifier(),
        issuer: field(3),
        validity: field(4),
        subject: field(5),
        key: key.public.clone(),
        extensions: field(7),
        outer_algorithm: issuer_key.algorithm_identifier(),
    };
    patch(&mut fields);
    let Fields {
        version,
        serial,
        algorithm,
        issuer,
        validity,
        subject,
        key,
        extensions,
        outer_algorithm,
    } = fields;
    let signed =
        sequence(&[&version, &serial, &algorithm, &issuer, &validity, &subject, &key, &extensions]);
    sequence(&[&signed, &outer_algorithm, &bit_string(&issuer_key.signature(&signed))])
}
