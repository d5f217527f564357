//! The internals that earlier releases have exported. Each name is listed, because the inner
//! packages make more of them public for each other. Remove none, and add none.

#![allow(missing_docs)]

pub mod api {

    pub mod http {
        pub use bramble_core::api::http::{HttpEndpoints, PeerEndpoints};
    }

    pub mod v3 {
        pub use bramble_core::api::v3::{Api, Limits};

        pub mod watch {
            pub use bramble_core::api::v3::watch::{Offload, WatchServer, Work};
        }
    }
}

pub mod auth {
    pub use bramble_core::auth::{AuthChange, AuthError, AuthState, Caller, Login};
}

pub mod backend {
    pub use bramble_core::backend::{
        Backend, Options, ReadAhead, Reader, Size, Table, WriteError, Writer,
    };
}

pub mod backup {
    pub use bramble_core::backup::{
        Progress, RestoreOptions, Restored, SnapshotStatus, restore, restore_scheduled,
    };
}

pub mod bbolt {
    pub use bramble_core::bbolt::{Builder, Database, Layout};
}

pub mod client {
    pub use bramble_commands::client::{
        CallId, Client, Connection, Credentials, Endpoint, Failure, Method, Options, RANGE_STREAM,
        REQUIRE_LEADER, Unary, block_on, timeout_after, wait, within,
    };
}

pub mod ctl {
    pub use bramble_commands::ctl::{Exit, is_command, run};

    pub mod decode {
        pub use bramble_commands::ctl::decode::{
            CBOR, PROTOBUF, Undecodable, decode, drop_unknown_fields, encryption_provider,
            hide_secret, is_protobuf,
        };
    }

    pub mod render {
        pub use bramble_commands::ctl::render::{compact, json, yaml};
    }

    pub mod roster {
        pub use bramble_commands::ctl::roster::{Board, CLIENT_PORT, PEER_PORT, Roster};
    }
}

pub mod grpc {
    pub use bramble_core::grpc::{Code, Status};

    pub mod frame {
        pub use bramble_core::grpc::frame::{Encoding, PREFIX, Reader};
    }
}

pub mod host {
    pub use bramble_core::host::{
        BootClock, CERTAINLY_PAST, Clock, DIRECT_ALIGN, Disk, File, Host, MIN_VALID_UNIX_TIME,
        OsDisk, OsRandom, Random, SECTOR, anonymous_memory, free_bytes, give_back_memory,
        own_memory, share_one_heap, trim_heap,
    };

    pub mod sim {
        pub use bramble_core::host::sim::{Counts, FlashPages, SimClock, SimDisk, SimRandom, host};
    }
}

pub mod http2 {
    pub use bramble_core::http2::{
        Activity, Broken, Client, Connection, ConnectionError, Event, Field, Head, Id, PREFACE,
        Reason, Request, RequestHeaders, Settings, Signs, StreamId,
    };
}

pub mod json {
    pub use bramble_core::json::Json;
}

pub mod lease {
    pub use bramble_core::lease::{
        Config, LeaseId, LeaseRecord, Lessor, MAX_TTL_SECS, Renewal, TimeToLive,
    };
}

pub mod logging {
    pub use bramble_core::logging::{
        FATAL, install, install_with_rotation, json_string, timestamp,
    };
}

pub mod metrics {
    pub use bramble_core::metrics::{
        APPLY, BACKEND_COMMIT, BackupStatus, ByOutcome, COMPACTED_KEYS, COMPACTION_LAST,
        COMPACTION_TOTAL, COPIES_INSTALLING, CopyCounts, Counter, DAILY_WRITES, DAY, DEFRAG,
        DEFRAGS_INFLIGHT, DailyWrites, Day, Gauge, GaugeGuard, HASH, HASH_REV, Held, Histogram,
        HistogramValues, INDEX_COMPACTION_PAUSE, LATE_HEARTBEATS, LEADER_CHANGES,
        LEARNERS_PROMOTED, LEASE_TTL, LEASES_EXPIRED, LEASES_GRANTED, LEASES_RENEWED,
        LEASES_REVOKED, MVCC_DELETES, MVCC_PUT_BYTES, MVCC_PUTS, MVCC_RANGES, MVCC_TXNS, Op,
        PROPOSALS_FAILED, PROPOSALS_PENDING, PeerCounts, READ_INDEXES_FAILED, READ_TRANSACTIONS,
        SLOW_APPLY, SLOW_READ_INDEXES, SNAPSHOTS_INSTALLING, Scale, SnapshotCounts, Summed,
        WAL_BYTES, WAL_FSYNC, WAL_TAIL_SUSPECT, WAL_WRITE, WriteStats, Written, families, peer,
    };

    pub mod process {
        pub use bramble_core::metrics::process::{families, written_bytes};
    }

    pub mod text {
        pub use bramble_core::metrics::text::{CONTENT_TYPE, Label, Text, go_float};
    }
}

pub mod migrate {
    pub use bramble_core::migrate::{
        Options, Outcome, Report, Summary, migrate, migrate_current_state, prepare_data_dir,
    };
}

pub mod mvcc {
    pub use bramble_core::mvcc::{
        Answer, Answered, Batch, BudgetedResponse, Change, Checkpoint, DEFAULT_RESPONSE_BUDGET,
        Event, EventKind, HashKv, Held, History, HistoryError, HistoryPage, KeyRange, LeaseExists,
        MOST_HELD, Prev, RangeAnswer, RangeResult, ResponseReservation, Revision, RowFields,
        RowHead, Rows, Stats, Store, StoreCopy, StoreResult, StoreSnapshot, WriteResult, Written,
        encode_delete, encode_row,
    };

    pub mod watch {
        pub use bramble_core::mvcc::watch::{
            CatchUp, Counters, DEFAULT_MEMORY_BUDGET, Delivery, EventBatch, Hub, JOINED_BYTES,
            MAX_BATCH_BYTES, MOST_BYTES, NewWatch, PageRead, Refusal, WatchHub, WatchOptions,
            WatchStream, WatchedKeys,
        };
    }
}

pub mod net {
    pub use bramble_core::net::BoxFuture;

    pub mod poller {
        pub use bramble_core::net::poller::{Adopted, PolledSocket, Poller, adopt};
    }

    pub mod reach {
        pub use bramble_core::net::reach::{
            addresses, connect, in_time, lookup_with_timeout, resolve,
        };
    }

    pub mod resolver {
        pub use bramble_core::net::resolver::{Host, Query, Source};

        pub mod file {
            pub use bramble_core::net::resolver::file::{Record, decode, encode};
        }

        pub mod mdns {
            pub use bramble_core::net::resolver::mdns::{Interface, MulticastQuery};
        }

        pub mod packet {
            pub use bramble_core::net::resolver::packet::{Question, Response};
        }
    }

    pub mod stream {
        pub use bramble_core::net::stream::{Io, Socket, Stream, poll_read_scratch};
    }

    pub mod timers {
        pub use bramble_core::net::timers::{
            Alarm, Alarms, Armed, ArmedTimer, DeadlineFuture, DeadlineQueue, SystemTimers, Timers,
            with_timeout, within,
        };
    }

    pub mod tls {
        pub use bramble_core::net::tls::{
            Negotiated, Protocol, Secured, TlsAcceptor, TlsConnector, client_config,
            explain_accept_error, explain_connect_error, reason, refusal_of_server,
            with_auto_certificate,
        };
    }
}

pub mod outgoing {
    pub use bramble_core::outgoing::Outgoing;
}

pub mod raft {
    pub use bramble_core::raft::{
        Body, ConfState, Config, Core, Effects, Entry, EntryKind, Event, HardState, Index,
        Leadership, LogId, MemberId, Message, PersistSeq, ProposeError, ReadState, Restored,
        Snapshot, Term, Unsynced,
    };
}

pub mod rpc {

    pub mod allowance {
        pub use bramble_core::rpc::allowance::{Allowance, Room, Ticket};
    }

    pub mod budget {
        pub use bramble_core::rpc::budget::{Budget, CapacityWaiter, Reservation};
    }

    pub mod conn {
        pub use bramble_core::rpc::conn::{
            ConnectionBudgets, ConnectionContext, ConnectionLimits, ConnectionServer,
            ExtraProtocol, Listener, ListenerServices, MarkIdentified, ProcessBudgets, Settings,
            overloaded_response, plain_text, raise_file_limit,
        };
    }

    pub mod endpoints {
        pub use bramble_core::rpc::endpoints::{Peers, Served};
    }

    pub mod frame {
        pub use bramble_core::rpc::frame::{Encoding, PREFIX, Reader, Segment};
    }

    pub mod front {
        pub use bramble_core::rpc::front::{
            Besides, Budget, Front, Introduction, Link, Memory, Offer, Settings, no_room,
            plain_text,
        };
    }

    pub mod grpc {
        pub use bramble_core::rpc::grpc::{
            Call, Gone, MethodId, Peer, PeerAddr, Replies, Reply, Requests, Route, Services,
        };
    }

    pub mod http {
        pub use bramble_core::rpc::http::{Body, Endpoints};
    }

    pub mod listen {
        pub use bramble_core::rpc::listen::{Listener, Places, raise_file_limit};
    }

    pub mod service {
        pub use bramble_core::rpc::service::{
            Body, Call, Chunks, Endpoints, Exchange, ExchangeResources, MethodId, Payload, Peer,
            PeerAddr, Route, Services, UnaryResponse, Upgrade,
        };
    }

    pub mod services {
        pub use bramble_core::rpc::services::{Api, Kind, Limits, Method};
    }

    pub mod status {
        pub use bramble_core::rpc::status::{Code, Status};
    }

    pub mod stream {
        pub use bramble_core::rpc::stream::{
            ClientGone, Inbound, Outbound, RequestStream, ResponseSender, Segment,
        };
    }

    pub mod watch {
        pub use bramble_core::rpc::watch::{Inbound, Offload, Outbound, WatchServer, Work};
    }
}

pub mod server {
    pub use bramble_core::server::{
        Alarms, Change, Handle, Incoming, LONGEST_ANSWER, LeaseTimes, MAX_PEER_RESPONSE_BYTES,
        Member, NoResponse, Outgoing, RequestError, Response, Server, SnapshotReader,
        SnapshotReceiver, Status, Tuning, Unanswered, cluster_id, member_id,
    };

    pub mod stepped {
        pub use bramble_core::server::stepped::{
            Discovery, Incoming, NoResponse, Outgoing, Outside, PeerRequest, Question,
            SnapshotReader, SnapshotReceiver, StartupNetwork, Stepped, Unanswered,
            merge_cluster_views, put_together, read_cluster,
        };
    }
}

pub mod transport {
    pub use bramble_core::transport::{
        Complaints, CopySink, Dial, DiscoveryFailure, Identity, Links, LogThrottle, Network, Owner,
        PREFACE, PeerHandler, Silence, SnapshotSink, Surroundings, TransportContext, Unreachable,
        ask_cluster, put_off, query_cluster, refuse_while_starting,
    };
}

pub mod wal {
    pub use bramble_core::wal::{
        AppendError, Appended, Chore, ChoreDone, FileJob, FileJobResult, Identity, Metered,
        NoObserver, Observer, Options, Recovered, Report, Stepped, Synced, Wal, Writer,
    };
}
