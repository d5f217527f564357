//! The guide's three losses, with each step left out in turn, and swapped with the next.
//!
//! The owner takes a missed step only when a message names it, and otherwise does only what the
//! commands print.

use super::encryption::hand_out_key;
use super::new_card::{assert_is_customised, customise};
use super::site::{Site, THREE_BOARDS};
use super::start::{Start, set_up_servers, wipe_card};
use crate::support::wait::until;

/// The board that loses its card.
const LOST: u8 = 1;
/// Runs a script of the owner's machine, as [`Site::run_on`] does with this text.
const AT_HOME: &str = "# --ssh";
/// The printed commands that follow from a wrong order, and that the owner runs as they are.
const REPAIRS: [&str; 1] = ["sudo bramble k3s switch --continue"];

/// One step of the guide.
struct Step {
    script: &'static str,
    /// A message names the step if it has one of these.
    names: &'static [&'static str],
}

const MOUNT: Step = Step {
    script: "mount --bind /run/away /mnt/usb",
    names: &["mount its", "Mount its", "Name the disk"],
};
const COPY_KEY: Step = Step { script: "cp /root/safe/key.txt .", names: &["--identity"] };
const RESTORE: Step = Step {
    script: "bramble restore /mnt/usb --yes $(test ! -e key.txt || echo --identity key.txt)",
    names: &["bramble restore"],
};
const FORGET_HOST_KEY: Step =
    Step { script: "rm bin/10.79.0.1.changed # --ssh", names: &["ssh-keygen -R"] };
const FETCH_KEY: Step = Step { script: "cp safe.txt key.txt # --ssh", names: &["--identity"] };
const NEW_CA: Step =
    Step { script: "bramble cluster new-ca 10.79.0.2 --ssh --yes", names: &["cluster new-ca"] };
const REPLACE: Step = Step {
    script: "bramble cluster replace pi1 --ssh $(test ! -e key.txt || echo --identity key.txt)",
    names: &["cluster replace"],
};
/// Without a token, k3s founds a cluster with a new one.
const INSTALL: Step = Step {
    script: "if [ -e /var/lib/rancher/k3s/server/token ]; then ./k3s install; else sed s/throwaway/other/ k3s >new; sh new install; fi",
    names: &["k3s is not installed"],
};

/// The orders of `count` steps that have one slip, after the right one.
fn orders(count: usize) -> Vec<Vec<usize>> {
    let right = Vec::from_iter(0..count);
    let mut orders = vec![right.clone()];
    for at in 0..count {
        orders.push(Vec::from_iter((0..count).filter(|step| *step != at)));
        if at + 1 < count {
            let mut swapped = right.clone();
            swapped.swap(at, at + 1);
            orders.push(swapped);
        }
    }
    orders
}

/// One attempt at the `steps`.
struct Owner<'a> {
    site: &'a Site,
    steps: &'a [Step],
    is_taken: Vec<bool>,
}

impl Owner<'_> {
    /// Takes a step. After a failure, it takes the step that the error names, and tries again.
    fn take(&mut self, at: usize) {
        while !self.is_taken[at] {
            let output = self.site.run_on(LOST, self.steps[at].script);
            let text = output.text() + &output.stderr;
            println!("$ {}\n{text}", self.steps[at].script);
            self.is_taken[at] = output.code == Some(0);
            if !self.is_taken[at] {
                assert!(self.take_named(&text, at), "the error names no missed step");
            }
        }
    }

    /// Takes the first missed step before `end` that `message` names.
    fn take_named(&mut self, message: &str, end: usize) -> bool {
        let is_named = |at: &usize| {
            !self.is_taken[*at] && self.steps[*at].names.iter().any(|name| message.contains(name))
        };
        let Some(at) = (0..end).find(is_named) else { return false };
        self.take(at);
        true
    }

    /// Follows the status until it has no more to say.
    fn obey_status(&mut self) {
        let mut last = String::new();
        until("a status that names a missed step, or has no problem", || {
            let status = self.site.run_on(LOST, "bramble k3s status || :; bramble status").text();
            if std::mem::replace(&mut last, status.lines().take(3).collect()) != last {
                println!("{status}");
            }
            if self.take_named(&status, self.steps.len()) {
                return None;
            }
            for line in
                REPAIRS.iter().filter(|line| status.contains(line.rsplit(' ').next().unwrap()))
            {
                self.site.run_on(LOST, &format!("{line} --yes")).success();
            }
            let has_problem =
                self.site.problems(LOST).iter().any(|finding| finding.id != "store-in-memory");
            (!has_problem && !self.is_taken.contains(&false)).then_some(())
        });
    }
}

/// Loses the card again for each order. `loss` is what the owner's machine suffers with it.
fn try_every_slip(site: &mut Site, steps: &[Step], loss: &str) {
    for order in orders(steps.len()) {
        println!("=== {order:?}");
        site.write();
        site.ok("bramble backup; mount --bind /mnt/usb /run/away; rm -f key.txt");
        wipe_card(site, LOST);
        site.ok("umount /mnt/usb");
        site.ok(&format!("rm -f key.txt; {loss} {AT_HOME}"));
        let mut owner = Owner { site, steps, is_taken: vec![false; steps.len()] };
        for at in order {
            owner.take(at);
        }
        owner.obey_status();

        site.assert_has_reached("bramble");
        assert_is_customised(site, LOST);
        site.ok(
            "grep 'node-ip: 10.79.0.1' /etc/rancher/k3s/config.yaml; bramble backup | grep '/mnt/usb.*age'; umount /run/away",
        );
    }
}

/// Gives the boards their settings, and encrypted backups.
fn protect(site: &Site, count: u8) {
    for number in 1..=count {
        customise(site, number);
    }
    site.on_all(&format!(
        "systemctl restart bramble; bramble backup /mnt/usb {} --yes",
        hand_out_key(site)
    ));
    site.ok("mkdir /run/away safe; mv key.txt safe");
    site.ok(&format!("mv key.txt safe.txt {AT_HOME}"));
}

fn three_servers() -> Option<Site> {
    let site = Site::boot_with(THREE_BOARDS)?;
    set_up_servers(&site, THREE_BOARDS);
    site.ok("for name in pi1 pi2 pi3; do bramble put /registry/minions/$name server; done");
    protect(&site, 3);
    Some(site)
}

#[test]
fn system_slow_slips_after_the_only_card_has_died() {
    let Some(mut site) = Start::Switched.boot() else { return };
    protect(&site, 1);
    try_every_slip(&mut site, &[MOUNT, COPY_KEY, RESTORE, INSTALL], ":");
}

#[test]
fn system_slow_slips_after_one_card_of_three_has_died() {
    let Some(mut site) = three_servers() else { return };
    try_every_slip(
        &mut site,
        &[MOUNT, FETCH_KEY, FORGET_HOST_KEY, REPLACE, INSTALL],
        "touch bin/10.79.0.1.changed",
    );
}

#[test]
fn system_slow_slips_after_the_card_with_the_directory_has_died() {
    let Some(mut site) = three_servers() else { return };
    try_every_slip(
        &mut site,
        &[MOUNT, FETCH_KEY, NEW_CA, REPLACE, INSTALL],
        "rm -r bramble-cluster",
    );
}
