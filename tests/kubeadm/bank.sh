# shellcheck shell=bash
# The namespace `bank`, whose Pod writes to a database in a volume of the class `local-path`. The balances add up to 0 after every transaction.

storage=/var/lib/rancher/k3s/storage
# The Pod has the node's sqlite3.
sqlite=(/bin/sqlite3 -cmd '.timeout 20000')
audit='PRAGMA quick_check; SELECT count(*), sum(balance) FROM account'

audit_in_pod() {
    [ "$(kubectl -n bank exec deployment/teller -- "${sqlite[@]}" /data/bank.db "$audit" | xargs)" = 'ok 20000|0' ]
}

is_writing() {
    (($(on pi1 "${sqlite[@]}" "$volume/bank.db" 'SELECT count(*) FROM account WHERE balance != 0') > 10))
}

# Sets `pv` and `volume` to the PersistentVolume of the claim and to its directory.
create_bank() {
    kubectl create namespace bank
    await "the namespace has its service account" kubectl -n bank get serviceaccount default
    kubectl -n bank create -f - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: local-path, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: teller}
spec:
  selector: {matchLabels: {app: teller}}
  template:
    metadata: {labels: {app: teller}}
    spec:
      containers:
        - name: teller
          image: localhost/web:1
          command: [/busybox, sh, -c, 'until [ -e /data/bank.db ]; do /busybox sleep 1; done;
            while :; do /bin/sqlite3 -cmd ".timeout 20000" /data/bank.db "BEGIN;
            UPDATE account SET balance = balance - 5 WHERE id = \$((RANDOM % 20000 + 1));
            UPDATE account SET balance = balance + 5 WHERE id = \$((RANDOM % 20000 + 1)); COMMIT"; /busybox usleep 20000; done']
          livenessProbe: {exec: {command: [/busybox, "true"]}}
          volumeMounts: [{name: data, mountPath: /data}, {name: bin, mountPath: /bin}, {name: lib, mountPath: /lib}, {name: lib64, mountPath: /lib64}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}, {name: bin, hostPath: {path: /usr/bin}},
                {name: lib, hostPath: {path: /usr/lib}}, {name: lib64, hostPath: {path: /usr/lib64}}]
END
    kubectl -n bank wait --for='jsonpath={.status.phase}=Bound' --timeout=5m pvc/data
    pv=pv/$(kubectl -n bank get pvc/data -o 'jsonpath={.spec.volumeName}')
    volume=$(kubectl get "$pv" -o 'jsonpath={.spec.local.path}')
    on pi1 "${sqlite[@]}" "$volume/new.db" 'CREATE TABLE account (id INTEGER PRIMARY KEY, balance INTEGER, photo BLOB);
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20000) INSERT INTO account SELECT i, 0, randomblob(1900) FROM n'
    on pi1 mv "$volume/new.db" "$volume/bank.db"
    await "the Pod writes to its database" is_writing
}

save_bank() {
    local output
    # The job reads the store that bramble.service describes. Here that is the static Pod's, with the API server's certificate.
    on pi1 mkdir -p /etc/rancher/k3s /etc/bramble-k3s
    # shellcheck disable=SC2016 # the node expands these
    on pi1 sh -c 'echo RESTIC_REPOSITORY=/var/lib/restic >/etc/rancher/k3s/restic.env; cd /etc/kubernetes/pki
        cp etcd/ca.crt /etc/bramble-k3s; cp apiserver-etcd-client.crt /etc/bramble-k3s/client.crt; cp apiserver-etcd-client.key /etc/bramble-k3s/client.key
        echo ETCD_DATA_DIR=/var/lib/etcd ETCD_LISTEN_CLIENT_URLS=https://127.0.0.1:2379 ETCD_ADVERTISE_CLIENT_URLS=https://127.0.0.1:2379 \
            ETCD_CERT_FILE=$PWD/etcd/server.crt ETCD_KEY_FILE=$PWD/etcd/server.key ETCD_TRUSTED_CA_FILE=/etc/bramble-k3s/ca.crt >/run/bramble.variables'
    output=$(bramble backup --volumes)
    expect "the job pauses the Pod" "$output" '^Paused the writers'
    refute "the copy is consistent" "$output" 'in use'
    expect "the Pod has not restarted" "$(kubectl -n bank get pods -o 'jsonpath={..restartCount}')" '^0$'
    check "the Pod is thawed" audit_in_pod
}

# expect_bank_back UNDO_OUTPUT
expect_bank_back() {
    expect "undo gives the copy's age" "$1" 'Restore the files of bank/data from copy 1 of .* old'
    await "the new Pod reads its database" audit_in_pod
    ok "after one undo, the Pod runs and reads a consistent database"
    expect "the volume has its claim and its policy" "$(kubectl get "$pv" --no-headers)" 'Delete +Bound +bank/data'
}

remove_bank() {
    kubectl delete --ignore-not-found namespace/bank "$pv"
    on pi1 rm -r /run/bramble.variables /etc/bramble-k3s /etc/rancher "${storage%/k3s/*}" /var/lib/restic /var/lib/bramble-volumes
}
