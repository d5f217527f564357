//! A switch that cannot take over the bucket of k3s's snapshots.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::thread;

use super::site::Site;
use super::table::SWITCH;

/// The owner's machine.
const HOST: &str = "10.79.0.100";
const RETENTION: &str =
    r"tr '\0' '\n' </proc/$(cat /run/service/pid)/environ | sed -n s/^ETCD_BACKUP_RETENTION=//p";

/// Switches a server that keeps 3 snapshots on its card, and 180 in a bucket that is down.
fn switched(flags: &str) -> Option<Site> {
    let site = Site::boot()?;
    site.boards.sh(&format!("ip address add {HOST}/24 dev lan")).success();
    site.ok(&format!(
        "systemctl disable --now bramble; ./k3s install --cluster-init=true --etcd-snapshot-retention=3 --etcd-s3-retention=180 \
         --etcd-s3 --etcd-s3-insecure --etcd-s3-endpoint={HOST}:9000 --etcd-s3-bucket=snapshots {flags}"
    ));
    site.ok(SWITCH);
    Some(site)
}

fn reports_ended_backups(site: &Site) -> bool {
    site.problems(1).iter().any(|finding| finding.id == "off-board-backups-ended")
}

/// Answers one request as a bucket that stores and returns `objects`, but lists none.
fn respond(mut stream: &TcpStream, objects: &mut BTreeMap<String, Vec<u8>>) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let head = Vec::from_iter(
        (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()),
    );
    let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
    if header("expect: ").is_some() {
        stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
    }
    let length = header("content-length: ").map_or(0, |length| length.parse().unwrap());
    let mut body = Vec::new();
    reader.take(length).read_to_end(&mut body)?;
    let path_of = |method| header(method)?.split(['?', ' ']).next();
    if let Some(path) = path_of("PUT ") {
        // A whole object replaces the old one. The parts of an upload arrive in order.
        if !head[0].contains("uploadId=") {
            objects.remove(path);
        }
        objects.entry(path.to_owned()).or_default().extend(body);
    }
    if let Some(path) = path_of("DELETE ") {
        objects.remove(path);
    }
    let body = match path_of("GET ") {
        Some(path) => {
            objects.get(path).map_or(&b"<ListBucketResult></ListBucketResult>"[..], Vec::as_slice)
        }
        // The first backup probes for multipart uploads.
        None if path_of("POST ").is_some() => {
            b"<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>"
        }
        None => &[],
    };
    write!(
        stream,
        "HTTP/1.1 200 OK\r\netag: 1\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        body.len()
    )?;
    stream.write_all(body)
}

#[test]
fn system_bucket_that_was_down_is_reported_and_tried_again() {
    let Some(site) = switched("--etcd-s3-access-key=name --etcd-s3-secret-key=throwaway") else {
        return;
    };
    assert!(reports_ended_backups(&site));
    assert_eq!(site.ok(RETENTION), "3\n");

    site.run(SWITCH).failure(1, "stay on this card");
    let listener = TcpListener::bind((HOST, 9000)).unwrap();
    thread::spawn(move || {
        let mut objects = BTreeMap::new();
        for stream in listener.incoming().map_while(Result::ok) {
            // A restart of the service may end a request.
            _ = respond(&stream, &mut objects);
        }
    });
    site.prints(SWITCH, &["now go to s3://snapshots/bramble"]);
    assert!(!reports_ended_backups(&site));
    assert_eq!(site.ok(RETENTION), "180\n");
}

#[test]
fn system_bucket_in_a_secret_is_reported_until_backups_leave_the_card() {
    let Some(site) = switched("--etcd-s3-config-secret=s3") else { return };
    assert!(reports_ended_backups(&site));
    assert_eq!(site.ok(RETENTION), "3\n");
    site.ok("bramble backup /mnt/usb");
    assert!(!reports_ended_backups(&site));
}
