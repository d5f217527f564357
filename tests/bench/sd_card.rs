//! The benchmarks' simulated SD card.
//!
//! The card is ext4 of 8 GB on a loop device, whose image is in a FUSE file system that serves one
//! request at a time. Its limits therefore include ext4's journal.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use crate::support::measure::slow_volume::SlowVolume;
use crate::support::volume::Volume;

const CARD_BYTES: u64 = 8_000_000_000;
const LAYER_BYTES: usize = 20_000_000;
/// The loop device's 128 slots then hold 1 MB, and the scheduler orders the rest, as it does for a
/// card without a command queue.
const QUEUE_SETTINGS: [(&str, &str); 3] =
    [("scheduler", "mq-deadline"), ("max_sectors_kb", "8"), ("nr_requests", "2048")];

/// Declare it before the server, so that it is dropped later.
pub struct Card {
    device: SlowVolume,
    /// A loop device keeps its settings for its next user.
    former_settings: Vec<(PathBuf, String)>,
}

impl Card {
    /// Mounts a card, at first without its limits.
    pub fn mount(options: &str) -> Card {
        let device = SlowVolume::mount_sized(CARD_BYTES, options)
            .expect("this benchmark needs root, FUSE and loop devices");
        let mut card = Card { device, former_settings: Vec::new() };
        for (name, value) in QUEUE_SETTINGS {
            let path = PathBuf::from(format!(
                "/sys/dev/block/{}/queue/{name}",
                card.device.volume.device()
            ));
            let text = fs::read_to_string(&path).unwrap();
            fs::write(&path, value).unwrap();
            // The list of schedulers has the current one in brackets.
            card.former_settings
                .push((path, text.split(['[', ']']).nth(1).unwrap_or(&text).to_owned()));
        }
        card
    }

    pub fn path(&self) -> &Path {
        self.device.volume.path()
    }

    pub fn data_dir(&self) -> PathBuf {
        self.path().join("data")
    }

    pub fn volume(&self) -> &Volume {
        &self.device.volume
    }

    pub fn set_limited(&self, is_limited: bool) {
        self.device.set_card_speed(is_limited);
    }

    /// Writes all dirty data out, and then runs `task` with the card's limits.
    pub fn at_its_speed<T>(&self, task: impl FnOnce() -> T) -> T {
        self.device.volume.written_and_synced();
        self.set_limited(true);
        let result = task();
        self.set_limited(false);
        result
    }

    /// Writes and syncs one layer after another while `task` runs.
    pub fn during_image_pull<T: Send>(&self, task: impl FnOnce() -> T + Send) -> T {
        let layer = vec![1; LAYER_BYTES];
        std::thread::scope(|scope| {
            let task = scope.spawn(task);
            for number in (0_u32..).take_while(|_| !task.is_finished()) {
                let mut file = File::create(self.path().join(format!("layer-{number}"))).unwrap();
                file.write_all(&layer).and_then(|()| file.sync_all()).unwrap();
            }
            task.join().unwrap()
        })
    }

    /// Makes the next read of each file reach the card.
    pub fn empty_caches(&self) {
        crate::footprint::evict(self.path());
        self.device.evict_image();
    }
}

impl Drop for Card {
    fn drop(&mut self) {
        for (path, value) in self.former_settings.iter().rev() {
            if let Err(error) = fs::write(path, value) {
                eprintln!("cannot reset {}: {error}", path.display());
            }
        }
    }
}
