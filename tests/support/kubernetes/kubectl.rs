//! kubectl, as the cluster's administrator.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::support::command::{Output, Running};
use crate::support::oracle;
use crate::support::wait::until;

/// A kubectl that talks to one apiserver.
#[derive(Clone)]
pub struct Kubectl {
    home: PathBuf,
    config: PathBuf,
}

impl Kubectl {
    /// Creates a kubectl that keeps its caches in `home`.
    pub fn new(home: &Path, config: PathBuf) -> Kubectl {
        Kubectl { home: home.to_path_buf(), config }
    }

    /// The kubeconfig file.
    pub fn config(&self) -> &Path {
        &self.config
    }

    /// Starts a command.
    pub fn spawn(&self, args: &[&str], stdin: &str) -> Running {
        let mut command = Command::new(oracle("kubectl"));
        command.env_clear().env("HOME", &self.home).env("KUBECONFIG", &self.config).args(args);
        Running::start(command, stdin)
    }

    /// Runs a command to completion.
    pub fn run(&self, args: &[&str], stdin: &str) -> Output {
        self.spawn(args, stdin).finish()
    }

    /// Runs a command that must succeed, and returns its stdout.
    #[track_caller]
    pub fn stdout(&self, args: &[&str]) -> String {
        let output = self.run(args, "");
        assert_eq!(
            output.code,
            Some(0),
            "kubectl {args:?} failed: {}{}",
            output.text(),
            output.stderr
        );
        output.text()
    }

    /// Creates the object that a manifest describes.
    #[track_caller]
    pub fn create(&self, manifest: &Value) {
        let output = self.run(&["create", "-f", "-"], &manifest.to_string());
        assert_eq!(output.code, Some(0), "kubectl cannot create {manifest}: {}", output.stderr);
    }

    /// Runs a command with `-o json`. `None` if it fails.
    pub fn try_json(&self, args: &[&str]) -> Option<Value> {
        let output = self.run(&[args, &["-o", "json"]].concat(), "");
        (output.code == Some(0))
            .then(|| serde_json::from_slice(&output.stdout).expect("kubectl prints JSON"))
    }

    /// Runs a command with `-o json`. It must succeed.
    #[track_caller]
    pub fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.stdout(&[args, &["-o", "json"]].concat()))
            .expect("kubectl prints JSON")
    }

    /// Waits until the controllers have given `namespace` its default service account and the root
    /// CA.
    pub fn wait_for_defaults(&self, namespace: &str) {
        for object in ["serviceaccount/default", "configmap/kube-root-ca.crt"] {
            until(&format!("{object} in {namespace}"), || {
                self.try_json(&["get", "-n", namespace, object])
            });
        }
    }

    /// Gets a raw apiserver path. `None` if the request fails.
    pub fn try_raw(&self, path: &str) -> Option<String> {
        let output = self.run(&["get", "--raw", path], "");
        (output.code == Some(0)).then(|| output.text())
    }

    /// Gets a raw apiserver path. The request must succeed.
    #[track_caller]
    pub fn raw(&self, path: &str) -> String {
        self.stdout(&["get", "--raw", path])
    }
}

/// The resource version of an object or a list.
#[track_caller]
pub fn revision(object: &Value) -> u64 {
    let text = object["metadata"]["resourceVersion"].as_str();
    text.and_then(|text| text.parse().ok())
        .unwrap_or_else(|| panic!("no resource version in {object}"))
}

/// The name of an object.
#[track_caller]
pub fn name(object: &Value) -> String {
    object["metadata"]["name"].as_str().unwrap_or_else(|| panic!("no name in {object}")).to_owned()
}

/// The items of a list.
#[track_caller]
pub fn items(list: &Value) -> &[Value] {
    list["items"].as_array().unwrap_or_else(|| panic!("no list: {list}"))
}
