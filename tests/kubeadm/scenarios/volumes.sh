# shellcheck shell=bash
# docs/undo.md: one undo returns a deleted namespace with the files of its `local` volume, which were saved while a Pod wrote to them.

volume=/var/lib/rancher/k3s/storage/pvc-1_bank_data
# The Pod has the node's sqlite3. The balances add up to 0 after every transaction.
sqlite=(/bin/sqlite3 -cmd '.timeout 20000')
audit='PRAGMA quick_check; SELECT count(*), sum(balance) FROM account'

audit_in_pod() {
    [ "$(kubectl -n bank exec deployment/teller -- "${sqlite[@]}" /data/bank.db "$audit" | xargs)" = 'ok 20000|0' ]
}

is_writing() {
    (($(on pi1 "${sqlite[@]}" $volume/bank.db 'SELECT count(*) FROM account WHERE balance != 0') > 10))
}

use_default_cluster
# The job reads the store that bramble.service describes. Here that is the static Pod's, with the API server's certificate.
on pi1 mkdir -p -m 777 $volume /etc/rancher/k3s /etc/bramble-k3s
# shellcheck disable=SC2016 # the node expands these
on pi1 sh -c 'echo RESTIC_REPOSITORY=/var/lib/restic >/etc/rancher/k3s/restic.env; cd /etc/kubernetes/pki
    cp etcd/ca.crt /etc/bramble-k3s; cp apiserver-etcd-client.crt /etc/bramble-k3s/client.crt; cp apiserver-etcd-client.key /etc/bramble-k3s/client.key
    echo ETCD_DATA_DIR=/var/lib/etcd ETCD_LISTEN_CLIENT_URLS=https://127.0.0.1:2379 ETCD_ADVERTISE_CLIENT_URLS=https://127.0.0.1:2379 \
        ETCD_CERT_FILE=$PWD/etcd/server.crt ETCD_KEY_FILE=$PWD/etcd/server.key ETCD_TRUSTED_CA_FILE=/etc/bramble-k3s/ca.crt >/run/bramble.variables'
on pi1 "${sqlite[@]}" $volume/bank.db 'CREATE TABLE account (id INTEGER PRIMARY KEY, balance INTEGER, photo BLOB);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20000) INSERT INTO account SELECT i, 0, randomblob(1900) FROM n'

kubectl create namespace bank
await "the namespace has its service account" kubectl -n bank get serviceaccount default
kubectl -n bank create -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: pvc-1, annotations: {pv.kubernetes.io/provisioned-by: rancher.io/local-path}}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: Delete, local: {path: $volume},
       nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [pi1]}]}]}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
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
          command: [/busybox, sh, -c, 'while :; do /bin/sqlite3 -cmd ".timeout 20000" /data/bank.db "BEGIN;
            UPDATE account SET balance = balance - 5 WHERE id = \$((RANDOM % 20000 + 1));
            UPDATE account SET balance = balance + 5 WHERE id = \$((RANDOM % 20000 + 1)); COMMIT"; /busybox usleep 20000; done']
          livenessProbe: {exec: {command: [/busybox, "true"]}}
          volumeMounts: [{name: data, mountPath: /data}, {name: bin, mountPath: /bin}, {name: lib, mountPath: /lib}, {name: lib64, mountPath: /lib64}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}, {name: bin, hostPath: {path: /usr/bin}},
                {name: lib, hostPath: {path: /usr/lib}}, {name: lib64, hostPath: {path: /usr/lib64}}]
END
await "the Pod writes to its database" is_writing

output=$(bramble backup --volumes)
expect "the job pauses the Pod" "$output" '^Paused the writers'
refute "the copy is consistent" "$output" 'in use'
expect "the Pod has not restarted" "$(kubectl -n bank get pods -o 'jsonpath={..restartCount}')" '^0$'
check "the Pod is thawed" audit_in_pod

kubectl delete namespace bank --timeout=5m
# As the provisioner does.
kubectl wait --for='jsonpath={.status.phase}=Released' --timeout=5m pv/pvc-1
on pi1 rm -r $volume
kubectl delete pv/pvc-1

output=$(bramble undo -n bank --yes)
expect "the plan gives the copy's age" "$output" 'Restore the files of bank/data from copy 1 of .* old'
await "the new Pod reads its database" audit_in_pod
ok "after one undo, the Pod runs and reads a consistent database"
expect "the volume has its claim and its policy" "$(kubectl get pv/pvc-1 --no-headers)" 'Delete +Bound +bank/data'

kubectl delete namespace/bank pv/pvc-1
on pi1 rm -r /run/bramble.variables /etc/bramble-k3s /etc/rancher /var/lib/rancher /var/lib/restic
