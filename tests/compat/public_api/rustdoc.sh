#!/bin/sh
# Runs rustdoc with its unstable options allowed. Setting the variable for Cargo instead would rebuild the dependencies.
# The output is renamed after the package, because two crates have one name.
set -eu
RUSTC_BOOTSTRAP=1 rustdoc "$@"
mv "$API_DIR/$CARGO_CRATE_NAME.json" "$API_DIR/$CARGO_PKG_NAME.api"
