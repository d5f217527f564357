//! The released names of renamed methods.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;

use crate::backend::{Backend, WriteError};
use crate::config::{Config, Tls};
use crate::error::{Error, Fault};
use crate::host::Host;
use crate::http2::{Activity, StreamId};
use crate::metrics::HistogramValues;
use crate::mvcc::watch::{PageRead, WatchHub};
use crate::mvcc::{BudgetedResponse, Checkpoint, History, RangeResult, Store, StoreSnapshot};
use crate::net::BoxFuture;
use crate::net::timers::{DeadlineFuture, DeadlineQueue};
use crate::net::tls::TlsAcceptor;
use crate::pb::etcdserverpb::{RangeRequest, TxnRequest, TxnResponse};
use crate::raft::{Entry, HardState, Index, MemberId, Message, Unsynced};
use crate::server::stepped::PeerRequest;
use crate::server::{NoResponse, SnapshotReader, SnapshotReceiver};
use crate::transport::Unreachable;
use crate::wal::{FileJob, FileJobResult, Wal};

#[doc(hidden)]
impl crate::backend::Backend {
    pub fn beside(path: &Path, options: crate::backend::Options) -> Result<Backend, WriteError> {
        Self::create_staged(path, options)
    }

    pub fn take_place(&self) -> Result<(), Fault> {
        self.install()
    }
}

#[doc(hidden)]
impl crate::go::Nanos {
    pub fn span(self) -> Duration {
        self.to_duration()
    }
}

#[doc(hidden)]
impl crate::config::Config {
    pub fn share_of_memory(&self, max: usize) -> usize {
        self.scaled_budget(max)
    }
}

#[doc(hidden)]
impl crate::error::Fault {
    pub fn damaged(path: PathBuf, offset: u64, what: &str, remedy: &str) -> Fault {
        Self::corrupt_at(path, offset, what, remedy)
    }
}

#[doc(hidden)]
impl crate::host::sim::SimDisk {
    pub fn call_off_crash(&self) -> bool {
        self.cancel_crash()
    }

    pub fn let_go(&self) {
        self.release_syncs();
    }
}

#[doc(hidden)]
impl crate::http2::Client {
    pub fn begin<'a>(&mut self, fields: impl IntoIterator<Item = (&'a str, &'a str)>) -> u32 {
        self.open_stream(fields)
    }

    pub fn farewell(&self) -> Option<&str> {
        self.go_away_message()
    }

    pub fn sent(&mut self, count: usize) {
        self.mark_sent(count);
    }
}

#[doc(hidden)]
impl<H> crate::http2::Connection<H> {
    pub fn poll_room(
        &mut self,
        id: StreamId,
        wanted: usize,
        cx: &Context<'_>,
    ) -> Poll<Result<usize, crate::http2::Reason>> {
        self.poll_capacity(id, wanted, cx)
    }

    pub fn send_head<'a>(
        &mut self,
        id: StreamId,
        status: u16,
        fields: impl IntoIterator<Item = (&'a [u8], &'a [u8], bool)>,
        ends: bool,
    ) {
        self.send_headers(id, status, fields, ends);
    }

    pub fn end(&mut self) {
        self.close();
    }

    pub fn leave(&mut self) {
        self.start_graceful_shutdown();
    }

    pub fn is_over(&self) -> bool {
        self.is_finished()
    }

    pub fn untaken(&self) -> usize {
        self.unconsumed_bytes()
    }

    pub fn take_signs(&mut self) -> Activity {
        self.take_activity()
    }

    pub fn passed(&self) -> (u64, u64) {
        self.byte_totals()
    }

    pub fn words(&self) -> usize {
        self.control_bytes()
    }

    pub fn sent(&mut self, count: usize) {
        self.mark_sent(count);
    }
}

#[doc(hidden)]
impl crate::metrics::DailyWrites {
    pub fn begin(&self) {
        self.start();
    }
}

#[doc(hidden)]
impl crate::metrics::Histogram {
    pub fn summed(&self) -> HistogramValues {
        self.values()
    }
}

#[doc(hidden)]
impl crate::mvcc::watch::WatchStream {
    pub fn caught_up(&mut self, read: PageRead) -> Result<(), Fault> {
        self.finish_catch_up(read)
    }
}

#[doc(hidden)]
impl crate::mvcc::watch::WatchHub {
    pub fn within(bytes: usize, history: Arc<dyn History>, published: i64) -> Arc<WatchHub> {
        Self::with_memory_budget(bytes, history, published)
    }

    pub fn jump(&self, revision: i64) {
        self.on_snapshot_installed(revision);
    }
}

#[doc(hidden)]
impl crate::mvcc::StoreSnapshot {
    pub fn numbers(&self) -> [(&'static [u8], i64); 2] {
        self.meta_entries()
    }
}

#[doc(hidden)]
impl crate::mvcc::Rows {
    pub fn listed_bytes(&self) -> usize {
        self.retained_bytes()
    }

    pub fn park(&mut self) {
        self.release_reader();
    }
}

#[doc(hidden)]
impl crate::mvcc::RowFields<'_> {
    pub fn is_sound(&self, main: i64) -> bool {
        self.is_valid(main)
    }
}

#[doc(hidden)]
impl crate::mvcc::Store {
    pub fn copy(self: &Arc<Self>) -> StoreSnapshot {
        self.snapshot()
    }

    pub fn replace(&self, other: Store) {
        self.install_snapshot(other);
    }

    pub fn limit_answers(&mut self, bytes: usize) {
        self.set_response_budget(bytes);
    }

    pub fn scrubbed(&self, revision: i64) -> bool {
        self.is_compaction_finished(revision)
    }

    pub fn is_littered(&self) -> bool {
        self.has_compaction_backlog()
    }

    pub fn checkpointed(&self, checkpoint: &Checkpoint) {
        self.on_checkpoint_durable(checkpoint);
    }
}

#[doc(hidden)]
impl crate::mvcc::Batch<'_> {
    pub fn skip(&mut self, revisions: u32, from: i64) {
        self.bump_revision(revisions, from);
    }
}

#[doc(hidden)]
impl crate::net::timers::DeadlineQueue {
    pub fn alarm(self: &Arc<DeadlineQueue>, at: Duration, id: u64) -> DeadlineFuture {
        self.wait_until(at, id)
    }
}

#[doc(hidden)]
impl crate::net::tls::TlsAcceptor {
    pub fn for_members(tls: &Tls) -> Result<Arc<TlsAcceptor>, Fault> {
        Self::for_peers(tls)
    }
}

#[doc(hidden)]
impl<H> crate::outgoing::Outgoing<H> {
    pub fn passed(&self) -> (u64, u64) {
        self.byte_totals()
    }

    pub fn words(&self) -> usize {
        self.control_bytes()
    }

    pub fn sent(&mut self, count: usize) {
        self.mark_sent(count);
    }
}

#[doc(hidden)]
impl crate::raft::Core {
    pub fn has_applied(&mut self, index: Index) {
        self.restore_applied(index);
    }

    pub fn beyond_bytes(&self, max_bytes: usize) -> Index {
        self.compaction_index_for(max_bytes)
    }
}

#[doc(hidden)]
impl crate::server::stepped::Stepped {
    pub fn has_mail(&self) -> bool {
        self.has_input()
    }

    pub fn log_waits(&self) -> bool {
        self.wal_has_work()
    }

    pub fn step_log(&self) {
        self.step_wal();
    }

    pub fn do_chore(&self) {
        self.run_file_job();
    }

    pub fn checkpoint_waits(&self) -> bool {
        self.checkpoint_has_work()
    }

    pub fn take_questions(&mut self) -> Vec<PeerRequest> {
        self.take_peer_requests()
    }

    pub fn answered(&self, number: u64, response: Result<Bytes, NoResponse>) {
        self.on_peer_response(number, response);
    }

    pub fn refuses(&self, member: MemberId) -> bool {
        self.rejects_as_removed(member)
    }

    pub fn is_refused(&self) {
        self.on_removed();
    }

    pub fn take_copies(&mut self) -> Vec<(Message, Box<SnapshotReader>)> {
        self.take_snapshots()
    }

    pub fn copy_sent(&self, to: MemberId, delivered: bool) {
        self.on_snapshot_sent(to, delivered);
    }
}

#[doc(hidden)]
impl crate::server::Server {
    pub fn hand_over(&self) {
        self.transfer_leadership();
    }
}

#[doc(hidden)]
impl crate::server::Handle {
    pub fn renew_at_once(&self, id: i64) -> Option<i64> {
        self.try_renew(id)
    }

    pub async fn answer_peer(&self, from: MemberId, request: Bytes) -> Bytes {
        self.handle_peer_request(from, request).await
    }

    pub fn answered(&self, number: u64, response: Result<Bytes, NoResponse>) {
        self.on_peer_response(number, response);
    }

    pub fn removed(&self) {
        self.on_removed();
    }

    pub fn gone(&self, member: MemberId) {
        self.on_peer_down(member);
    }

    pub fn copy_sent(&self, to: MemberId, delivered: bool) {
        self.on_snapshot_sent(to, delivered);
    }

    pub fn receive_copy(&self, message: &Message) -> Result<SnapshotReceiver, Fault> {
        self.receive_snapshot(message)
    }

    pub fn has_received(&self, message: Message, snapshot: SnapshotReceiver) -> Result<(), Fault> {
        self.finish_snapshot(message, snapshot)
    }

    pub async fn loop_answers(&self) {
        self.ping().await;
    }

    pub fn range_here(&self, request: &RangeRequest) -> Result<RangeResult, Error> {
        self.range_local(request)
    }

    pub fn read_txn_here(
        &self,
        request: &TxnRequest,
    ) -> Result<BudgetedResponse<TxnResponse>, Error> {
        self.read_txn_local(request)
    }
}

#[doc(hidden)]
impl crate::transport::Links {
    pub fn reaches(&self, member: MemberId) -> bool {
        self.is_connected(member)
    }

    pub fn ask(
        &self,
        to: MemberId,
        request: Bytes,
    ) -> impl Future<Output = Result<Bytes, Unreachable>> + Send + 'static + use<> {
        self.request(to, request)
    }

    pub fn send_copy(
        &self,
        announced: Message,
        source: Box<dyn Read + Send>,
    ) -> BoxFuture<Result<(), String>> {
        self.send_snapshot(announced, source)
    }

    pub fn welcome(
        &self,
        stream: crate::net::stream::Stream,
        from: String,
        on_admitted: impl FnOnce() + Send + 'static,
    ) -> BoxFuture<()> {
        self.serve_connection(stream, from, on_admitted)
    }
}

#[doc(hidden)]
impl crate::transport::LogThrottle {
    pub fn is_news(&self, text: &str, interval: Duration, now: Duration) -> bool {
        self.should_log(text, interval, now)
    }
}

#[doc(hidden)]
impl crate::wal::Stepped {
    pub fn do_chore(&mut self) {
        self.run_file_job();
    }
}

#[doc(hidden)]
impl crate::wal::Writer {
    pub fn submit_behind(&self, log: Wal, batch: Unsynced) -> u64 {
        self.submit_to_new_wal(log, batch)
    }
}

#[doc(hidden)]
impl crate::wal::Wal {
    pub fn end(&mut self) -> Result<(), Fault> {
        self.mark_clean_shutdown()
    }

    pub fn give_up_spare(host: &Host, dir: &Path) -> Result<bool, Fault> {
        Self::remove_spare(host, dir)
    }

    pub fn next_chore(&mut self) -> Option<FileJob> {
        self.next_file_job()
    }

    pub fn finish_chore(&mut self, done: FileJobResult) -> Result<(), Fault> {
        self.finish_file_job(done)
    }

    pub fn awaits_chore(&self, hard_state: Option<HardState>, entries: &[Entry]) -> bool {
        self.awaits_file_job(hard_state, entries)
    }
}

#[doc(hidden)]
impl crate::rpc::conn::Settings {
    pub fn of_members(config: &Config) -> Self {
        Self::for_peers(config)
    }
}
