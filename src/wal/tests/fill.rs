//! Large frames go to segments that were not filled with zeros.

use super::*;
use crate::host::Disk;
use crate::wal::Layout;

const OPTIONS: Options = Options { segment_bytes: 512 << 10, buffer_bytes: 1 << 20, ..SMALL };
const ENTRIES: u64 = 24;
const ENTRY_BYTES: usize = 64 << 10;

fn start(seed: u64, layout: Layout) -> (Wal, SimDisk) {
    let (host, disk) = sim::host(seed);
    let wal = Wal::create_with(&host, dir(), IDENTITY, LogId::default(), layout).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    (wal, disk)
}

fn burst(wal: &mut Wal) -> Result<(), AppendError> {
    for index in 1..=ENTRIES {
        wal.append(None, &[entry(1, index, ENTRY_BYTES)])?;
        wal.seal()?;
        if let Some(job) = wal.next_file_job() {
            wal.finish_file_job(job.run())?;
        }
    }
    Ok(())
}

#[test]
fn burst_is_written_once_unless_space_is_short_or_the_page_size_is_explicit() {
    let default = Layout::folding(OPTIONS);
    for (layout, capacity, times) in
        [(default, None, 1), (default, Some(8 << 20), 2), (Layout { folds: false, ..default }, None, 2)]
    {
        let (mut wal, disk) = start(1, layout);
        disk.set_capacity(capacity);
        let before = disk.counts().bytes;
        burst(&mut wal).unwrap();
        assert_eq!((disk.counts().bytes - before) / (ENTRIES * ENTRY_BYTES as u64), times);
    }
}

#[test]
fn power_cut_at_any_step_of_a_burst_loses_nothing() {
    for step in 1.. {
        let (mut wal, disk) = start(step, Layout::folding(OPTIONS));
        disk.crash_after(step);
        let is_complete = burst(&mut wal).is_ok();
        disk.power_cut();
        let acknowledged = Vec::from_iter((1..=wal.last().index.0).map(|index| entry(1, index, ENTRY_BYTES)));
        assert!(open(&next_host(&disk, step), 0).unwrap().1.entries.starts_with(&acknowledged), "step {step}");
        if is_complete {
            break;
        }
    }
}
