//! Compressed and encrypted backups, and the files that they carry.

use std::io::{Read, Write};
use std::os::unix::fs::{PermissionsExt, symlink};

use super::*;
use crate::support::dataset::dump;

pub const IDENTITY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/compat/fixtures/age-identity.txt");
/// The public key of [`IDENTITY`].
pub const RECIPIENT: &str = "age1gdh8dv0mu63gpkrck69y7hsaljanqnaptrf53a33eupydtyhlyaq9xlg98";
const FIXTURE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/compat/fixtures/attachments1.db.gz.age");

fn save(server: &Server, name: &str, flags: &[&str]) -> Snapshot {
    let dir = TempDir::new().unwrap();
    let path = text(&dir.path().join(name)).to_owned();
    bramble(&[&["--endpoints", &server.url(), "snapshot", "save", &path], flags].concat())
        .success();
    Snapshot { path, dir }
}

/// Creates a key pair of the kind that is not deprecated, and returns its identity file and its
/// recipient.
fn post_quantum_key(dir: &Path) -> (PathBuf, String) {
    use age::secrecy::ExposeSecret;
    let identity = age::pq::Identity::generate();
    let path = dir.join("other.txt");
    fs::write(&path, identity.to_string().expose_secret()).unwrap();
    (path, identity.to_public().to_string())
}

/// A directory whose files need several gzip headers.
fn secrets() -> TempDir {
    let dir = TempDir::new().unwrap();
    fs::create_dir(dir.path().join("pki")).unwrap();
    for (name, mode, contents) in
        [("token", 0o600, b"K10secret".to_vec()), ("pki/ca.crt", 0o644, vec![7; 150_000])]
    {
        fs::write(dir.path().join(name), contents).unwrap();
        fs::set_permissions(dir.path().join(name), fs::Permissions::from_mode(mode)).unwrap();
    }
    dir
}

/// A gzipped `snapshot` with these records of mode, path and contents, as `formats.md`
/// describes them.
fn with_records(snapshot: &[u8], version: u8, records: &[(u16, &str, &str)]) -> Snapshot {
    let mut encoded = vec![version];
    for (mode, path, contents) in records {
        encoded.extend(mode.to_le_bytes());
        encoded.extend((path.len() as u16).to_le_bytes());
        encoded.extend((contents.len() as u32).to_le_bytes());
        encoded.extend(path.bytes().chain(contents.bytes()));
    }
    encoded.extend(crc32c::crc32c(&encoded).to_le_bytes());
    let extra = [b"BC\x02\0..Br", &(encoded.len() as u16).to_le_bytes()[..], &encoded].concat();
    let mut encoder =
        flate2::GzBuilder::new().extra(extra).write(Vec::new(), flate2::Compression::fast());
    encoder.write_all(snapshot).unwrap();
    Snapshot::with_bytes(&encoder.finish().unwrap())
}

#[test]
fn file_name_selects_the_encoding() {
    let server = populated(under_test());
    let status = |snapshot: &Snapshot| {
        bramble(&["snapshot", "status", &snapshot.path, "--identity", IDENTITY]).success()
    };
    let expected = status(&Snapshot::own(&server));
    for (name, magic) in [
        ("a.db.gz", "\x1f"),
        ("a.zip", "PK"),
        ("a.db.age", "age-"),
        ("a.gz.age", "age-"),
        ("a.zip.age", "age-"),
    ] {
        let flags: &[&str] = if name.ends_with(".age") { &["--recipient", RECIPIENT] } else { &[] };
        let snapshot = save(&server, name, flags);
        assert!(snapshot.bytes().starts_with(magic.as_bytes()), "{name}");
        assert_eq!(status(&snapshot), expected, "{name}");
    }
}

#[test]
fn every_reading_command_needs_the_right_identity() {
    let server = populated(under_test());
    server.client().call(&crate::support::requests::put("/registry/configmaps/default/web", "{}"));
    let snapshot = save(&server, "a.db.gz.age", &["--recipient", RECIPIENT, "--include", IDENTITY]);
    let (other, _) = post_quantum_key(snapshot.dir.path());
    let [restored, migrated] = ["restored", "migrated"].map(|name| snapshot.dir.path().join(name));
    let commands: [&[&str]; 6] = [
        &["snapshot", "status", &snapshot.path],
        &["snapshot", "files", &snapshot.path],
        &["snapshot", "restore", &snapshot.path, "--data-dir", text(&restored)],
        &["migrate", "--from", &snapshot.path, "--data-dir", text(&migrated)],
        &["registry", "ls", "--backup", &snapshot.path],
        &["registry", "diff", &snapshot.path, &snapshot.path],
    ];
    for command in commands {
        bramble(command).failure(1, "is encrypted. Add --identity");
        bramble(&[command, &["--identity", text(&other)]].concat())
            .failure(1, "encrypted to another key");
        bramble(&[command, &["--identity", text(&other), "--identity", IDENTITY]].concat())
            .success();
    }
    for dir in [restored, migrated] {
        assert_eq!(dump(&Server::builder().data_dir(dir).start().client()), dump(&server.client()));
    }
}

#[test]
fn each_recipient_can_decrypt() {
    let dirs = [(); 2].map(|()| TempDir::new().unwrap());
    let keys = dirs.each_ref().map(|dir| post_quantum_key(dir.path()));
    let snapshot = save(
        &Server::start(),
        "a.db.gz.age",
        &["--recipient", &keys[0].1, "--recipient", &keys[1].1],
    );
    for (identity, _) in &keys {
        bramble(&["snapshot", "status", &snapshot.path, "--identity", text(identity)]).success();
    }
}

#[test]
fn mistakes_with_keys_and_files_are_named_without_repeating_secrets() {
    let dir = secrets();
    let path = |name: &str| text(&dir.path().join(name)).to_owned();
    let secret = fs::read_to_string(IDENTITY).unwrap().lines().last().unwrap().to_owned();
    let mixed = format!("{RECIPIENT},{}", post_quantum_key(dir.path()).1);
    fs::write(path("large"), vec![0; (1 << 20) + 1]).unwrap();
    symlink(".", path("pki/cycle")).unwrap();
    fs::remove_file(path("pki/ca.crt")).unwrap();
    let count_files = || fs::read_dir(dir.path()).unwrap().count();
    let before = count_files();
    let cases: [(&[&str], i32, &str); 14] = [
        (&["save", &path("a.age")], 128, "add --recipient"),
        (&["save", &path("a.db"), "--recipient", RECIPIENT], 128, "must end with .age"),
        (&["save", &path("a.db"), "--recipient="], 128, "--recipient is empty"),
        (&["save", &path("a.age"), "--recipient", &secret], 128, "this is a secret key"),
        (&["save", &path("a.age"), "--recipient", &RECIPIENT[..20]], 128, "expected a public key"),
        (&["save", &path("a.age"), "--recipient", &mixed], 128, "cannot be combined"),
        (&["save", &path("a.db"), "--include", &path("token")], 128, "must end with .gz"),
        (&["save", &path("a.gz"), "--include", &path("missing")], 1, "no such file"),
        (&["save", &path("a.gz"), "--include", &path("large")], 1, "1 MiB in all"),
        (&["save", &path("a.gz"), "--include", &path("pki")], 1, "a link forms a cycle"),
        (&["status", FIXTURE, "--identity", &secret], 1, "not the key itself"),
        (&["status", FIXTURE, "--identity", &path("token")], 1, "is not an identity file"),
        (&["status", FIXTURE, "--identity", &path("missing")], 1, "cannot read the identity file"),
        (&["files", FIXTURE, "--identity", IDENTITY, "--extract="], 128, "must name a directory"),
    ];
    let server = Server::start();
    for (args, code, cause) in cases {
        let output = bramble(&[&["--endpoints", &server.url(), "snapshot"], args].concat());
        output.failure(code, cause);
        assert!(
            !output.stderr.contains(&secret) && !output.stderr.contains("K10secret"),
            "{cause}"
        );
    }
    assert_eq!(count_files(), before);
}

#[test]
fn damaged_encrypted_file_is_reported_and_leaves_no_files() {
    let good = fs::read(FIXTURE).unwrap();
    let flipped = |offset: usize| {
        let mut bytes = good.clone();
        bytes[offset] ^= 1;
        bytes
    };
    let mac = good.windows(5).position(|window| window == b"\n--- ").unwrap() + 5;
    let endless_header = [&good[..mac - 4], &b"-> a\n\n".repeat(1 << 20)].concat();
    let target = Server::builder().prepare();
    for bytes in [
        flipped(mac),
        flipped(good.len() - 1),
        good[..30].to_vec(),
        good[..good.len() - 1].to_vec(),
        endless_header,
    ] {
        let output = Snapshot::with_bytes(&bytes).restore_with(
            &under_test(),
            &target,
            &["--identity", IDENTITY],
        );
        output.failure(1, "encrypted file is truncated or corrupt");
        assert!(!target.data_dir().exists());
    }
}

#[test]
fn attached_files_are_extracted_and_replace_nothing() {
    let server = populated(under_test());
    let source = secrets();
    let snapshot = save(
        &server,
        "a.db.gz",
        &["--include", text(source.path()), "--include", text(&source.path().join("token"))],
    );
    let mut plain = Vec::new();
    flate2::read::MultiGzDecoder::new(&snapshot.bytes()[..]).read_to_end(&mut plain).unwrap();
    assert!(plain == Snapshot::own(&server).bytes());

    let listing = bramble(&["snapshot", "files", &snapshot.path]).success();
    assert_eq!(
        listing,
        format!("0644  150000 {0}/pki/ca.crt\n0600       9 {0}/token\n", text(source.path()))
    );
    let out = snapshot.dir.path().join("out");
    let extract = || bramble(&["snapshot", "files", &snapshot.path, "--extract", text(&out)]);
    assert_eq!(extract().success(), extract().success());
    let copy = out.join(source.path().strip_prefix("/").unwrap());
    for name in ["token", "pki/ca.crt"] {
        let describe =
            |path: PathBuf| (fs::metadata(&path).unwrap().permissions(), fs::read(path).unwrap());
        assert!(describe(copy.join(name)) == describe(source.path().join(name)), "{name}");
    }
    fs::write(copy.join("token"), "newer").unwrap();
    extract().failure(1, "exists with other contents");
    assert_eq!(fs::read(copy.join("token")).unwrap(), b"newer");

    let hint = snapshot.restore_with(&under_test(), &Server::builder().prepare(), &[]).stderr;
    assert!(hint.contains("also carries 2 files"), "{hint}");
}

#[test]
fn attached_files_stay_inside_the_directory_and_never_block_a_restore() {
    let plain = Snapshot::own(&populated(under_test())).bytes();
    let dir = TempDir::new().unwrap();
    let out = dir.path().join("out");
    let extract = |snapshot: &Snapshot| {
        bramble(&["snapshot", "files", &snapshot.path, "--extract", text(&out)])
    };
    let names: Vec<String> = (0..257).map(|number| format!("/{number}")).collect();
    let many: Vec<_> = names.iter().map(|name| (0o600, name.as_str(), "")).collect();
    let mut cases = Vec::from(
        ["/../escaped", "relative", "/", "/a//b", "/a/./b", "/a\x1b[2J"]
            .map(|path| (with_records(&plain, 1, &[(0o600, path, "")]), "must be absolute")),
    );
    cases.push((
        with_records(&plain, 1, &[(0o600, "/a", "1"), (0o600, "/a", "2")]),
        "two different files",
    ));
    cases.push((with_records(&plain, 1, &many), "at most 256 files"));
    cases.push((with_records(&plain, 2, &[]), "needs a newer release"));
    let mut flipped = with_records(&plain, 1, &[(0o600, "/token", "secret")]).bytes();
    flipped[35] ^= 1;
    cases.push((Snapshot::with_bytes(&flipped), "do not match their checksum"));
    for (snapshot, cause) in &cases {
        extract(snapshot).failure(1, cause);
        snapshot.restore_with(&under_test(), &Server::builder().prepare(), &[]).failure(0, cause);
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);

    extract(&with_records(&plain, 1, &[(0o6755, "/tool", "")])).success();
    assert_eq!(fs::metadata(out.join("tool")).unwrap().permissions().mode() & 0o7777, 0o755);
    symlink(dir.path(), out.join("link")).unwrap();
    extract(&with_records(&plain, 1, &[(0o600, "/link/escaped", "")]))
        .failure(1, "is a symbolic link");
    assert!(!dir.path().join("escaped").exists());
}

#[test]
fn attachments_of_format_1_are_read() {
    let out = TempDir::new().unwrap();
    let files = ["snapshot", "files", FIXTURE, "--identity", IDENTITY];
    assert_eq!(
        bramble(&files).success(),
        "0644   62000 /mnt/pki/ca.crt\n0600      10 /mnt/token\n"
    );
    bramble(&[&files[..], &["--extract", text(out.path())]].concat()).success();
    assert_eq!(fs::read(out.path().join("mnt/token")).unwrap(), b"throwaway\n");
    let snapshot = Snapshot::with_bytes(&fs::read(FIXTURE).unwrap());
    let server = snapshot.serve_with(&under_test(), under_test(), &["--identity", IDENTITY]);
    assert_eq!(dump(&server.client()), crate::support::fixtures::expected("etcd-3.6"));
}

/// Needs the `age` program.
#[test]
fn system_age_and_gunzip_yield_a_snapshot_that_etcd_restores() {
    let server = populated(under_test());
    let source = secrets();
    let key = source.path().join("key.txt");
    run(Path::new("age-keygen"), &["-o", text(&key)]).success();
    let recipient = run(Path::new("age-keygen"), &["-y", text(&key)]).success();
    let flags = [
        "--recipient",
        RECIPIENT,
        "--recipient",
        recipient.trim(),
        "--include",
        text(source.path()),
    ];
    let encrypted = save(&server, "a.db.gz.age", &flags);
    let plain = Snapshot::unwritten();
    let script = "set -o pipefail; age -d -i \"$0\" \"$1\" | gunzip >\"$2\"";
    assert_eq!(
        run(Path::new("bash"), &["-c", script, text(&key), &encrypted.path, &plain.path]).success(),
        ""
    );
    assert_eq!(dump(&plain.on_etcd().client()), dump(&server.client()));

    let theirs =
        Snapshot::with_bytes(&run(Path::new("age"), &["-r", RECIPIENT, &plain.path]).stdout);
    let restored = theirs.serve_with(&under_test(), under_test(), &["--identity", IDENTITY]);
    assert_eq!(dump(&restored.client()), dump(&server.client()));
}
