//! Maps every [`Error`] and [`AuthError`] to its gRPC code and text.
//!
//! Clients match on both, so the texts are etcd's, byte for byte (`api/v3rpc/rpctypes/error.go`).

use std::borrow::Cow;

use crate::auth::AuthError;
use crate::error::Error;
use crate::grpc::{Code, Status};
use crate::server::RequestError;

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        let (code, message) = code_and_text(&error);
        Status { code, message: Cow::Borrowed(message) }
    }
}

impl From<RequestError> for Status {
    fn from(error: RequestError) -> Status {
        match error {
            RequestError::Server(error) => error.into(),
            RequestError::Auth(error) => error.into(),
        }
    }
}

impl From<AuthError> for Status {
    fn from(error: AuthError) -> Status {
        use Code::*;
        let (code, message) = match error {
            AuthError::UserEmpty => (InvalidArgument, "etcdserver: user name is empty"),
            AuthError::RoleEmpty => (InvalidArgument, "etcdserver: role name is empty"),
            AuthError::AuthFailed => {
                (InvalidArgument, "etcdserver: authentication failed, invalid user ID or password")
            }
            AuthError::PermissionNotGiven => (InvalidArgument, "etcdserver: permission not given"),
            AuthError::InvalidManagement => {
                (InvalidArgument, "etcdserver: invalid auth management")
            }
            AuthError::OldRevision => {
                (InvalidArgument, "etcdserver: revision of auth store is old")
            }

            AuthError::InvalidToken => (Unauthenticated, "etcdserver: invalid auth token"),
            AuthError::PermissionDenied => (PermissionDenied, "etcdserver: permission denied"),

            AuthError::NotEnabled => {
                (FailedPrecondition, "etcdserver: authentication is not enabled")
            }
            AuthError::RootUserMissing => {
                (FailedPrecondition, "etcdserver: root user does not exist")
            }
            AuthError::RootRoleMissing => {
                (FailedPrecondition, "etcdserver: root user does not have root role")
            }
            AuthError::UserExists => (FailedPrecondition, "etcdserver: user name already exists"),
            AuthError::UserNotFound => (FailedPrecondition, "etcdserver: user name not found"),
            AuthError::RoleExists => (FailedPrecondition, "etcdserver: role name already exists"),
            AuthError::RoleNotFound => (FailedPrecondition, "etcdserver: role name not found"),
            AuthError::RoleNotGranted => {
                (FailedPrecondition, "etcdserver: role is not granted to the user")
            }
            AuthError::PermissionNotGranted => {
                (FailedPrecondition, "etcdserver: permission is not granted to the role")
            }

            // etcd assigns no code to these.
            AuthError::NoPasswordUser => {
                (Unknown, "auth: authentication failed, password was given for no password user")
            }
            AuthError::PasswordTooLong => (Unknown, "bcrypt: password length exceeds 72 bytes"),
            AuthError::VerifyOnly => {
                (Unknown, "auth: token signing attempted with verify-only key")
            }
        };
        Status { code, message: Cow::Borrowed(message) }
    }
}

/// The match is exhaustive so that a new error does not compile until it has a code and a text.
fn code_and_text(error: &Error) -> (Code, &'static str) {
    use Code::*;
    match error {
        Error::EmptyKey => (InvalidArgument, "etcdserver: key is not provided"),
        Error::KeyNotFound => (InvalidArgument, "etcdserver: key not found"),
        Error::ValueProvided => (InvalidArgument, "etcdserver: value is provided"),
        Error::LeaseProvided => (InvalidArgument, "etcdserver: lease is provided"),
        Error::TooManyOps => (InvalidArgument, "etcdserver: too many operations in txn request"),
        Error::DuplicateKey => (InvalidArgument, "etcdserver: duplicate key given in txn request"),
        Error::InvalidClientApiVersion => {
            (InvalidArgument, "etcdserver: invalid client api version")
        }
        Error::InvalidSortOption => (InvalidArgument, "etcdserver: invalid sort option"),
        Error::MemberBadUrls => (InvalidArgument, "etcdserver: given member URLs are invalid"),
        Error::RequestTooLarge => (InvalidArgument, "etcdserver: request is too large"),
        Error::UnknownAlarmAction => (InvalidArgument, "etcdserver: unknown alarm action or type"),

        Error::Compacted => (OutOfRange, "etcdserver: mvcc: required revision has been compacted"),
        Error::FutureRevision => {
            (OutOfRange, "etcdserver: mvcc: required revision is a future revision")
        }
        Error::LeaseTtlTooLarge => (OutOfRange, "etcdserver: too large lease TTL"),

        Error::NoSpace => (ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
        Error::AnswerTooLarge => (ResourceExhausted, "trying to send message larger than max"),
        // etcd returns these two with its client-side error type, which has no code, so they are
        // `Unknown` on the wire.
        Error::TooManyRequests => (Unknown, "etcdserver: too many requests"),
        Error::MemberNotEnoughStarted => {
            (Unknown, "etcdserver: re-configuration failed due to not enough started members")
        }

        Error::LeaseNotFound => (NotFound, "etcdserver: requested lease not found"),
        Error::MemberNotFound => (NotFound, "etcdserver: member not found"),

        Error::LeaseExists => (FailedPrecondition, "etcdserver: lease already exists"),
        Error::MemberExists => (FailedPrecondition, "etcdserver: member ID already exist"),
        Error::PeerUrlExists => (FailedPrecondition, "etcdserver: Peer URLs already exists"),
        Error::MemberNotLearner => {
            (FailedPrecondition, "etcdserver: can only promote a learner member")
        }
        Error::LearnerNotReady => (
            FailedPrecondition,
            "etcdserver: can only promote a learner member which is in sync with leader",
        ),
        Error::TooManyLearners => {
            (FailedPrecondition, "etcdserver: too many learner members in cluster")
        }
        Error::NotLeader => (FailedPrecondition, "etcdserver: not leader"),
        Error::LearnerNotSupported => {
            (FailedPrecondition, "etcdserver: rpc not supported for learner")
        }
        Error::BadLeaderTransferee => (FailedPrecondition, "etcdserver: bad leader transferee"),

        Error::NoLeader => (Unavailable, "etcdserver: no leader"),
        Error::LeaderChanged => (Unavailable, "etcdserver: leader changed"),
        Error::Stopped => (Unavailable, "etcdserver: server stopped"),
        Error::Timeout => (Unavailable, "etcdserver: request timed out"),
        Error::TimeoutLeaderFailed => {
            (Unavailable, "etcdserver: request timed out, possibly due to previous leader failure")
        }
        Error::TimeoutConnectionLost => {
            (Unavailable, "etcdserver: request timed out, possibly due to connection lost")
        }
        Error::TimeoutWaitAppliedIndex => (
            Unavailable,
            "etcdserver: request timed out, waiting for the applied index took too long",
        ),
        Error::Unhealthy => (Unavailable, "etcdserver: unhealthy cluster"),
        // etcd assigns no code to this error.
        Error::TransferTimeout => {
            (Unknown, "etcdserver: request timed out, leader transfer took too long")
        }
        // etcd has no text of its own here and forwards the system error.
        Error::NotDefragmented => (
            Unknown,
            "defragmentation failed: cannot write the new database file; see the server log",
        ),

        Error::Corrupt => (DataLoss, "etcdserver: corrupt cluster"),

        Error::StreamSort => (Unimplemented, "RangeStream does not support custom sort orders"),
        Error::StreamRevisionFilter => {
            (Unimplemented, "RangeStream does not support revision filters")
        }

        // etcd leaves these to grpc-go, so the texts are grpc-go's.
        Error::Canceled => (Canceled, "context canceled"),
        Error::DeadlineExceeded => (DeadlineExceeded, "context deadline exceeded"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transport_overload_status_matches_etcd() {
        assert_eq!(Status::from(Error::TooManyRequests), crate::rpc::intake::OVERLOADED);
    }

    #[test]
    fn two_errors_are_unknown_as_in_etcd() {
        let status = Status::from(Error::TooManyRequests);
        assert_eq!(
            (status.code, &*status.message),
            (Code::Unknown, "etcdserver: too many requests")
        );
        assert_eq!(Status::from(Error::MemberNotEnoughStarted).code, Code::Unknown);
    }

    #[test]
    fn context_errors_use_grpc_texts() {
        assert_eq!(
            Status::from(Error::DeadlineExceeded),
            Status::new(Code::DeadlineExceeded, "context deadline exceeded")
        );
        assert_eq!(Status::from(Error::Canceled), Status::new(Code::Canceled, "context canceled"));
        assert_eq!(Status::from(Error::DeadlineExceeded), Status::deadline_exceeded());
        assert_eq!(Status::from(Error::Canceled), Status::canceled());
    }
}
