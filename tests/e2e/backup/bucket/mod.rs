//! Scheduled backups to an S3 bucket: failures against a mock, and the normal path against
//! SeaweedFS.

mod mock;

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use self::mock::{Failure, Mock, Operation};
use super::log::{EVERY_SECOND, put_and_wait, restore, wait_for_metric};
use super::scheduled::{age_keys, assert_failing_but_serving, request, wait_until_current};
use super::*;
use crate::support::command::Running;
use crate::support::dataset::dump;
use crate::support::process::Memory;
use crate::support::random::Random;
use crate::support::requests::*;
use crate::support::seaweed::{self, CREDENTIALS, Seaweed};
use crate::support::server::{Builder, free_port};
use crate::support::{http, skipped};

const SESSION_TOKEN: &str = "hush-token";

fn builder(url: &str) -> Builder {
    let builder = Server::builder()
        .env("ETCD_BACKUP_URL", url)
        .flag("--backup-retention=3")
        .flag("--log-level=debug");
    CREDENTIALS.iter().fold(builder, |builder, (name, value)| builder.env(name, value))
}

/// Adds this many MiB that do not compress.
fn fill(server: &Server, mebibytes: usize) {
    let mut random = Random::from_seed(1);
    for n in 0..mebibytes {
        let value = random.bytes(1 << 20);
        server.client().call(&put(format!("large/{n}"), value));
    }
}

fn list(url: &str, env: &[(&str, &str)]) -> Output {
    let mut command = Command::new(under_test());
    command.args(["snapshot", "list", url]).env_clear().envs(env.iter().copied());
    Running::start(command, "").finish()
}

#[track_caller]
fn assert_no_secrets(text: &str) {
    for secret in ["hush", "X-Amz", CREDENTIALS[0].1] {
        assert!(!text.contains(secret), "{secret} is in {text}");
    }
}

#[test]
fn backups_rotate_across_pages_and_spare_other_objects() {
    let mock = Mock::start();
    let others = [
        "pre/fix/m1-000007-20260601T000000Z-rev2.db.gz",
        "pre/fix/m2-000001-20260601T000000Z-rev2.db.gz",
        "pre/fix/notes",
    ];
    mock.state().objects.extend(others.map(|key| (key.to_owned(), Vec::new())));
    let server =
        builder(&mock.url()).flag("--backup-retention=1").flag("--backup-interval=1s").start();
    for _ in 0..2 {
        server.client().call(&put("a", "1"));
        wait_until_current(&server);
    }
    let mut keys = mock.keys();
    let own = keys.remove(1);
    assert!(own.starts_with("pre/fix/m1-010002-") && own.ends_with("-rev3.db.gz"), "{own}");
    assert_eq!(keys, others);
    let restored = Snapshot::with_bytes(&mock.state().objects[&own]).on_bramble();
    assert_eq!(dump(&restored.client()), dump(&server.client()));
    assert_eq!(list(&mock.url(), &CREDENTIALS).success().lines().count(), 4);
    assert!(http::get(&server, "/status").body.contains("every 1 s to s3://bucket/pre/fix\n"));
}

/// Takes a backup, and returns whether it carries a token, with the ids of the warnings.
fn back_up_token(server: &Server, mock: &Mock) -> (bool, Vec<String>) {
    server.client().call(&put("a", "1"));
    let summary = request(server).unwrap();
    let name = mock.keys().into_iter().find(|name| summary.contains(name)).unwrap();
    let backup = Snapshot::with_bytes(&mock.state().objects[&name]);
    let files = bramble(&["snapshot", "files", &backup.path]).text();
    let status = crate::e2e::health::status(server);
    let findings = status["findings"].as_array().unwrap().iter();
    let warnings = findings.filter(|finding| finding["severity"] == "warning");
    let ids = warnings.map(|finding| finding["id"].as_str().unwrap().to_owned());
    (files.contains("server/token"), ids.collect())
}

#[test]
fn plain_bucket_gets_keys_only_on_request_or_if_it_has_them() {
    let mock = Mock::start();
    let dir = TempDir::new().unwrap();
    let token = dir.path().join("token");
    let start = |name: &str, password: &str, no_encryption: bool| {
        fs::write(&token, password).unwrap();
        let include = format!("/k3s/server/token={}", token.display());
        let url = mock.url().replace("pre/fix", name);
        let choice = if no_encryption { "true" } else { "" };
        builder(&url)
            .env("ETCD_BACKUP_INCLUDE", include)
            .env("ETCD_BACKUP_NO_ENCRYPTION", choice)
            .start()
    };
    let withheld = (false, vec!["backup-lacks-keys".to_owned()]);
    let exposed = (true, vec!["backup-exposed".to_owned()]);

    let unasked = start("unasked", "first", false);
    for _ in 0..2 {
        assert_eq!(back_up_token(&unasked, &mock), withheld);
    }
    assert_eq!(back_up_token(&start("plain", "first", true), &mock), (true, Vec::new()));
    assert_eq!(back_up_token(&start("plain", "of another cluster", false), &mock), withheld);

    assert_eq!(back_up_token(&start("old", "first", true), &mock), (true, Vec::new()));
    let successor = start("old", "first", false);
    assert_eq!(back_up_token(&successor, &mock), exposed);
    fs::write(&token, "rotated").unwrap();
    assert_eq!(back_up_token(&successor, &mock), exposed);
}

#[test]
fn refusals_name_their_remedy_and_no_secret() {
    use {Failure::*, Operation::*};
    let mock = Mock::start();
    let server = builder(&mock.url()).env("AWS_SESSION_TOKEN", SESSION_TOKEN).start();
    server.client().call(&put("a", "1"));
    request(&server).unwrap();
    let before = mock.keys();
    server.client().call(&put("a", "2"));
    for (operation, failure, cause) in [
        (List, Refuse(404, "NoSuchBucket", ""), "404 NoSuchBucket: create the bucket"),
        (
            List,
            Refuse(403, "AccessDenied", "date: Sun, 06 Nov 1994 08:49:37 GMT\r\n"),
            "the server's 1994-11-06T08:49:37Z: set",
        ),
        (
            List,
            Refuse(301, "PermanentRedirect", "x-amz-bucket-region: eu-west-1\r\n"),
            "add region=eu-west-1",
        ),
        (List, Garbage, "did not respond like an S3 server"),
        (Put, Refuse(403, "AccessDenied", ""), "403 AccessDenied: check the access keys"),
        (Put, Refuse(507, "XMinioStorageFull", ""), "the server or the bucket is full"),
        (Put, Disconnect, "closed the connection"),
        (Get, Garbage, "failed verification"),
    ] {
        mock.fail(&[(operation, failure)]);
        let error = request(&server).unwrap_err();
        assert!(error.contains(cause) && error.contains("s3://bucket/pre/fix"), "{cause}: {error}");
        assert_failing_but_serving(&server, cause);
        assert_no_secrets(&http::get(&server, "/status").body);
        assert_eq!(mock.keys(), before, "{cause}");
    }
    mock.state().failures = vec![(List, Refuse(503, "SlowDown", ""), 2), (Put, Disconnect, 1)];
    request(&server).unwrap();
    assert!(http::get(&server, "/metrics").body.contains("\nbramble_backup_failing 0\n"));
    assert!(mock.state().requests.iter().all(|(_, target)| target.contains(SESSION_TOKEN)));
    assert_no_secrets(&server.log());
}

#[test]
fn upload_that_cannot_be_read_back_is_kept() {
    let mock = Mock::start();
    let server = builder(&mock.url()).start();
    request(&server).unwrap();
    for (kept, failure) in (1..).zip([Failure::Refuse(403, "AccessDenied", ""), Failure::Truncate])
    {
        mock.fail(&[(Operation::Get, failure)]);
        server.client().call(&put("a", "1"));
        assert!(request(&server).unwrap_err().contains("The upload is kept"));
        assert_eq!(mock.keys().len(), kept);
    }
    mock.fail(&[]);
    assert!(request(&server).unwrap().contains("is intact and up to date"));
}

#[test]
fn scrub_replaces_a_chain_whose_last_piece_has_vanished() {
    let mock = Mock::start();
    let server = builder(&mock.url()).flag(EVERY_SECOND).flag("--scrub-interval=1s").start();
    put_and_wait(&server, "first");
    put_and_wait(&server, "second");
    let piece = mock.keys().into_iter().rfind(|key| key.contains(".log/")).unwrap();
    mock.state().objects.remove(&piece);
    until("a full backup with both keys", || {
        mock.keys().into_iter().find(|key| key.ends_with("-rev3.db.gz"))
    });
}

#[test]
fn log_survives_failed_requests_and_expires_with_its_backup() {
    let mock = Mock::start();
    let server = builder(&mock.url()).flag(EVERY_SECOND).flag("--backup-retention=1").start();
    put_and_wait(&server, "first");
    let refusal = Failure::Refuse(403, "AccessDenied", "");
    for failure in [(Operation::Put, refusal), (Operation::Put, Failure::Disconnect)] {
        mock.state().failures = vec![(failure.0, failure.1, 1)];
        put_and_wait(&server, &format!("{failure:?}"));
        wait_for_metric(&server, "log_failing 0");
    }
    put_and_wait(&server, "reconnected");
    let connections = mock.state().connections;
    mock.state().requests.clear();
    put_and_wait(&server, "one request");
    assert_eq!(mock.state().connections, connections);
    assert!(matches!(mock.state().requests[..], [(Operation::Put, _)]));
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "[default]\naws_access_key_id = id\naws_secret_access_key = secret\n")
        .unwrap();
    let url = format!("{}&credentials-file={}", mock.url(), text(file.path()));
    assert_eq!(dump(&restore(&url, &[]).0.client()), dump(&server.client()));
    assert_eq!(mock.keys().len(), 5, "one chain has all changes");
    let full = url.replace("pre/fix", &mock.keys()[0]);
    assert_eq!(restore(&full, &[]).0.client().call(&everything()).count, 1);
    request(&server).unwrap();
    assert_eq!(mock.keys().len(), 1);
}

#[test]
fn endless_listings_are_refused() {
    let mock = Mock::start();
    for (step, cause) in [(0, "repeats one page"), (1, "backup files: remove old ones")] {
        mock.fail(&[(Operation::List, Failure::Endless(step))]);
        list(&mock.url(), &CREDENTIALS).failure(1, cause);
    }
    assert!(mock.state().requests.len() < 50);
}

#[test]
fn request_fails_where_a_large_backup_would() {
    let mock = Mock::start();
    mock.fail(&[(Operation::Part, Failure::Refuse(413, "", ""))]);
    let server = builder(&mock.url()).start();
    for backups in [0, 1] {
        let error = request(&server).unwrap_err();
        assert!(
            error.contains("more than 5 MiB would fail") && error.contains("any proxy"),
            "{error}"
        );
        assert_eq!((mock.open_uploads(), mock.keys().len()), (0, backups));
        server.client().call(&put("a", "1"));
    }
    mock.fail(&[]);
    request(&server).unwrap();
    assert!(mock.keys().iter().all(|key| key.ends_with(".db.gz")));
}

#[test]
fn silent_server_times_out_and_is_retried() {
    let mock = Mock::start();
    mock.fail(&[(Operation::List, Failure::Silence)]);
    let server = builder(&mock.url()).flag("--backup-interval=1s").start();
    until("the first request", || mock.state().requests.first().map(drop));
    mock.state().failures =
        vec![(Operation::Put, Failure::Refuse(403, "AccessDenied", ""), usize::MAX)];
    until("the timeout", || server.log().contains("did not respond in time").then_some(()));
    assert_failing_but_serving(&server, "AccessDenied");
    mock.fail(&[]);
    wait_until_current(&server);
}

#[test]
fn missing_server_and_missing_keys_do_not_affect_serving() {
    let url = format!("s3://bucket?endpoint=http://127.0.0.1:{}", free_port());
    assert_failing_but_serving(&builder(&url).start(), "connection refused");
    assert_failing_but_serving(
        &Server::builder().flag(format!("--backup-url={url}")).start(),
        "there are no access keys",
    );
    let output = list(&url, &CREDENTIALS);
    output.failure(1, "cannot list s3://bucket: cannot reach http://127.0.0.1:");
    assert_no_secrets(&output.stderr);
}

#[test]
fn unfinished_uploads_are_aborted() {
    use {Failure::*, Operation::*};
    let mock = Mock::start();
    let mut server = builder(&mock.url()).start();
    request(&server).unwrap();
    fill(&server, 6);
    for (operation, failure, cause) in [
        (Part, Refuse(507, "QuotaExceeded", ""), "is full"),
        (Complete, Refuse(200, "InternalError", ""), "200 InternalError"),
    ] {
        mock.fail(&[(operation, failure)]);
        assert!(request(&server).unwrap_err().contains(cause));
        assert_eq!((mock.open_uploads(), mock.keys()), (0, Vec::new()));
    }

    mock.fail(&[(Complete, Silence)]);
    mock.state().requests.clear();
    fs::write(server.data_dir().join("member/backup-request"), "").unwrap();
    until("the last request", || {
        mock.state().requests.iter().any(|(operation, _)| *operation == Complete).then_some(())
    });
    server.kill();
    assert_eq!(mock.open_uploads(), 1);
    mock.fail(&[]);
    mock.state().requests.clear();
    server.restart();
    request(&server).unwrap();
    assert!(mock.state().requests.iter().any(|(operation, _)| *operation == Abort));
    assert_eq!((mock.open_uploads(), mock.keys().len()), (0, 1));
}

/// Runs `work`, and returns by how much the server's anonymous memory rose at most.
fn memory_growth(server: &Server, work: impl FnOnce()) -> u64 {
    let pid = server.pid();
    let before = Memory::of_process(pid).anonymous;
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let sampler = scope.spawn(|| {
            let mut peak = before;
            while !is_done.load(Ordering::Relaxed) {
                peak = peak.max(Memory::of_process(pid).anonymous);
                std::thread::sleep(Duration::from_millis(5));
            }
            peak - before
        });
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        is_done.store(true, Ordering::Relaxed);
        result.unwrap();
        sampler.join().unwrap()
    })
}

#[test]
fn system_slow_encrypted_multipart_backup_in_seaweedfs_opens_with_age() {
    if Command::new("age").arg("--version").output().is_err() {
        return skipped("the age tool is missing");
    }
    let Some(seaweed) = Seaweed::start() else { return };
    let dir = TempDir::new().unwrap();
    let (recipient, identity) = age_keys(dir.path());
    // These sort before the member's backups, and push them to the second page.
    (0..1005).for_each(|n| {
        assert!(seaweed.put(&format!("my pis/a-{n:06}-20260601T000000Z-rev2.db.gz"), b""))
    });
    let [(_, id), (_, secret)] = CREDENTIALS;
    let credentials = dir.path().join("credentials");
    fs::write(
        &credentials,
        format!("[default]\naws_access_key_id = {id}\naws_secret_access_key = {secret}\n"),
    )
    .unwrap();
    let untrusted = format!("s3://{}/my pis?endpoint={}", seaweed::BUCKET, seaweed.tls_endpoint());
    let url = format!(
        "{untrusted}&ca-file={}&credentials-file={}",
        text(&seaweed.certs.ca()),
        text(&credentials)
    );
    let mut server = Server::builder()
        .flag(format!("--backup-url={url}"))
        .flag(format!("--backup-recipient={recipient}"))
        .prepare();
    server.add_flag("--backup-retention=1");
    server.restart();
    assert!(request(&server).unwrap().contains("is writable"));
    fill(&server, 40);
    request(&server).unwrap();
    // After a restart, the heap holds no freed memory that the backup could reuse.
    server.terminate();
    server.restart();
    server.client().call(&put("a", "1"));
    let growth = memory_growth(&server, || {
        assert!(request(&server).unwrap().contains("is saved and verified"))
    });
    println!("a backup of 40 MiB took {growth} bytes of anonymous memory");
    assert!(growth < 16_000_000, "{growth}");

    let listing = list(&seaweed.url("my pis"), &CREDENTIALS).success();
    assert_eq!(listing.lines().count(), 1 + 1005 + 1);
    let name = listing.split_whitespace().last().unwrap();
    assert!(name.starts_with("m1-000002-") && name.ends_with(".db.gz.age"), "{name}");
    let encrypted = Snapshot::with_bytes(&seaweed.get(&format!("my pis/{name}")));
    let decrypted = run(Path::new("age"), &["--decrypt", "-i", text(&identity), &encrypted.path]);
    let restored = Snapshot::with_bytes(&decrypted.stdout).on_bramble();
    let last = |server: &Server| server.client().call(&key("large/39")).kvs;
    assert!(last(&restored) == last(&server) && last(&server).len() == 1);

    list(&untrusted, &CREDENTIALS).failure(1, "certificate signed by unknown authority");
    list(&seaweed.url(""), &[CREDENTIALS[0], ("AWS_SECRET_ACCESS_KEY", "wrong")])
        .failure(1, "check the secret access key");
    list(&format!("s3://typo?endpoint={}", seaweed.endpoint()), &CREDENTIALS)
        .failure(1, "create the bucket");
}

#[test]
fn system_wrong_clock_is_named_and_outlived() {
    let Some(clock) = crate::support::wall_clock::WallClock::new() else { return };
    let Some(seaweed) = Seaweed::start() else { return };
    clock.set(-30);
    let server = clock
        .env()
        .into_iter()
        .fold(builder(&seaweed.url("pi")), |builder, (name, value)| builder.env(name, value))
        .start();
    assert_failing_but_serving(&server, "this machine's clock shows");
    clock.set(0);
    assert!(request(&server).unwrap().contains(".db.gz is"));
}
