//! Renders the status page in Chromium at phone and desktop sizes and checks that nothing
//! overflows. Screenshots are saved to the folder in `SCREENSHOTS`, if set (`make screenshots`).

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::tests::{member, sample};
use super::{MemberStatus, html};
use crate::host::DeviceWear;
use crate::metrics::WriteStats;
use crate::mvcc::{Stats, Usage};
use crate::server::Setup;

/// A script that records any overflow in an attribute of the page.
const MEASURE: &str = "<script>addEventListener('load', () => {
  const wide = document.documentElement.scrollWidth - innerWidth;
  const cut = [...document.querySelectorAll('main *')].filter(e => e.scrollWidth > e.clientWidth + 1 && getComputedStyle(e).display != 'inline');
  document.body.dataset.trouble = wide > 0 ? `${wide} pixels too wide` : cut.length ? `cut: ${cut[0].outerHTML}` : 'none';
})</script>";

/// Finds Chromium in `PATH`.
fn browser() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .flat_map(|dir| ["chromium", "google-chrome"].map(|name| dir.join(name)))
        .find(|file| file.is_file())
}

fn run(
    browser: &Path,
    home: &Path,
    size: &str,
    dark: bool,
    more: &[String],
    file: &Path,
) -> String {
    let output = Command::new(browser)
        .args([
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--hide-scrollbars",
            "--virtual-time-budget=2000",
        ])
        .arg(format!("--user-data-dir={}", home.display()))
        .arg(format!("--window-size={size}"))
        .arg(format!("--blink-settings=preferredColorScheme={}", u8::from(!dark)))
        .args(more)
        .arg(format!("file://{}", file.display()))
        .env("HOME", home)
        .output()
        .expect("start the browser");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy_owned(output.stdout)
}

/// A small cluster after twenty hours, which has lost a board and is filling its quota.
fn degraded_cluster() -> MemberStatus {
    let mut health = sample().health;
    health.leader = Some(1);
    health.setup = Setup { is_service: true, is_managed: true, ..Setup::default() };
    health.members = vec![member(1, "pi1"), member(2, "pi2"), member(3, "pi3")];
    for member in &mut health.members {
        member.client_urls = vec![format!("https://{}.local:2379", member.name)];
    }
    health.members[2].contact.silence = Duration::from_secs(840);
    health.figures.store = Stats { current: 1_281_460, keys: 9217, ..Stats::default() };
    health.figures.db_in_use_bytes = 1_830_000_000;
    let prefixes = [
        ("/registry/configmaps/", 1_200_000_000),
        ("/registry/secrets/", 410_000_000),
        ("/registry/pods/", 96_000_000),
    ];
    health.usage = Some(Usage {
        prefixes: prefixes.map(|(prefix, bytes)| (prefix.to_owned(), bytes)).to_vec(),
        history_percent: 62,
        largest_directory: None,
    });
    let backups = health.backups.as_mut().unwrap();
    backups.destination = "/mnt/usb/bramble".into();
    backups.log.get_or_insert_default().interval = Duration::from_secs(10);
    for day in 0..40 {
        let micros = if day == 17 { 7900 } else { 3300 + day * 7919 % 700 };
        health.history.add_syncs(
            1000,
            Duration::from_millis(micros),
            Duration::from_secs(day * 86_400),
        );
    }
    let megabytes =
        [24, 25, 23, 26, 24, 61, 30, 25, 24, 23, 25, 24, 26, 25, 24, 38, 25, 24, 23, 11];
    let writes = [
        ("/registry/leases/", 71_800),
        ("/registry/masterleases/", 7200),
        ("/registry/events/", 1560),
        ("/registry/pods/", 212),
        ("", 240),
    ];
    health.figures.written = WriteStats {
        time: Duration::from_secs(70_500),
        bytes: megabytes.map(|megabytes| megabytes * 1_000_000).to_vec(),
        writes: writes.map(|(prefix, count)| (prefix.to_owned(), count)).to_vec(),
    };
    MemberStatus {
        cluster: 0xcdf8_1819_4e3a_8c32,
        health,
        device: Some(DeviceWear {
            name: "mmcblk0p2".into(),
            bytes: 720_000_000,
            time: Duration::from_secs(70_500),
        }),
        syncs: [
            ("0.002", 900),
            ("0.004", 61_000),
            ("0.008", 15_000),
            ("0.016", 2900),
            ("0.032", 310),
            ("0.064", 44),
            ("0.128", 3),
        ]
        .map(|(bound, count)| (bound.to_owned(), count))
        .to_vec(),
        ..sample()
    }
}

/// A k3s server after the default switch, with its backups on a stick.
fn healthy_board() -> MemberStatus {
    let mut status = degraded_cluster();
    status.device = None;
    let health = &mut status.health;
    health.members.truncate(1);
    health.figures.k3s =
        serde_json::from_str(r#"{"state":"switched","summary":"uses this store","findings":[]}"#)
            .ok();
    health.figures.store.keys = 1874;
    health.figures.db_in_use_bytes = 46_000_000;
    for bytes in &mut health.figures.written.bytes {
        *bytes /= 12;
    }
    status
}

#[test]
fn system_serial_page_fits_phone_and_desktop() {
    let Some(browser) = browser() else {
        return crate::testing::skipped("Chromium is not installed");
    };
    let dir = tempfile::tempdir().unwrap();
    let screenshots =
        std::env::var_os("SCREENSHOTS").map_or_else(|| dir.path().to_owned(), PathBuf::from);
    let mut long = degraded_cluster();
    long.health.integrity.errors = vec!["x".repeat(200)];
    long.health.members[1].contact.lag_entries = Some(123_456_789);
    for member in &mut long.health.members {
        member.name = "a-name-that-never-ends".repeat(8);
    }
    let pages = [
        ("status", degraded_cluster()),
        ("status-healthy", healthy_board()),
        ("status-long", long),
        ("status-new", MemberStatus::default()),
    ];
    for (name, status) in pages {
        let [plain, measured] =
            ["plain", "measured"].map(|kind| dir.path().join(format!("{name}-{kind}.html")));
        std::fs::write(&plain, html::write(&status)).unwrap();
        std::fs::write(
            &measured,
            html::write(&status).replace("<main>", &format!("{MEASURE}<main>")),
        )
        .unwrap();
        // Chromium's windows are no narrower than 500 pixels.
        for (device, size, pictured) in
            [("desk", "1000,732", "status-healthy"), ("phone", "500,1310", "status")]
        {
            let dom = run(&browser, dir.path(), size, false, &["--dump-dom".to_owned()], &measured);
            assert!(dom.contains("data-trouble=\"none\""), "{name} on a {device}: {dom}");
            if name == pictured {
                assert!(
                    dom.contains(if name == "status" { ">degraded</b>" } else { ">healthy</b>" }),
                    "{dom}"
                );
                let screenshot = screenshots.join(format!("status-{device}.png"));
                run(
                    &browser,
                    dir.path(),
                    size,
                    device == "phone",
                    &[format!("--screenshot={}", screenshot.display())],
                    &plain,
                );
                assert!(
                    screenshot.metadata().unwrap().len() > 10_000,
                    "{} shows nothing",
                    screenshot.display()
                );
            }
        }
    }
}
