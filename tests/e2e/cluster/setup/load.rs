//! Writers that run on the boards while a test changes their cluster.

use std::collections::BTreeSet;

use super::boards::Boards;
use crate::support::command::Running;
use crate::support::wait::DEADLINE;

/// Two writers. Each prints the key of every write that was acknowledged.
pub struct Load {
    writers: [(u8, Running); 2],
}

impl Load {
    /// Starts a writer on each of these boards. They use all endpoints that are installed there at
    /// the time.
    pub fn start(boards: &Boards, numbers: [u8; 2]) -> Load {
        let writer = |(number, name): (u8, &str)| {
            let put = format!("etcdctl --command-timeout=2s put load/{name}$n $n >/dev/null 2>&1");
            let step =
                format!(". /etc/bramble-cluster/client.env; if {put}; then echo load/{name}$n; fi");
            (number, boards.start(&format!("enter pi{number} 'n=0; until [ -e stop ]; do n=$((n+1)); {step}; sleep 0.05; done'")))
        };
        let mut load = Load { writers: [(numbers[0], "a"), (numbers[1], "b")].map(writer) };
        load.wait_for_writes();
        load
    }

    /// Waits until each writer has made more writes.
    pub fn wait_for_writes(&mut self) {
        for (_, writer) in &mut self.writers {
            let count = writer.output_so_far().text().lines().count();
            assert!(
                writer.wait_for(DEADLINE, |text| text.lines().count() > count + 10),
                "{:?}",
                writer.output_so_far()
            );
        }
    }

    /// Stops the writers, and asserts that each of these boards has every acknowledged write.
    pub fn finish(self, boards: &Boards, numbers: &[u8]) {
        let stop = |(number, writer): (u8, Running)| {
            boards.on(number, "touch stop").success();
            writer.finish().success()
        };
        let text = self.writers.map(stop).concat();
        let acknowledged: Vec<&str> = text.lines().collect();
        for number in numbers {
            let stored = boards.on(*number, "bramble get --prefix load/ --keys-only").success();
            let stored: BTreeSet<&str> = stored.lines().collect();
            assert_eq!(
                acknowledged.iter().find(|key| !stored.contains(*key)),
                None,
                "lost on pi{number}"
            );
        }
        println!("all {} acknowledged writes are on every member", acknowledged.len());
    }
}
