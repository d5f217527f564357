//! Asks the other members for their health, on the transport's thread. The event loop takes no
//! part.

use std::sync::Arc;

use prost::Message;

use super::availability::STEP;
use super::handle::Handle;
use super::peer::encode_request;
use crate::net::timers::Timers;
use crate::pb::peerpb::{HealthAnswer, PeerQuestion};
use crate::transport::Links;

/// The steps from one regular round of questions to the next, which make a second.
const STEPS_PER_ROUND: u32 = 5;

/// Runs until it is dropped.
pub(super) async fn poll_members(own: Handle, links: Links, timers: Arc<dyn Timers>) {
    let question = encode_request(&PeerQuestion { health: true, ..PeerQuestion::default() });
    let started = timers.now();
    let mut step = 0;
    let mut stride = 1;
    loop {
        timers.sleep(STEP * stride).await;
        step = (step + stride) % STEPS_PER_ROUND;
        // A single member has nothing to decide between two rounds.
        stride = if step == 0 && own.members().len() == 1 { STEPS_PER_ROUND } else { 1 };
        let uptime = timers.now().saturating_sub(started);
        own.update_availability(|member| links.is_connected(member));
        let (members, committed) = own.start_health_round(step == 0);
        for member in members {
            // A question to a disconnected member would only add connection attempts.
            if !links.is_connected(member) {
                own.on_health_answer(member, None, committed);
                continue;
            }
            let response = links.probe(member, question.clone());
            let own = own.clone();
            let record = async move {
                let answer = response.await.ok().and_then(|bytes| HealthAnswer::decode(bytes).ok());
                if let Some(answer) = &answer {
                    own.check_is_not_a_clone(answer, uptime);
                }
                own.on_health_answer(member, answer, committed);
            };
            links.executor().spawn(record).detach();
        }
    }
}
