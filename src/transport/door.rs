//! Connections that other members have opened.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::{AsyncReadExt, future};
use smol::lock::Semaphore;

use super::frame::{self, Frame};
use super::hello::{self, Hello, Lane, PREFACE, Refusal};
use super::message::Fields;
use super::outbox::{Full, Outbox, Parcel, kind};
use super::peer::{ENTRIES, read_frame};
use super::talk::{End, Hear, Setting, talk, write_all};
use super::{AGAIN, Shared, copy};
use crate::metrics::PeerCounts;
use crate::net::stream::Stream;
use crate::net::timers::{Timers, within};
use crate::outgoing::Outgoing;
use crate::raft::MemberId;

/// Time for a hello.
const HELLO: Duration = Duration::from_secs(5);
/// Questions of one connection that are being answered. Further ones are not read.
const QUESTIONS: usize = 256;
/// What somebody who is no member may say at a time: a short question.
const STRANGERS_FRAME: usize = 4 << 10;
/// Answers on their way back.
const WAY_BACK: usize = 1 << 20;

/// Turns away a member that comes before this one has started: it waits for an answer, and may be about to start itself. `is_new`: this one
/// has no state yet, as far as is known.
pub async fn put_off(mut stream: Stream, timers: Arc<dyn Timers>, is_new: bool) {
    let exchange = async {
        read_hello(&mut stream).await.ok()?;
        answer(&mut stream, hello::REFUSED, &Refusal::Starting(is_new)).await.ok()
    };
    within(&*timers, HELLO, exchange).await;
}

impl Shared {
    /// Serves a connection up to its end.
    pub async fn welcome(self: Arc<Self>, mut stream: Stream, address: String, is_known: impl FnOnce()) {
        let hello = match within(&*self.around.timers, HELLO, read_hello(&mut stream)).await {
            Some(Ok(hello)) => hello,
            Some(Err(why)) => return self.complain(format!("cannot read a connection from {address}: {why}")),
            None => return log::debug!("a connection from {address} says nothing"),
        };
        if let Err(refusal) = self.check(&hello) {
            self.complain(self.refusal_in_words(&hello, refusal, &address));
            let _ = answer(&mut stream, hello::REFUSED, &refusal).await;
            return;
        }
        if hello.lane != Lane::Cluster {
            is_known();
        }
        if answer(&mut stream, hello::WELCOME, &Bytes::new()).await.is_err() {
            return;
        }
        let end = future::or(self.serve(&hello, stream), self.until_removed(hello.from.member)).await;
        let text = format!("a connection from member {} at {address} has ended: {end}", hello.from.member);
        // Until somebody does something about it, nothing more is committed that this member has to have.
        if matches!(&end, End::Broken(why) if why == frame::TOO_LONG) { self.complain(text) } else { log::debug!("{text}") }
    }

    fn check(&self, hello: &Hello) -> Result<(), Refusal> {
        hello.check(self.own)?;
        if self.is_removed(hello.from.member) { Err(Refusal::Removed) } else { Ok(()) }
    }

    /// For who runs this member.
    fn refusal_in_words(&self, hello: &Hello, refusal: Refusal, address: &str) -> String {
        let Hello { from, to, .. } = hello;
        let (own, member) = (self.own, from.member);
        match refusal {
            Refusal::Removed => {
                format!("refused member {member} at {address}: it has been removed from the cluster, and still runs")
            }
            Refusal::OtherVersion(_) => format!(
                "refused member {member} at {address}: it speaks versions {} to {} of the protocol between members, and none of ours; \
                 bring both boards to the same release",
                hello.versions.0, hello.versions.1
            ),
            Refusal::OtherCluster(_) => format!(
                "refused member {member} at {address}: it belongs to cluster {:x}, and this is cluster {:x}; one of the two was started \
                 with another --initial-cluster or --initial-cluster-token, or has the data directory of an earlier cluster",
                from.cluster, own.cluster
            ),
            Refusal::OtherMember(_) => format!(
                "refused member {member} at {address}: it looks for member {to}, and this is {}; a peer URL leads to the wrong board",
                own.member
            ),
            Refusal::Starting(_) => format!("put off member {member} at {address}: this one is still starting"),
            Refusal::SameMember => format!(
                "refused a connection from {address}: it comes from a member with our own id, {member}; if that is another board, its \
                 data directory was copied from here, and the two must not run both"
            ),
        }
    }

    fn complain(&self, text: String) {
        if self.complaints.is_news(&text, AGAIN, self.around.timers.now()) {
            log::warn!("{text}");
        }
    }

    async fn until_removed(&self, member: MemberId) -> End {
        loop {
            let removal = self.removal.listen();
            if self.is_removed(member) {
                return End::Refused("it is no member any more".into());
            }
            removal.await;
        }
    }

    async fn serve(self: &Arc<Self>, hello: &Hello, stream: Stream) -> End {
        // Who has not joined yet is nobody, whatever it says.
        let (from, counts) = match hello.lane {
            Lane::Cluster => (MemberId(0), Arc::default()),
            _ => (hello.from.member, self.counts(hello.from.member)),
        };
        // Entries too go back this way if there is no other.
        let outbox = Arc::new(match hello.lane {
            Lane::Urgent => Outbox::new(ENTRIES, Full::DropOldest),
            _ => Outbox::new(WAY_BACK, Full::Refuse),
        });
        let mut setting = self.setting(&counts, if hello.lane == Lane::Urgent { None } else { Some(kind::BEAT) });
        if hello.lane == Lane::Cluster {
            setting.frame_limit = STRANGERS_FRAME;
        }
        let end = match hello.lane {
            Lane::Urgent | Lane::Entries => {
                if hello.lane == Lane::Urgent {
                    self.meet(from, &outbox);
                }
                talk(stream, &outbox, setting, &mut Messages { shared: self, from }).await
            }
            Lane::Questions | Lane::Cluster => {
                let places = Arc::new(Semaphore::new(QUESTIONS));
                let end = talk(stream, &outbox, setting, &mut Questions { shared: self, from, outbox: &outbox, places }).await;
                // Answers that are still being made wait for room in it.
                outbox.close();
                end
            }
            Lane::Copy => copy::receive(self, from, stream, setting).await,
        };
        if matches!(end, End::Broken(_)) {
            counts.received_failures.inc();
        }
        end
    }

    fn setting<'a>(&'a self, counts: &'a PeerCounts, sign: Option<u8>) -> Setting<'a> {
        Setting { timers: &*self.around.timers, counts, frame_limit: self.around.frame_limit, sign }
    }

    /// A member has come: it can be answered by this way, and may be reached again by our own.
    fn meet(&self, member: MemberId, way_back: &Arc<Outbox>) {
        let mut members = self.members();
        members.visitors.retain(|_, way| way.strong_count() > 0);
        members.visitors.insert(member, Arc::downgrade(way_back));
        if let Some(link) = members.links.get(&member) {
            link.peer().knocked.notify(usize::MAX);
        }
    }
}

async fn read_hello(stream: &mut Stream) -> Result<Hello, String> {
    let mut preface = [0; PREFACE.len()];
    stream.read_exact(&mut preface).await.map_err(|error| error.to_string())?;
    if preface != PREFACE {
        return Err("it does not speak the protocol between members".into());
    }
    let frame = read_frame(stream).await?;
    if frame.kind != hello::HELLO {
        return Err("it does not say who it is".into());
    }
    Ok(Hello::read(frame.body)?)
}

async fn answer(stream: &mut Stream, kind: u8, body: &impl frame::Body) -> std::io::Result<()> {
    let mut out = Outgoing::new();
    frame::put(&mut out, kind, body);
    write_all(stream, &mut out).await
}

/// Hands on Raft's messages.
struct Messages<'a> {
    shared: &'a Shared,
    from: MemberId,
}

impl Hear for Messages<'_> {
    async fn hear(&mut self, frame: Frame) -> Result<(), End> {
        match frame.kind {
            kind::MESSAGE => self.shared.receive(self.from, frame.body),
            _ => Err("it sends what does not belong here".into()),
        }
    }
}

/// Has questions answered, many at a time.
struct Questions<'a> {
    shared: &'a Arc<Shared>,
    from: MemberId,
    outbox: &'a Arc<Outbox>,
    places: Arc<Semaphore>,
}

impl Hear for Questions<'_> {
    async fn hear(&mut self, frame: Frame) -> Result<(), End> {
        if frame.kind != kind::QUESTION {
            return Err("it sends what does not belong here".into());
        }
        let mut fields = Fields(frame.body);
        let number = fields.number()?;
        let place = self.places.acquire_arc().await;
        let answer = self.shared.owner.question(self.from, fields.0);
        let outbox = self.outbox.clone();
        let work = async move {
            let answer = answer.await;
            outbox.room_for(answer.len()).await;
            outbox.push(Parcel::Answer(number, answer));
            drop(place);
        };
        self.shared.around.executor.spawn(work).detach();
        Ok(())
    }
}

/// Says welcome for a test that plays the other side.
#[cfg(test)]
pub async fn greet_by_hand(stream: &mut Stream) -> Lane {
    let hello = read_hello(stream).await.expect("a hello");
    answer(stream, hello::WELCOME, &Bytes::new()).await.expect("it listens");
    hello.lane
}
