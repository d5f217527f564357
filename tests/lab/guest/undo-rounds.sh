#!/bin/bash
# Makes mistakes under real controllers, undoes them, restarts the controller manager, and compares the objects with those from before.
# Usage: undo-rounds.sh random|kills RESTART_COMMAND. SEED selects the random mistakes and delays, and N is their number.
# It needs kubectl and bramble in the PATH, and stands in for the kubelet of the node pi, a provisioner and two GitOps controllers.
# If KEYS names an encryption configuration that the API server reloads, some rounds rotate its key before the undo. The store in
# DATA_DIR must then carry that file in its backups, which go to BACKUPS.
# The node pi2 is off. A volume's UID stands for its files.
set -euo pipefail

MISTAKES=('namespace shop' 'namespace shop storage' 'database db' 'crd databases.example.com' 'namespace wiki monitoring'
    'pvc --all' 'deployments,daemonsets,secrets --all' 'deployment web --cascade=foreground' 'daemonset exporter -n monitoring'
    'application blog -n argocd')
# The seconds by which another API server's clock is off for a moment.
JUMPS=(31536000 3600 45 -3600)
CLAIM='accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}'
# The objects that the GitOps controller creates when they are missing.
MANAGED=('{apiVersion: v1, kind: Secret, metadata: {name: editor, namespace: wiki}}'
    "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: pages, namespace: wiki}, spec: {storageClassName: pages, $CLAIM}}")
# The objects of the Argo CD Application argocd/blog.
TRACKED_BY='namespace: blog, annotations: {argocd.argoproj.io/tracking-id: "blog:/Kind:blog/name"}'
TRACKED=("{apiVersion: v1, kind: Secret, metadata: {name: author, $TRACKED_BY}}"
    "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: posts, $TRACKED_BY}, spec: {storageClassName: posts, $CLAIM}}")
restart_command=$2
output=$(mktemp)

fail() {
    kubectl get namespaces,pv,pvc,deployments,statefulsets,daemonsets,pods -A || true
    echo "FAILED: $*"
    exit 1
}

await() {
    local deadline=$((SECONDS + 180))
    until "$@" &>/dev/null; do
        ((SECONDS < deadline)) || fail "timed out waiting for: $*"
        sleep "${pause:-1}"
    done
}

# create OBJECT...
create() {
    printf -- '---\n%s\n' "$@" | kubectl create --validate=false -f - >/dev/null
}

# [node=NODE] workload KIND NAME METADATA POD_SPEC [SPEC]
workload() {
    echo "{apiVersion: apps/v1, kind: $1, metadata: {name: $2, $3}, spec: {selector: {matchLabels: {app: $2}},
        template: {metadata: {labels: {app: $2}}, spec: {nodeName: ${node:-pi}, tolerations: [{operator: Exists}],
        containers: [{name: main, image: $2}], $4}}, ${5:-}}}"
}

# volume NAME POLICY
volume() {
    echo "{apiVersion: v1, kind: PersistentVolume, metadata: {name: $1, annotations: {pv.kubernetes.io/provisioned-by: example.com/nfs}},
        spec: {storageClassName: $1, persistentVolumeReclaimPolicy: $2, accessModes: [ReadWriteOnce], capacity: {storage: 1Gi},
        nfs: {server: nas, path: /$1}}}"
}

# definition KIND GROUP
definition() {
    echo "{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: ${1,}s.$2},
        spec: {group: $2, scope: Namespaced, names: {kind: $1, plural: ${1,}s},
        versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}"
}

install_application() {
    local owned
    create '{apiVersion: v1, kind: Namespace, metadata: {name: '{shop,storage,wiki,monitoring,argocd,blog}'}}' \
        '{apiVersion: v1, kind: Node, metadata: {name: '{pi,pi2}'}}' "$(volume posts Retain)" \
        "$(definition Database example.com)" "$(definition Application argoproj.io)"
    await create '{apiVersion: argoproj.io/v1, kind: Application, metadata: {name: blog, namespace: argocd, finalizers: [example.com/prune]}}'
    await create '{apiVersion: example.com/v1, kind: Database, metadata: {name: db, namespace: shop}}'
    owned="namespace: shop, ownerReferences: [{apiVersion: example.com/v1, kind: Database, name: db, controller: true,
        uid: $(kubectl -n shop get database db -o 'jsonpath={.metadata.uid}')}]"
    create "$(volume files Delete)" "$(volume tables Retain)" '{apiVersion: v1, kind: Secret, metadata: {name: login, namespace: shop}}' \
        "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: files, namespace: shop}, spec: {storageClassName: files, $CLAIM}}" \
        "$(workload Deployment web 'namespace: shop' 'volumes: [{name: files, persistentVolumeClaim: {claimName: files}}]' 'replicas: 2')" \
        "$(workload DaemonSet agent 'namespace: shop' '')" \
        "$(workload Deployment provisioner 'namespace: storage' 'terminationGracePeriodSeconds: 45')" \
        "$(workload StatefulSet db "$owned" '' "persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete},
            volumeClaimTemplates: [{metadata: {name: tables}, spec: {storageClassName: tables, $CLAIM}}]")"
    # The finalizer keeps the emptied namespace terminating.
    create "$(volume pages Retain)" "${MANAGED[@]}" \
        '{apiVersion: v1, kind: ConfigMap, metadata: {name: held, namespace: wiki, finalizers: [example.com/hold]}}' \
        "$(node=pi2 workload DaemonSet exporter 'namespace: monitoring' '')" \
        "$(workload Deployment paused 'namespace: shop' '')" "$(workload Deployment stuck 'namespace: shop' '')" \
        "$(workload StatefulSet held 'namespace: shop' '' 'updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 1}}')"
}

# No Pod ever becomes ready, so a rollout keeps the old one.
interrupt_rollouts() {
    kubectl -n shop rollout pause deployment/paused
    kubectl -n shop set image deployment/stuck main=typo
    kubectl -n shop wait --for='jsonpath={.status.replicas}=2' --timeout=3m deployment/stuck
    kubectl -n shop wait --for='jsonpath={.status.currentReplicas}=1' --timeout=3m statefulset/held
    kubectl -n shop set image statefulset/held main=typo
    kubectl -n shop wait --for='jsonpath={.status.observedGeneration}=2' --timeout=3m statefulset/held
}

imitate_gitops() {
    while sleep 3; do
        create "${MANAGED[@]}" || true
    done
}

imitate_argo() {
    while sleep 2; do
        case $(fields applications .metadata.{name,deletionTimestamp}) in
        blog,) create "${TRACKED[@]}" ;;
        blog,*)
            kubectl -n blog delete --ignore-not-found secret/author pvc/posts --wait=false &&
                kubectl -n argocd patch application blog --type=merge -p '{"metadata": {"finalizers": null}}'
            ;;
        esac || true
    done
}

report_readiness() {
    kubectl patch node pi --subresource=status \
        -p '{"status": {"conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": "'"$(date -u +%FT%TZ)"'"}]}}'
}

send_heartbeats() {
    while sleep 10; do
        report_readiness || true
    done
}

# Ends each Pod of pi after its grace period. While the provisioner has a Pod, it replaces a released volume with an empty one.
imitate_node() {
    local namespace name deleted phase policy node is_provisioning
    while sleep 2; do
        is_provisioning=false
        while IFS=, read -r namespace name deleted phase policy node; do
            if [[ $namespace == storage && -z $deleted ]]; then
                is_provisioning=true
            elif [[ $node == pi && -n $deleted && $deleted < $(date -u +%FT%TZ) ]]; then
                kubectl -n "$namespace" delete pod "$name" --force --wait=false
            elif [[ $is_provisioning,$phase,$policy == true,Released,Delete ]]; then
                kubectl delete pv "$name" --wait=false && await create "$(volume "$name" Delete)"
            fi || true
        done < <(fields pods,pv .metadata.{namespace,name,deletionTimestamp} .status.phase .spec.{persistentVolumeReclaimPolicy,nodeName})
    done
}

# fields RESOURCES PATH...: prints one line of comma-separated values for each object.
fields() {
    local paths
    paths=$(printf '{%s},' "${@:2}")
    kubectl get "$1" -A -o "jsonpath={range .items[*]}${paths%,}{'\n'}{end}"
}

objects() {
    fields namespaces,crd,databases,applications,deployments,daemonsets,statefulsets,secrets,pvc,pv .kind .metadata.{name,uid,deletionTimestamp} \
        '.metadata.ownerReferences[*].uid' .spec.{finalizers,volumeName}
}

# Whether each image that ran on pi has its Pods.
has_pods() {
    local images
    images=$(fields pods '.spec.containers[0].image' .metadata.deletionTimestamp | grep ',$' | grep -vE '^(exporter|typo),' | sort)
    [ "$(tr -d '\n' <<<"$images")" = agent,db,held,paused,provisioner,stuck,web,web, ]
}

is_bound() {
    [ "$(fields pv,pvc .status.phase | grep -c Bound)" = 8 ]
}

is_absent() {
    local found
    found=$(kubectl get "$@" --ignore-not-found -o name) && [ -z "$found" ]
}

await_collector() {
    await create '{apiVersion: v1, kind: ConfigMap, metadata: {name: orphan, ownerReferences: [{apiVersion: v1, kind: Secret, name: a, uid: a}]}}'
    await is_absent configmap orphan
}

restart_controllers() {
    sh -ec "$restart_command"
    await_collector
    await_collector
    await is_bound
}

revision() {
    bramble get x -w fields | sed -n 's/^"Revision" : //p'
}

# renew_lease SECONDS: as an API server whose clock is so far ahead.
renew_lease() {
    kubectl apply --validate=false -f - >/dev/null <<<"---
{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: apiserver-other, namespace: kube-system},
  spec: {renewTime: '$(date -u -d "$1 seconds" +%FT%T.%6NZ)'}}"
}

# Makes a wrong date, and then a deletion that is meant. The undo gets a time just after that.
jump_clock() {
    echo "a clock jumps by $1 s"
    create '{apiVersion: v1, kind: ConfigMap, metadata: {name: retired}}'
    renew_lease 0
    renew_lease "$1"
    kubectl delete configmap retired >/dev/null
    renew_lease 0
    sleep 1
    since=$(date -u +%FT%T.%6NZ)
}

# Once a wrong date is past, the undo must refuse the time, and name a revision that precedes the mistake.
settle_moment() {
    local chosen
    if ! "${undo[@]}" --dry-run &>"$output" && grep 'clock has jumped' "$output"; then
        chosen=$(sed -n 's/.* or \([0-9]*\)\. .*/\1/p' "$output")
        ((chosen <= intact)) || fail "the last revision to choose from should precede the mistake"
        undo[-1]=$chosen
    fi
}

# write_keys NAME...
write_keys() {
    local name keys=()
    for name; do
        keys+=("$(printf '{"name": "%s", "secret": "%s"}' "$name" "$(printf '%32s' "$name" | base64)")")
    done
    echo '{"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": [{"resources": ["secrets"],
        "providers": [{"aescbc": {"keys": ['"$(IFS=,; echo "${keys[*]}")"']}}]}]}' >"$KEYS.new"
    mv "$KEYS.new" "$KEYS"
}

# Whether every Secret has the key $key.
is_rotated() {
    [ "$(bramble get /registry/secrets/ --prefix --print-value-only | grep -ao 'k8s:enc:aescbc:v1:[^:]*:' | sort -u)" = "k8s:enc:aescbc:v1:$key:" ]
}

rewrite_secrets() {
    kubectl annotate secrets --all -A --overwrite "rewritten=$SECONDS" && is_rotated
}

# Leaves only a backup with the key of the deleted Secrets.
rotate_key() {
    local old=$key
    key=key$SECONDS
    echo "rotating to $key"
    touch "$DATA_DIR/member/backup-request"
    await test ! -e "$DATA_DIR/member/backup-request"
    await test -s "$DATA_DIR/member/backup-result"
    write_keys "$key" "$old"
    pause=3 await rewrite_secrets
    write_keys "$key"
}

# make_mistake ARGUMENTS DELAY [JUMP]
make_mistake() {
    local since=
    echo "=== at $SECONDS s: kubectl delete $1, and undo after $2 s"
    kubectl patch pv files -p '{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}' >/dev/null
    before=$(objects)
    [ -z "${3:-}" ] || jump_clock "$3"
    intact=$(revision)
    undo=(bramble undo --yes ${BACKUPS:+--backup "$BACKUPS"} --since "${since:-$intact}")
    # shellcheck disable=SC2086 # a list of words
    kubectl -n shop delete --wait=false $1 &>/dev/null
    sleep "$2"
}

# undo_and_compare ARGUMENTS: the undo may fail only because of a released volume, and must succeed once its advice is taken.
undo_and_compare() {
    local started=$SECONDS
    local exempt='^$'
    if ! "${undo[@]}" 2>&1 | tee "$output"; then
        grep -q '^Error: .*/files' "$output" || fail "the undo should succeed"
        if [ "$1" = 'namespace shop' ]; then
            # The provisioner deletes these files without an undo too.
            exempt=^PersistentVolume,files,
        else
            { grep -om1 "kubectl patch pv [^\`]*" "$output" || true; } | sh -e
        fi
        "${undo[@]}" || fail "the second undo should succeed"
    fi
    has_pods || fail "after exit code 0, every workload should have its Pods"
    echo "undone in $((SECONDS - started)) s"
    restart_controllers
    diff <(grep -v "$exempt" <<<"$before") <(objects | grep -v "$exempt") || fail "every object should be back"
    has_pods || fail "every workload should keep its Pods"
}

random() {
    local mistake round key=first
    echo "replay with SEED=${SEED:=1}"
    RANDOM=$SEED
    for ((round = 0; round < ${N:-3}; round++)); do
        mistake=${MISTAKES[RANDOM % ${#MISTAKES[@]}]}
        make_mistake "$mistake" $((RANDOM % 61)) "${JUMPS[RANDOM % ${#JUMPS[@]}]}"
        if [[ -n ${KEYS:-} && $mistake =~ ^namespace|secrets|application ]] && ((RANDOM % 2)); then
            rotate_key
        fi
        settle_moment
        undo_and_compare "$mistake"
        is_absent configmap retired || fail "the deletion before the moment should stay"
        [ -z "${KEYS:-}" ] || is_rotated || fail "every Secret should have the present key"
    done
}

# has_reached STEP
has_reached() {
    case $1 in
    rescue) bramble registry get namespace shop -o yaml | grep 'phase: Active' ;;
    stop) grep 'to exit' "$output" || ! kubectl get --raw /livez ;;
    write) bramble registry get daemonset shop/agent ;;
    observation) grep -E 'Waiting for the (Pods|garbage)' "$output" ;;
    esac
}

is_lease_free() {
    [[ $(fields leases .spec.holderIdentity) != *bramble-undo* ]]
}

kills() {
    local step killed
    for step in rescue stop write observation; do
        make_mistake 'secret/login daemonset/agent namespace/shop' 8
        "${undo[@]}" &>"$output" &
        pause=0.05 await has_reached $step
        kill -KILL $!
        killed=$SECONDS
        await is_lease_free
        await_collector
        echo "killed at the $step, and the controllers work $((SECONDS - killed)) s later"
        undo_and_compare "$step"
    done
}

trap 'jobs -p | xargs -r kill; rm "$output"' EXIT
imitate_node &>/dev/null &
install_application
report_readiness
send_heartbeats &>/dev/null &
imitate_gitops &>/dev/null &
imitate_argo &>/dev/null &
# A new garbage collector discovers the definition at once.
restart_controllers
await has_pods
interrupt_rollouts
"$1"
echo "passed after $SECONDS s"
