# shellcheck shell=bash disable=SC2154 # switch.sh sources the files that share these variables
# `bramble undo` on a single k3s server, which it stops and starts. The kube suite runs the same rounds with an election.

# run_undo_rounds random|kills
run_undo_rounds() {
    flash_for_manual flash_prepared
    install_package pi1
    configure_k3s 'kube-apiserver-arg: [etcd-compaction-interval=5m]'
    on pi1 "$SWITCH; sudo k3s install"
    as_root pi1 env SEED="${SEED:-}" N="${N:-}" /lab/guest/undo-rounds.sh "$1" 'systemctl restart k3s'
    status_is pi1 'all(.findings[]; .id != "undo-unfinished")'
}

scenario_undo() {
    run_undo_rounds random
}

scenario_undo_kills() {
    run_undo_rounds kills
}
