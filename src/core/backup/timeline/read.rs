//! Lists a destination with the lineage of its chains, and opens a chosen state.

use std::io::{BufReader, Read};
use std::time::{Duration, SystemTime};

use super::at::At;
use super::choice::{Answer, Choice, choose};
use super::dates::USUAL_MISS;
use super::guess::ROUNDING_SECS;
use super::related_histories::RelatedHistories;
use super::scope::{Requester, Selection};
use crate::backup::Progress;
use crate::backup::attachments::Attachments;
use crate::backup::changes::{Chain, Replayed, open_full};
use crate::backup::destination::Destination;
use crate::backup::encryption::{self, Identities};
use crate::backup::gzip::Headers;
use crate::backup::input::{OpenError, ReadOptions, WatchedReader};
use crate::backup::lineage::Fingerprint;
use crate::backup::names::{BackupFile, describe_state};
use crate::backup::prefetch::prefetch;
use crate::backup::unpack::read_head;
use crate::error::Fault;
use crate::host;
use crate::time_text::span_with_min_count;

/// The scheduled backups in a destination.
pub struct Timeline {
    pub destination: Destination,
    /// By member, and then oldest first.
    pub chains: Vec<Chain>,
}

/// The result of [`Timeline::open`].
pub struct Opened<'t> {
    /// The newest state that is intact, with all warnings in its backup.
    pub state: Option<(&'t Chain, Replayed)>,
    /// The defects of the full backups that were skipped.
    pub damaged: Vec<Fault>,
}

impl Timeline {
    /// Lists the chains of all members. If `member` is given, a failure to read another one's is no
    /// error.
    pub fn list(
        destination: &Destination,
        member: Option<&str>,
        identities: &Identities,
    ) -> Result<Timeline, Fault> {
        let is_wanted =
            |full: &BackupFile| member.is_none_or(|name| full.member == name || full.is_of(name));
        let list = |full: &BackupFile| match Chain::list(destination, full) {
            Err(_) if !is_wanted(full) => Ok(Chain::of(full.clone())),
            listed => listed,
        };
        let mut chains = prefetch(destination, &destination.backups()?, &list, |chains| {
            chains.collect::<Result<Vec<_>, _>>()
        })?;
        for member in chains.chunk_by_mut(|a, b| a.full.member == b.full.member) {
            for (newer, chain) in member.iter_mut().rev().enumerate() {
                let headers = match read_headers(destination, &chain.full, identities) {
                    // A failed download may pass, and the answer depends on this record. Older
                    // backups may be in an archive.
                    Err(fault)
                        if newer == 0 && destination.is_remote() && is_wanted(&chain.full) =>
                    {
                        return Err(fault);
                    }
                    read => read.unwrap_or_default(),
                };
                chain.token = k3s_token(&headers.attachments);
                // A backup without a lineage may also lack the mark of a single member.
                chain.has_unnamed_peers = !headers.is_single_member
                    && headers.lineage.as_ref().is_some_and(|lineage| lineage.peers.is_empty());
                chain.lineage = headers.lineage;
            }
        }
        Ok(Timeline { destination: destination.clone(), chains })
    }

    /// The timeline that has only the chain of the full backup `name`, if that is a scheduled one.
    pub fn only(&self, name: &str) -> Option<Timeline> {
        let chain = self.chains.iter().find(|chain| chain.full.name == name)?;
        Some(Timeline { destination: self.destination.clone(), chains: vec![chain.clone()] })
    }

    /// The relations between the histories.
    pub fn related_histories(&self) -> RelatedHistories<'_> {
        RelatedHistories::of(&self.chains)
    }

    /// Answers by this machine's clock.
    pub fn choose(&self, selection: &Selection, requester: &Requester) -> Answer<'_> {
        choose(&self.chains, selection, requester, host::system_time())
    }

    /// Like [`Timeline::choose`], for a caller that cannot ask. The error lists the flags that
    /// settle a question.
    pub fn choose_or_refuse(
        &self,
        selection: &Selection,
        requester: &Requester,
    ) -> Result<Choice<'_>, Fault> {
        let options = match self.choose(selection, requester) {
            Answer::Chosen(choice) => return Ok(choice),
            Answer::None(why) => return Err(Fault::new(why)),
            Answer::Ambiguous(options) => options,
        };
        let moment = selection.at.filter(|at| options.iter().any(|option| option.at != Some(*at)));
        let describe = |option: &Choice<'_>| {
            let end = option.end();
            let at = moment.map_or(String::new(), |_| format!(" --at {}", end.revision));
            format!(
                "--member {} --history {}{at} ({}{})",
                end.member,
                end.history(),
                describe_state(end.revision, end.time),
                option.origin()
            )
        };
        let flags = Vec::from_iter(options.iter().map(describe)).join(", or ");
        // The lineage, which links the histories, is encrypted with its backup.
        let needs_identity =
            self.chains.iter().any(|chain| chain.full.is_encrypted && chain.lineage.is_none());
        let remedy = if needs_identity {
            "Add --identity FILE, because backups are encrypted, or choose"
        } else {
            "Choose"
        };
        let problem =
            moment.map_or("several histories could be meant".into(), At::describe_ambiguity);
        Err(Fault::new(format!("{problem}. {remedy} one with {flags}")))
    }

    /// Replays `choice`, or as much of it as is intact. An error says nothing about the backups, so
    /// it is no reason to use older ones.
    pub fn open<'t>(
        &self,
        choice: &Choice<'t>,
        options: ReadOptions<'_>,
        progress: Progress<'_>,
    ) -> Result<Opened<'t>, OpenError> {
        let mut opened = Opened { state: None, damaged: Vec::new() };
        let mut warnings = Vec::new();
        // Chains overlap, so an older one may get past a damaged piece.
        for &(chain, stop) in &choice.replays {
            let reached = opened.state.as_ref().map_or(0, |(_, best)| best.revision);
            if reached >= chain.end(stop).revision.min(choice.end().revision) {
                break;
            }
            let full = open_full(&self.destination, &chain.full, options, progress);
            match full
                .and_then(|full| chain.replay(&self.destination, full, stop, options, progress))
            {
                Ok(replayed) if replayed.revision > reached => {
                    let worse = opened.state.replace((chain, replayed));
                    warnings.extend(worse.and_then(|(_, worse)| worse.shortfall));
                }
                Ok(_) => {}
                Err(OpenError::Unusable(fault)) => opened.damaged.push(fault),
                Err(error) => return Err(error),
            }
        }
        if let Some((chain, state)) = &mut opened.state {
            let highest = choice.history.highest_revision();
            let revision = state.revision;
            if highest > revision && (choice.at.is_none() || state.shortfall.is_some()) {
                warnings.push(format!("the store had reached revision {highest}, and the changes after {revision} are left out"));
            }
            warnings.extend(choice.at.and_then(|at| unusual_miss(at, chain, state.time)));
            state.backup.warnings.extend(warnings.into_iter().chain(choice.warnings.clone()));
        }
        Ok(opened)
    }
}

/// A warning if a state of `chain` at `reached` is further from the moment than a log would be.
fn unusual_miss(at: At, chain: &Chain, reached: Option<SystemTime>) -> Option<String> {
    let At::Time(time) = at else { return None };
    let miss = time.min(host::system_time()).duration_since(reached?).ok()?;
    let (limit, cause) = match chain.piece_count() {
        0 => (Duration::from_secs(ROUNDING_SECS), ", because that backup has no log"),
        _ => (USUAL_MISS, ""),
    };
    let span = span_with_min_count(miss, 2);
    (miss > limit)
        .then(|| format!("the nearest saved state is {span} older than requested{cause}. Any writes in that time are left out"))
}

/// Only a token in its long form identifies a cluster: it has the hash of the CA, whereas a
/// password may be reused.
fn k3s_token(attachments: &Attachments) -> Option<Fingerprint> {
    let token = attachments.iter().find(|file| {
        file.path().ends_with("server/token") && file.contents().starts_with(b"K10")
    })?;
    Some(Fingerprint::of(token.contents().trim_ascii()))
}

/// The result is empty for a backup that is damaged, or encrypted to another key.
pub fn read_headers(
    destination: &Destination,
    full: &BackupFile,
    identities: &Identities,
) -> Result<Headers, Fault> {
    let mut file = WatchedReader { reader: &mut destination.open(&full.name)?, failure: None };
    let head = read_head(&mut file).unwrap_or_default();
    let mut source = head.as_slice().chain(&mut file as &mut dyn Read);
    let headers = match head.starts_with(encryption::MAGIC) {
        true => identities
            .decrypt(&head, BufReader::new(source))
            .map(|mut plain| Headers::read(&mut plain))
            .unwrap_or_default(),
        false => Headers::read(&mut source),
    };
    file.failure.map_or(Ok(headers), |fault| {
        Err(Fault::new(format!("cannot read {}: {fault}", destination.locate(&full.name))))
    })
}
