//! `undo` on hand-made objects. `compat/kubernetes/undo` has a real control plane and Helm.

mod controllers;
mod default_directory;
mod gitops;
mod mistakes;
mod moments;
mod released;
mod safety;
mod terminating;
mod wrapped;

use std::cell::Cell;
use std::process::Command;

use serde_json::{Value, json};

use crate::support::command::{Output, Running};
use crate::support::requests::*;
use crate::support::wait::DEADLINE;
use crate::support::{Etcdctl, Server, Version, under_test};

const CARTS: &str = "apiextensions.k8s.io/customresourcedefinitions/carts.example.com";

/// A store with the namespace `shop`. Its clock starts an hour ago.
struct Store {
    server: Server,
    seconds: Cell<i64>,
}

impl Store {
    fn start() -> Store {
        Store::on(Server::start())
    }

    fn on(server: Server) -> Store {
        let store = Store { server, seconds: Cell::new(jiff::Timestamp::now().as_second() - 3600) };
        store.put("namespaces/shop", json!({}));
        store
    }

    /// Stores an object. Its UID is its path, unless it has one.
    fn put(&self, path: &str, object: Value) -> i64 {
        self.put_bytes(path, completed(path, object).to_string())
    }

    fn put_bytes(&self, path: &str, value: impl AsRef<[u8]>) -> i64 {
        self.server.client().call(&put(format!("/registry/{path}"), value)).revision()
    }

    fn get(&self, path: &str) -> Value {
        let kvs = self.server.client().call(&key(format!("/registry/{path}"))).kvs;
        kvs.first().map_or(Value::Null, |kv| serde_json::from_slice(&kv.value).unwrap())
    }

    /// Deletes the objects at space-separated paths.
    fn delete(&self, paths: &str) {
        for path in paths.split(' ') {
            assert_eq!(
                self.server.client().call(&delete(format!("/registry/{path}"))).deleted,
                1,
                "{path}"
            );
        }
    }

    fn terminate(&self, path: &str) {
        let mut object = self.get(path);
        object["metadata"]["deletionTimestamp"] = self.now().into();
        self.put(path, object);
    }

    fn delete_shop(&self) {
        self.terminate("namespaces/shop");
        self.paths_since(0)
            .iter()
            .filter(|path| path.contains("/shop/"))
            .for_each(|path| self.delete(path));
        self.delete("namespaces/shop");
    }

    fn now(&self) -> String {
        jiff::Timestamp::from_second(self.seconds.get()).unwrap().to_string()
    }

    /// Lets a minute pass, and returns the revision.
    fn pause(&self) -> i64 {
        let renew_after = |seconds| {
            self.seconds.set(self.seconds.get() + seconds);
            self.put("leases/kube-system/apiserver-a", json!({"spec": {"renewTime": self.now()}}))
        };
        renew_after(1);
        renew_after(59)
    }

    /// The existing objects that were written after `revision`, in that order. No two may share a
    /// revision.
    fn paths_since(&self, revision: i64) -> Vec<String> {
        let mut kvs = self.server.client().call(&prefix("/registry/")).kvs;
        kvs.retain(|kv| kv.mod_revision > revision);
        kvs.sort_by_key(|kv| kv.mod_revision);
        assert!(kvs.windows(2).all(|pair| pair[0].mod_revision < pair[1].mod_revision));
        kvs.iter()
            .map(|kv| String::from_utf8_lossy(&kv.key["/registry/".len()..]).into_owned())
            .collect()
    }

    fn run(&self, line: &str) -> Output {
        Etcdctl::new(Version::Own, &self.server).run(&Vec::from_iter(line.split_whitespace()))
    }

    /// Runs `undo`, asserts that it writes the space-separated `paths` in their order, and returns
    /// its stdout and stderr.
    #[track_caller]
    fn undo(&self, args: &str, paths: &str) -> String {
        let before = self.pause();
        let output = self.run(&format!("undo --yes {args}"));
        let text = output.text() + &output.stderr;
        assert_eq!(self.paths_since(before).join(" "), paths, "{text}");
        let is_partial = text.contains("left out") || text.contains("empty ones");
        assert!(paths.is_empty() || output.code == Some(is_partial.into()), "{text}");
        text
    }

    /// The listed mistakes, each with its number of objects.
    fn listed(&self) -> Vec<String> {
        let rows: Vec<Value> = serde_json::from_str(&self.run("undo -w json").success()).unwrap();
        rows.iter()
            .map(|row| format!("{}: {}", row["name"].as_str().unwrap(), row["objects"]))
            .collect()
    }

    /// Starts the command `line` on a terminal, and types `answers`.
    fn on_terminal(&self, line: &str, answers: &str) -> Running {
        let mut command = Command::new("script");
        command.args([
            "-qefc",
            &format!("\"$BRAMBLE\" {line} --command-timeout=1m --endpoints {}", self.server.url()),
            "/dev/null",
        ]);
        command.env("BRAMBLE", under_test()).env("SHELL", "/bin/sh");
        Running::start(command, answers)
    }

    /// Starts `undo` on a terminal, picks any mistakes in `answers`, and waits for the question.
    fn ask(&self, answers: &str) -> Running {
        let mut running = self.on_terminal("undo", answers);
        assert!(
            running.wait_for(DEADLINE, |text| text.contains("Undo it?")),
            "{}",
            running.output_so_far().text()
        );
        running
    }
}

fn completed(path: &str, mut object: Value) -> Value {
    object["metadata"]["name"] = path.rsplit('/').next().into();
    if object["metadata"]["uid"].is_null() {
        object["metadata"]["uid"] = path.into();
    }
    object
}

fn owned_by(path: &str) -> Value {
    json!({"metadata": {"ownerReferences": [{"kind": "Kind", "name": path.rsplit('/').next(), "uid": path, "controller": true}]}})
}

fn definition(versions: &[&str], stored: &[&str]) -> Value {
    let versions = Vec::from_iter(versions.iter().map(|name| json!({"name": name})));
    let names = json!({"kind": "Cart", "plural": "carts", "shortNames": ["ct"]});
    json!({"spec": {"group": "example.com", "names": names, "versions": versions}, "status": {"storedVersions": stored}})
}

fn cart(version: &str) -> Value {
    json!({"apiVersion": format!("example.com/{version}"), "kind": "Cart"})
}

#[track_caller]
fn assert_says(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}
