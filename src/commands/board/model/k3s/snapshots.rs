//! Translates the settings of k3s's etcd snapshots, which end with a switch, into those of
//! Bramble's backups.

use bramble_core::backup::{Destination, SUBDIRECTORY};
use bramble_core::config::units::Interval;
use bramble_core::config::value::Value as _;

use super::config::Settings;

const INTERVAL: &str = "ETCD_BACKUP_INTERVAL";
/// The variable with the number of backups to keep.
pub const RETENTION: &str = "ETCD_BACKUP_RETENTION";
/// k3s's settings for a bucket that have no counterpart.
const UNSUPPORTED: [&str; 3] =
    ["etcd-s3-config-secret", "etcd-s3-skip-ssl-verify", "etcd-s3-proxy"];

/// The translation. k3s's defaults are Bramble's, so they need nothing.
#[derive(Default)]
pub struct Snapshots {
    /// The service's variables.
    pub variables: Vec<(&'static str, String)>,
    pub destination: Option<Destination>,
    /// The value of [`RETENTION`] once the backups go to k3s's bucket. A card could not hold as
    /// many.
    pub bucket_retention: Option<String>,
    /// Whether the snapshots went to a bucket or a directory of the owner's choice, even if
    /// `destination` cannot express it.
    pub had_own_place: bool,
    /// One clause for each setting that cannot be carried over.
    pub missing: Vec<String>,
}

impl Snapshots {
    pub fn of(settings: &Settings) -> Snapshots {
        let value = |name: &str| settings.get(name).map(|setting| setting.value.as_str());
        let mut snapshots = Snapshots::default();
        if settings.is_on("etcd-disable-snapshots") {
            snapshots.missing.push(
                "etcd-disable-snapshots. To turn backups off too: sudo bramble backup --off".into(),
            );
            return snapshots;
        }
        if let Some(schedule) = value("etcd-snapshot-schedule-cron") {
            match interval(schedule) {
                Some(interval) => snapshots.variables.push((INTERVAL, interval)),
                None => snapshots.missing.push(format!(
                    "the irregular snapshot schedule. Set {INTERVAL} in /etc/default/bramble"
                )),
            }
        }
        let mut retention = |name: &str| {
            let count = value(name)?.parse::<u32>().ok().filter(|count| *count > 0);
            if count.is_none() {
                snapshots.missing.push(format!(
                    "keeping all snapshots. Set {RETENTION} in /etc/default/bramble"
                ));
            }
            count.map(|count| count.to_string())
        };
        snapshots
            .variables
            .extend(retention("etcd-snapshot-retention").map(|count| (RETENTION, count)));
        snapshots.bucket_retention =
            if settings.is_on("etcd-s3") { retention("etcd-s3-retention") } else { None };
        // k3s's uninstaller empties its own directory.
        let is_outside = |dir: &&str| {
            dir.starts_with('/') && !std::path::Path::new(dir).starts_with(settings.server_dir())
        };
        snapshots.destination = value("etcd-snapshot-dir")
            .filter(is_outside)
            .map(|dir| Destination::Directory(dir.into()));
        match settings.is_on("etcd-s3").then(|| bucket(settings)) {
            Some(Ok(bucket)) => snapshots.destination = Some(bucket),
            Some(Err(why)) => snapshots.missing.push(format!(
                "the snapshots' bucket, because {why}. Run: sudo bramble backup s3://..."
            )),
            None => {}
        }
        snapshots.had_own_place = snapshots.destination.is_some() || settings.is_on("etcd-s3");
        snapshots
    }
}

/// The interval of a regular cron schedule. Its time of day is not kept.
fn interval(schedule: &str) -> Option<String> {
    let step = |field: &str| {
        if field == "*" {
            Some(1)
        } else {
            field.strip_prefix("*/")?.parse::<u8>().ok().filter(|step| *step > 0)
        }
    };
    let is_fixed = |field: &str| field.parse::<u8>().is_ok();
    Some(match Vec::from_iter(schedule.trim_matches(['"', '\'']).split_whitespace())[..] {
        ["@hourly"] => "1h".into(),
        ["@daily" | "@midnight"] => "1d".into(),
        ["@weekly"] => "1w".into(),
        ["@every", duration]
            if Interval::parse(duration)
                .is_ok_and(|Interval(time)| time.to_duration().as_secs() > 0) =>
        {
            duration.into()
        }
        [minute, "*", "*", "*", "*"] if !is_fixed(minute) => format!("{}m", step(minute)?),
        [minute, hour, "*", "*", "*"] if is_fixed(minute) && !is_fixed(hour) => {
            format!("{}h", step(hour)?)
        }
        [minute, hour, day, "*", "*"] if is_fixed(minute) && is_fixed(hour) => {
            format!("{}d", step(day)?)
        }
        [minute, hour, "*", "*", weekday] if [minute, hour, weekday].into_iter().all(is_fixed) => {
            "1w".into()
        }
        _ => return None,
    })
}

/// A prefix beside k3s's snapshots.
fn bucket(settings: &Settings) -> Result<Destination, String> {
    if let Some(name) = UNSUPPORTED.iter().find(|name| settings.is_on(name)) {
        return Err(format!("k3s has `{name}`"));
    }
    let value =
        |name: &str| settings.get(&format!("etcd-s3-{name}")).map(|setting| setting.value.clone());
    let scheme = if settings.is_on("etcd-s3-insecure") { "http" } else { "https" };
    let mut variables = Vec::new();
    for (name, value) in [
        ("AWS_ACCESS_KEY_ID", value("access-key")),
        ("AWS_SECRET_ACCESS_KEY", value("secret-key")),
        ("AWS_SESSION_TOKEN", value("session-token")),
        ("AWS_REGION", value("region")),
        ("AWS_CA_BUNDLE", value("endpoint-ca")),
        (
            "AWS_ENDPOINT_URL",
            value("endpoint")
                .filter(|host| host != "s3.amazonaws.com")
                .map(|host| format!("{scheme}://{host}")),
        ),
    ] {
        let inherited = settings
            .environment
            .iter()
            .find(|variable| variable.0 == name)
            .map(|variable| variable.1.clone());
        variables.extend(value.or(inherited).map(|value| (name.to_owned(), value)));
    }
    let bucket = value("bucket").ok_or("k3s names none")?;
    let folder: String = value("folder")
        .unwrap_or_default()
        .split('/')
        .filter(|part| !part.is_empty())
        .map(|part| format!("{part}/"))
        .collect();
    let destination =
        Destination::parse(&format!("s3://{bucket}/{folder}{SUBDIRECTORY}"), &variables);
    destination
        .and_then(|destination| destination.variables().map(|_| destination))
        .map_err(|fault| format!("of this error: {}", fault.cause()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translate(flags: &str) -> Snapshots {
        let keys = [("AWS_SECRET_ACCESS_KEY".to_owned(), "hush".to_owned())];
        Snapshots::of(
            &Settings::of(&format!("k3s server --config=/nonexistent/k.yaml {flags}"), &keys)
                .unwrap(),
        )
    }

    #[test]
    fn only_regular_schedules_become_intervals() {
        for (schedule, expected) in [
            ("*/30 * * * *", "30m"),
            ("5 * * * *", "1h"),
            ("'0 */6 * * *'", "6h"),
            ("0 3 * * *", "1d"),
            ("0 3 * * 0", "1w"),
            ("@every 90m", "90m"),
        ] {
            assert_eq!(interval(schedule).as_deref(), Some(expected), "{schedule}");
        }
        for schedule in [
            "",
            "0 3,15 * * *",
            "0 3 1 * *",
            "0 3 * * 1-5",
            "*/0 * * * *",
            "* */6 * * *",
            "@every day",
        ] {
            assert_eq!(interval(schedule), None, "{schedule}");
        }
    }

    #[test]
    fn bucket_is_carried_over_or_reported() {
        let flags = "--etcd-s3 --etcd-s3-bucket=pis --etcd-s3-folder=/home/ --etcd-s3-endpoint=nas:9000 --etcd-snapshot-retention=9";
        let carried =
            translate(&format!("{flags} --etcd-s3-access-key=id --etcd-s3-retention=180"));
        assert_eq!(carried.bucket_retention.as_deref(), Some("180"));
        assert_eq!(carried.variables, [(RETENTION, "9".to_owned())]);
        let values = Vec::from_iter(
            carried.destination.unwrap().variables().unwrap().into_iter().map(|(_, value)| value),
        );
        assert_eq!(
            values,
            [
                "s3://pis/home/bramble?endpoint=https://nas:9000&region=us-east-1&path-style=true",
                "id",
                "hush"
            ]
        );
        for obstacle in ["", "--etcd-s3-access-key=id --etcd-s3-config-secret=s3"] {
            let partial = translate(&format!("{flags} --etcd-snapshot-dir=/mnt/usb {obstacle}"));
            assert_eq!(
                (partial.missing.len(), partial.destination.unwrap().to_string()),
                (1, "/mnt/usb".to_owned())
            );
        }
    }
}
