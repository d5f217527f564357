//! The depth-first search for a valid certification path (RFC 4158).
//!
//! The search follows names, and verifies signatures only once it has reached a trust anchor, from
//! the anchor downwards. An unauthenticated client thus cannot make a member verify signatures with
//! expensive keys of the client's choosing.
//!
//! Candidates are tried in Go's order. Go abandons a branch sooner, at its first bad signature, so
//! a path that is found here within [`MAX_STEPS`] is also within Go's limit.

use super::certificate::{Certificate, extension};
use super::{Cause, Purpose, Rejection, path};

/// Most candidate issuers that one search considers, as in Go, and most signatures that it
/// verifies.
pub const MAX_STEPS: usize = 100;

/// Returns the DER of each trust anchor with a subject.
pub type AnchorsNamed<'a> = &'a dyn Fn(&[u8]) -> Vec<&'a [u8]>;

/// The state of one search.
pub struct Search<'a> {
    anchors_named: AnchorsNamed<'a>,
    intermediates: &'a [Certificate<'a>],
    purpose: Purpose,
    /// The Unix time in seconds.
    now: i64,
    candidates: usize,
    signatures: usize,
    /// The most informative failure so far.
    failure: Option<Rejection>,
}

impl<'a> Search<'a> {
    /// Prepares a search through the presented `intermediates`, which may be in any order.
    pub fn new(
        anchors_named: AnchorsNamed<'a>,
        intermediates: &'a [Certificate<'a>],
        purpose: Purpose,
        now: i64,
    ) -> Search<'a> {
        Search {
            anchors_named,
            intermediates,
            purpose,
            now,
            candidates: 0,
            signatures: 0,
            failure: None,
        }
    }

    /// Tries each path until one is valid, so that a renewed CA works beside its expired
    /// predecessor.
    pub fn run(mut self, leaf: &'a Certificate<'a>) -> Result<(), Rejection> {
        if self.extend(&mut vec![leaf]) {
            Ok(())
        } else if self.candidates > MAX_STEPS || self.signatures > MAX_STEPS {
            Err(leaf.reject(Cause::TooManyIssuers))
        } else {
            Err(self.failure.unwrap_or_else(|| leaf.reject(Cause::UnknownIssuer)))
        }
    }

    /// Whether `path`, which starts with the leaf, can be extended to a valid path.
    fn extend(&mut self, path: &mut Vec<&'a Certificate<'a>>) -> bool {
        if self.ends_at_anchor(path) {
            return true;
        }
        let child = path[path.len() - 1];
        let issuers = self
            .intermediates
            .iter()
            .filter(|issuer| issuer.x509.subject().as_raw() == child.x509.issuer().as_raw());
        for issuer in likeliest_first(&issuers.collect::<Vec<_>>(), child) {
            if !self.admit_candidate() {
                return false;
            }
            if path.iter().any(|below| below.is_same_entity(issuer)) {
                continue;
            }
            path.push(issuer);
            if self.extend(path) {
                return true;
            }
            path.pop();
        }
        false
    }

    /// Whether `path` and one of the trust anchors form a valid path.
    fn ends_at_anchor(&mut self, path: &[&Certificate<'_>]) -> bool {
        let child = path[path.len() - 1];
        let mut anchors = Vec::new();
        for der in (self.anchors_named)(child.x509.issuer().as_raw()) {
            match Certificate::parse(der) {
                Ok(anchor) => anchors.push(anchor),
                Err(rejection) => self.record(rejection),
            }
        }
        for anchor in likeliest_first(&anchors.iter().collect::<Vec<_>>(), child) {
            if !self.admit_candidate() {
                return false;
            }
            match self.verify(&[path, &[anchor]].concat()) {
                Ok(()) => return true,
                Err(rejection) => self.record(rejection),
            }
        }
        false
    }

    fn verify(&mut self, path: &[&Certificate<'_>]) -> Result<(), Rejection> {
        for depth in (1..path.len()).rev() {
            self.signatures += 1;
            if self.signatures > MAX_STEPS {
                return Err(path[0].reject(Cause::TooManyIssuers));
            }
            path[depth - 1].verify_signature(path[depth])?;
        }
        path::validate(path, self.purpose, self.now)
    }

    fn admit_candidate(&mut self) -> bool {
        self.candidates += 1;
        self.candidates <= MAX_STEPS
    }

    /// Keeps the first failure, except that a bad signature says the least: it usually means that
    /// the candidate is another CA with the same name.
    fn record(&mut self, rejection: Rejection) {
        if self.failure.as_ref().is_none_or(|failure| matches!(failure.cause, Cause::BadSignature))
        {
            self.failure = Some(rejection);
        }
    }
}

/// Orders the candidate issuers of `child` by their key identifiers: matching, then absent on one
/// side, then different. As in Go, a different identifier does not disqualify an issuer.
fn likeliest_first<'c>(
    issuers: &[&'c Certificate<'c>],
    child: &Certificate<'_>,
) -> Vec<&'c Certificate<'c>> {
    let wanted = extension!(child, AuthorityKeyIdentifier)
        .and_then(|authority| authority.key_identifier.as_ref());
    let wanted = wanted.map_or(&[][..], |identifier| identifier.0);
    let rank = |issuer: &Certificate<'_>| match extension!(issuer, SubjectKeyIdentifier)
        .map_or(&[][..], |own| own.0)
    {
        own if own == wanted => 0,
        own if own.is_empty() || wanted.is_empty() => 1,
        _ => 2,
    };
    let mut ordered = Vec::with_capacity(issuers.len());
    for next in 0..=2 {
        ordered.extend(issuers.iter().copied().filter(|issuer| rank(issuer) == next));
    }
    ordered
}
