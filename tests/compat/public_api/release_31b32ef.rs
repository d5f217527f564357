//! The public paths and methods of release 31b32ef, from its rustdoc output.

items! {
    backend { Backend Options ReadAhead Reader Size WriteError Writer Table }
    cli { serve run }
    client {
        CallId Connection REQUIRE_LEADER Endpoint Method RANGE_STREAM Unary Failure Options Credentials Client wait
        within
    }
    config::url { Url Scheme Urls Origins split_host_port }
    config::value {
        Form Value List Set ClusterState FallbackProxy V2Deprecation ProxyOff Gates Nanos duration show_duration
        show_bytes quote quote_bytes
    }
    config {
        same_urls Env help usage Scheme Url ETCD_VERSION Program Command Refusal Cause Notice read Config ListenUrl
        ListenAddr Tls TlsVersion AutoCompaction Relaxed Log
    }
    ctl { is_command run Exit }
    error { Error Fault is_no_space }
    host::sim { SimRandom SimClock host Counts SimDisk }
    host {
        give_back_memory own_memory share_one_heap BootClock OsDisk OsRandom free_bytes Host SECTOR DIRECT_ALIGN Disk
        File CERTAINLY_PAST Clock Random
    }
    http2 { Client Event Broken Connection Request Settings Signs Reason Head Field Id PREFACE }
    json { Json }
    lease { Config LeaseRecord Lessor MAX_TTL_SECS Renewal TimeToLive LeaseId }
    logging { FATAL install json_string timestamp }
    metrics::process { families written_bytes }
    metrics::text { CONTENT_TYPE Label Text go_float }
    metrics {
        Day Written Counter Gauge Held Histogram Scale Summed CopyCounts PeerCounts peer WAL_FSYNC WAL_WRITE WAL_BYTES
        BACKEND_COMMIT DAY DEFRAG DEFRAGS_INFLIGHT READ_TRANSACTIONS LEADER_CHANGES LATE_HEARTBEATS LEARNERS_PROMOTED
        COPIES_INSTALLING PROPOSALS_PENDING PROPOSALS_FAILED SLOW_APPLY SLOW_READ_INDEXES READ_INDEXES_FAILED APPLY
        MVCC_PUTS MVCC_DELETES MVCC_RANGES MVCC_TXNS MVCC_PUT_BYTES HASH HASH_REV COMPACTED_KEYS COMPACTION_LAST
        COMPACTION_TOTAL INDEX_COMPACTION_PAUSE LEASES_GRANTED LEASES_RENEWED LEASES_REVOKED LEASES_EXPIRED LEASE_TTL Op
        ByOutcome families
    }
    mvcc::watch {
        Delivery EventBatch Refusal CatchUp PageRead WatchStream WatchedKeys NewWatch WatchOptions JOINED_BYTES
        MOST_BYTES Hub Counters
    }
    mvcc {
        StoreCopy Event EventKind History HistoryError HistoryPage Prev HashKv KeyRange Answer RangeAnswer Rows Revision
        Answered Held MOST_HELD RowHead encode_delete encode_row Change Checkpoint Stats Store Batch LeaseExists Written
    }
    net::poller { Poller adopt Adopted }
    net::reach { resolve addresses connect in_time }
    net::stream { Io Stream poll_read_scratch Socket }
    net::timers { Timers SystemTimers within Alarms Armed Alarm }
    net::tls {
        with_auto_certificate TlsConnector refusal_of_server client_config TlsAcceptor Protocol Secured reason
    }
    net { BoxFuture }
    outgoing { Outgoing }
    raft {
        Config Core Effects Event Leadership PersistSeq ProposeError ReadState Restored Snapshot Body Message ConfState
        Entry EntryKind HardState Index LogId MemberId Term Unsynced
    }
    rpc::allowance { Allowance Room Ticket }
    rpc::endpoints { Peers Served }
    rpc::frame { PREFIX Encoding Reader Segment }
    rpc::front { Settings Offer Besides Introduction Link Memory Budget Front no_room plain_text }
    rpc::grpc { Replies Requests MethodId Route Services Reply Gone Call Peer PeerAddr }
    rpc::http { Endpoints Body }
    rpc::listen { Listener raise_file_limit Places }
    rpc::services { Method Kind Limits Api }
    rpc::status { Code Status }
    rpc::watch { Work Offload WatchServer Inbound Outbound }
    server::stepped { Outside put_together Incoming Outgoing read_cluster Unanswered Stepped Question }
    server {
        Alarms Server Tuning Incoming Outgoing Handle LONGEST_ANSWER LeaseTimes Response Status Change Member cluster_id
        member_id Unanswered
    }
    transport {
        Dial Network put_off PREFACE Silence ask_cluster Identity Owner CopySink Unreachable Surroundings Links
        Complaints
    }
    wal {
        Chore ChoreDone Metered NoObserver Observer Report Stepped Synced Writer Identity Options Recovered AppendError
        Appended Wal
    }
}

methods! {
    bramble::backend::Backend { open beside sync take_place reader read_ahead size map_bytes defragment }
    bramble::backend::Reader { get value_len }
    bramble::backend::Writer { put append delete clear }
    bramble::client::Connection { open authenticate set_token is_leaving get begin cancel turn }
    bramble::client::Endpoint { parse server_name authority }
    bramble::client::Client { new options connection connected lose }
    bramble::config::url::Url { parse list hostname port listen check_host }
    bramble::config::url::Scheme { tls unix }
    bramble::config::value::Gates { enabled changed }
    bramble::config::value::Nanos { span }
    bramble::config::Program { named default_log }
    bramble::config::Config { share_of_memory request_timeout }
    bramble::error::Fault { io damaged }
    bramble::host::sim::SimRandom { new below }
    bramble::host::sim::SimClock { advance }
    bramble::host::sim::SimDisk {
        new fork counts set_capacity set_direct set_refuses_writes fail_change_after fill_up_after crash_after
        call_off_crash has_crashed fail_syncs_after power_cut kill hold_syncs await_held_sync let_go bytes files
        set_bytes flip
    }
    bramble::host::BootClock { new }
    bramble::host::OsRandom { new }
    bramble::host::Host { real }
    bramble::http2::Client { new send cancel ping farewell outgoing slices sent receive }
    bramble::http2::Reason {
        NO_ERROR PROTOCOL_ERROR INTERNAL_ERROR FLOW_CONTROL_ERROR STREAM_CLOSED FRAME_SIZE_ERROR REFUSED_STREAM CANCEL
        COMPRESSION_ERROR ENHANCE_YOUR_CALM
    }
    bramble::http2::Head { get }
    bramble::http2::Field { size }
    bramble::http2::Id { number }
    bramble::json::Json { bytes texts }
    bramble::lease::Lessor {
        config effective_ttl_secs grant revoke renew attach detach contains keys lease_of time_to_live leases len
        is_empty expired next_expiry promote demote checkpoints_due apply_checkpoint records take_changed
    }
    bramble::lease::LeaseId { NONE }
    bramble::metrics::text::Text { new finish counter gauge value histogram }
    bramble::metrics::Day { new begin }
    bramble::metrics::Counter { new inc add get }
    bramble::metrics::Gauge { new set hold get }
    bramble::metrics::Histogram { new observe observe_units is_empty summed }
    bramble::metrics::Scale { seconds millis powers_of_two default_seconds }
    bramble::metrics::Summed { count }
    bramble::metrics::PeerCounts { new }
    bramble::metrics::Op { ALL name }
    bramble::mvcc::watch::EventBatch { split_off }
    bramble::mvcc::watch::CatchUp { read }
    bramble::mvcc::watch::WatchStream {
        history create cancel request_progress progress_tick poll_next pop is_congested needs_history catch_up next_page
        caught_up
    }
    bramble::mvcc::watch::WatchedKeys { new }
    bramble::mvcc::watch::Hub { new within publish jump open_stream counters }
    bramble::mvcc::watch::Counters { streams watchers slow_watchers pending_events events }
    bramble::mvcc::StoreCopy { revision numbers }
    bramble::mvcc::KeyRange { new is_empty contains bounds }
    bramble::mvcc::Rows { len is_empty listed_bytes park }
    bramble::mvcc::Revision { SUB_END MAIN_MAX KEY_BYTES first_of to_key from_key }
    bramble::mvcc::RowHead { parse is_sound is_tombstone }
    bramble::mvcc::Checkpoint { is_empty removes_rows leaves_garbage write }
    bramble::mvcc::Store {
        copy replace hash_kv range limit_answers backend backend_for batch current stats written size prune_step
        needs_pruning scrubbed is_littered checkpoint checkpointed admit_txn read_txn
    }
    bramble::mvcc::Batch { current put delete_range delete_keys compact skip txn event }
    bramble::net::poller::Poller { new run }
    bramble::net::stream::Stream { unread }
    bramble::net::stream::Socket { new begin_turn received poll_write poll_close poll_flush }
    bramble::net::timers::SystemTimers { new }
    bramble::net::timers::Alarms { new alarm poll }
    bramble::net::tls::TlsConnector { new connect }
    bramble::net::tls::TlsAcceptor { new for_members accept }
    bramble::raft::Core {
        new step propose effects apply_conf_change has_applied compact id term leader is_leader hard_state log_bytes
        beyond_bytes committed applied last base conf matched
    }
    bramble::raft::ConfState { contains is_voter members }
    bramble::rpc::allowance::Allowance { new share ticket room reserve has_room is_idle at_once }
    bramble::rpc::allowance::Room { of poll }
    bramble::rpc::allowance::Ticket { grow bytes take shrink_to split }
    bramble::rpc::endpoints::Peers { open }
    bramble::rpc::endpoints::Served { clients metrics }
    bramble::rpc::frame::Encoding { of }
    bramble::rpc::frame::Reader { new push held next_message may_end }
    bramble::rpc::frame::Segment { first plain ticketed split_to take_body prefix }
    bramble::rpc::front::Settings { of of_members message_limit }
    bramble::rpc::front::Memory { of_connection }
    bramble::rpc::front::Front { new for_monitors shutdown accept }
    bramble::rpc::grpc::Replies { send ready poll_ready reserve closed }
    bramble::rpc::grpc::Requests { next first }
    bramble::rpc::grpc::Call { text binary }
    bramble::rpc::grpc::PeerAddr { ip }
    bramble::rpc::listen::Listener { bind_all bind tcp_addr }
    bramble::rpc::listen::Places { get }
    bramble::rpc::services::Method { ALL of id path find }
    bramble::rpc::services::Limits { of }
    bramble::rpc::services::Api { new }
    bramble::rpc::status::Code { ALL digits name }
    bramble::server::stepped::Outside { EMPTY }
    bramble::server::stepped::Incoming { write }
    bramble::server::stepped::Stepped {
        start handle turn has_mail until_next log_waits step_log do_chore checkpoint_waits step_checkpoint take_messages
        take_questions answered refuses is_refused take_copies copy_sent stop is_removed raft
    }
    bramble::server::Alarms { list is_active apply describe }
    bramble::server::Server { start handle ended hand_over begin_stop stop wait }
    bramble::server::Handle {
        lease_renew renew_at_once lease_times member_add member_promote member_remove member_update move_leader receive
        answer_peer answered removed gone copy_sent receive_copy has_received member_id header revision read_index
        loop_answers range range_here put delete_range txn read_txn_here compact lease_grant lease_revoke leases alarm
        alarms status hash_kv defragment members cluster_version is_learner leader leader_lost admit_put admit_txn
        stopping store_stats written wal_bytes watch_counters open_watch_stream fail
    }
    bramble::server::Change { message of encode decode }
    bramble::server::Member { new has_started }
    bramble::transport::Network { new }
    bramble::transport::Links { new set_members send reaches ask send_copy stop executor }
    bramble::transport::Complaints { is_news }
    bramble::wal::Chore { run }
    bramble::wal::Stepped { step do_chore has_work finish }
    bramble::wal::Writer {
        start stepped submit submit_relaxed submit_behind sync unsynced_for release queued_bytes written_bytes
        reserve_bytes last_sync stalled_for close
    }
    bramble::wal::Wal {
        seal append_relaxed sync is_synced end exists remove give_up_spare create open append release next_chore
        finish_chore awaits_chore reserve_bytes last hard_state
    }
}
